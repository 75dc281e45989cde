//! The paths that an expression reads, and its evaluation with [narrowed variables](crate::selection).

use std::collections::HashMap;

use cel::{
    IdedExpr,
    common::{
        ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators},
        types::CelInt,
    },
    objects,
};
use serde_json::Value;

use super::{parts, to_cel};
use crate::selection::{Binary, Context, Key, Scalar, Selection, Shape, Term, Unary};

/// The term that an expression is, such as `input.items[index + 1].name`.
fn term(expr: &Expr, context: Context<'_>) -> Option<Term> {
    let context = context.deeper()?;
    match expr {
        Expr::Ident(name) => context.variable(name),
        Expr::Literal(LiteralValue::String(text)) => {
            Some(Term::Constant(Scalar::Text(text.inner().to_owned())))
        }
        Expr::Literal(LiteralValue::Int(number)) => Some(Term::Constant(Scalar::Integer(*number.inner()))),
        Expr::Select(select) if !select.test => {
            term(&select.operand.expr, context)?.member(Key::Name(select.field.clone()))
        }
        Expr::Call(call) => called(call, context),
        _ => None,
    }
}

fn called(call: &CallExpr, context: Context<'_>) -> Option<Term> {
    let of = |operand: &IdedExpr| term(&operand.expr, context);
    let operands: Vec<&IdedExpr> = call.target.as_deref().into_iter().chain(&call.args).collect();
    let (operator, left, right) = match (call.func_name.as_str(), &operands[..]) {
        (operators::INDEX, &[operand, key]) => return lookup(operand, key, context),
        (operators::CONDITIONAL, &[_, then, otherwise]) => {
            return Some(Term::Either(vec![of(then)?, of(otherwise)?]));
        }
        (operators::NEGATE, &[operand]) => return Some(of(operand)?.negated()),
        ("size", &[operand]) => return of(operand)?.size(),
        ("string", &[operand]) => return Some(of(operand)?.unary(Unary::ToText)),
        ("int", &[operand]) => {
            return Some(match of(operand)? {
                Term::Binary(Binary::Divide, left, right) => Term::Binary(Binary::Quotient, left, right),
                other => other.unary(Unary::ToInteger),
            });
        }
        (operators::ADD, &[left, right]) => (Binary::Add, left, right),
        (operators::SUBSTRACT, &[left, right]) => (Binary::Subtract, left, right),
        (operators::MULTIPLY, &[left, right]) => (Binary::Multiply, left, right),
        (operators::DIVIDE, &[left, right]) => (Binary::Divide, left, right),
        (operators::MODULO, &[left, right]) => (Binary::Remainder, left, right),
        _ => return None,
    };
    Some(of(left)?.binary(operator, of(right)?))
}

fn lookup(operand: &IdedExpr, key: &IdedExpr, context: Context<'_>) -> Option<Term> {
    term(&operand.expr, context)?.member(term(&key.expr, context.of_key())?.into_key())
}

/// Any element of the list that a macro visits.
fn element(list: &Expr, context: Context<'_>) -> Option<Term> {
    match list {
        Expr::List(list) if list.optional_indices.is_empty() => {
            let elements = list.elements.iter().map(|element| term(&element.expr, context));
            elements.collect::<Option<_>>().map(Term::Either)
        }
        _ => term(list, context)?.member(Key::Each),
    }
}

/// The path that an expression reads, and whether it needs the whole value there.
fn read(expr: &Expr, context: Context<'_>) -> Option<(Vec<Key>, bool)> {
    let (found, is_whole) = match expr {
        Expr::Select(select) if select.test => {
            (term(&select.operand.expr, context)?.member(Key::Name(select.field.clone()))?, false)
        }
        Expr::Call(call) => match (call.func_name.as_str(), &call.args[..]) {
            // Their result is an optional value, so no path leads further.
            (operators::OPT_SELECT | operators::OPT_INDEX, [operand, key]) => {
                (lookup(operand, key, context)?, true)
            }
            (operators::IN, [key, operand]) => {
                let name = term(&key.expr, context.of_key())?.unary(Unary::Name);
                (term(&operand.expr, context)?.member(name.into_key())?, false)
            }
            _ => (term(expr, context)?, true),
        },
        _ => (term(expr, context)?, true),
    };
    match found {
        Term::Value(keys) => Some((keys, is_whole)),
        Term::Size(keys) => {
            // The library would count the members that are present, unless `replace_sizes` finds the value.
            let is_whole = !Shape::can_find(&keys);
            Some((keys, is_whole))
        }
        _ => None,
    }
}

/// Adds what an expression reads.
pub(super) fn select(expr: &Expr, selection: &mut Selection) {
    if let Expr::Comprehension(node) = expr {
        let element = element(&node.iter_range.expr, selection.context().of_key());
        selection.bind(&node.iter_var, element.filter(|_| node.iter_var2.is_none()));
        node.iter_var2.iter().for_each(|name| selection.bind(name, None));
    }
    match read(expr, selection.context()) {
        Some((keys, is_whole)) => {
            selection.add(keys, is_whole);
            select_keys(expr, selection);
        }
        None => parts(expr, &mut |part, _| select(part, selection)),
    }
}

/// Adds what the keys read, in an expression that [`read`] has accepted.
fn select_keys(expr: &Expr, selection: &mut Selection) {
    if let Expr::Call(call) = expr
        && let [left, right] = &call.args[..]
    {
        let (operand, key) = if call.func_name == operators::IN { (right, left) } else { (left, right) };
        select_keys(&operand.expr, selection);
        select(&key.expr, selection);
    } else {
        parts(expr, &mut |operand, _| select_keys(operand, selection));
    }
}

/// Replaces the size of each narrowed value with the size that it has as a whole.
pub(super) fn replace_sizes(expr: &mut Expr, selection: &Selection, shape: &Shape, variables: &Value) {
    let keys = match term(expr, selection.context()) {
        Some(Term::Size(keys)) if selection.certain_len(&keys) == keys.len() => Some(keys),
        _ => None,
    };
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
