//! The paths that an expression reads, and its evaluation with [narrowed variables](crate::selection).

use std::collections::HashMap;

use cel::{
    common::{
        ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators},
        types::CelInt,
    },
    objects,
};
use serde_json::Value;

use super::{parts, to_cel};
use crate::selection::{Key, Selection, Shape, root};

/// The path that an expression is, such as `input.items[index].name`.
fn path(expr: &Expr) -> Option<Vec<Key>> {
    let (operand, key) = match expr {
        Expr::Ident(name) => return root(name),
        Expr::Select(select) if !select.test => (&select.operand.expr, Key::Name(select.field.clone())),
        Expr::Call(call) if call.func_name == operators::INDEX => lookup(call)?,
        _ => return None,
    };
    member(operand, key)
}

fn member(operand: &Expr, key: Key) -> Option<Vec<Key>> {
    let mut keys = path(operand)?;
    keys.push(key);
    Some(keys)
}

/// The operand and the key of a lookup such as `a[b]`.
fn lookup(call: &CallExpr) -> Option<(&Expr, Key)> {
    let [operand, key] = &call.args[..] else { return None };
    let key = match &key.expr {
        Expr::Literal(LiteralValue::String(name)) => Key::Name(name.inner().to_owned()),
        Expr::Literal(LiteralValue::Int(position)) => Key::Position(usize::try_from(*position.inner()).ok()?),
        computed => Key::Computed(path(computed)?),
    };
    Some((&operand.expr, key))
}

/// The path in `size(path)` or `path.size()`.
fn measured(expr: &Expr) -> Option<Vec<Key>> {
    let Expr::Call(call) = expr else { return None };
    match (call.func_name.as_str(), call.target.as_deref(), &call.args[..]) {
        ("size", None, [operand]) | ("size", Some(operand), []) => path(&operand.expr),
        _ => None,
    }
}

/// Adds what an expression reads.
pub(super) fn select(expr: &Expr, selection: &mut Selection) {
    let read = match expr {
        Expr::Select(select) if select.test => {
            member(&select.operand.expr, Key::Name(select.field.clone())).map(|keys| (keys, false))
        }
        // Its result is an optional value, so no path leads further.
        Expr::Call(call) if call.func_name == operators::OPT_SELECT => {
            lookup(call).and_then(|(operand, key)| member(operand, key)).map(|keys| (keys, true))
        }
        Expr::Comprehension(node) => {
            selection.bind(&node.iter_var);
            node.iter_var2.iter().for_each(|name| selection.bind(name));
            None
        }
        _ => path(expr).map(|keys| (keys, true)).or_else(|| measured(expr).map(|keys| (keys, false))),
    };
    match read {
        Some((keys, is_whole)) => selection.add(keys, is_whole),
        None => parts(expr, &mut |part, _| select(part, selection)),
    }
}

/// Replaces the size of each narrowed value with the size that it has as a whole.
pub(super) fn replace_sizes(expr: &mut Expr, selection: &Selection, shape: &Shape, variables: &Value) {
    let keys = measured(expr).filter(|keys| selection.certain_len(keys) == keys.len());
    if let Some((_, Some(narrowed))) = keys.and_then(|keys| shape.find(variables, &keys)) {
        let len = i64::try_from(narrowed.len).unwrap_or(i64::MAX);
        *expr = Expr::Literal(LiteralValue::Int(CelInt::from(len)));
        return;
    }
    let replace = |part: &mut Expr| replace_sizes(part, selection, shape, variables);
    match expr {
        Expr::Call(call) => {
            call.target.iter_mut().for_each(|target| replace(&mut target.expr));
            call.args.iter_mut().for_each(|argument| replace(&mut argument.expr));
        }
        Expr::Select(select) => replace(&mut select.operand.expr),
        Expr::List(list) => list.elements.iter_mut().for_each(|element| replace(&mut element.expr)),
        Expr::Map(map) => map.entries.iter_mut().for_each(|entry| match &mut entry.expr {
            EntryExpr::StructField(field) => replace(&mut field.value.expr),
            EntryExpr::MapEntry(entry) => {
                replace(&mut entry.key.expr);
                replace(&mut entry.value.expr);
            }
        }),
        Expr::Comprehension(node) => {
            replace(&mut node.iter_range.expr);
            replace(&mut node.accu_init.expr);
            replace(&mut node.loop_cond.expr);
            replace(&mut node.loop_step.expr);
            replace(&mut node.result.expr);
        }
        Expr::Struct(_) | Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
    }
}

/// Converts a value that may be narrowed. A narrowed list becomes a map from positions, which is indexed alike.
pub(super) fn narrowed_to_cel(value: &Value, shape: Option<&Shape>) -> cel::Value {
    let (Some(shape), Value::Object(members)) = (shape, value) else { return to_cel(value) };
    let convert = |(name, member): (&String, &Value)| {
        let key = match name.parse::<i64>() {
            Ok(position) if shape.is_list => objects::Key::Int(position),
            _ => objects::Key::from(name.as_str()),
        };
        (key, narrowed_to_cel(member, shape.narrowed.get(name)))
    };
    let map: HashMap<objects::Key, cel::Value> = members.iter().map(convert).collect();
    cel::Value::Map(map.into())
}
