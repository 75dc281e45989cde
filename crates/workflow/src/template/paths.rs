//! The paths that a template reads, and its view of [narrowed variables](crate::selection).

use std::{collections::BTreeMap, sync::Arc};

use minijinja::{
    machinery::ast::Expr,
    value::{Object, ObjectRepr, Serde},
};
use serde_json::Value;

use crate::selection::{KEYS_MAX, Key, Selection, Shape, root};

/// The path that an expression is, such as `input.items[index].name`, unless it is deeper than `depth_max`.
fn path(expr: &Expr<'_>, depth_max: usize) -> Option<Vec<Key>> {
    let depth_max = depth_max.checked_sub(1)?;
    let (operand, key) = match expr {
        Expr::Var(name) => return root(name.id),
        Expr::GetAttr(node) => (&node.expr, Key::Name(node.name.to_owned())),
        Expr::GetItem(node) => {
            let key = match &node.subscript_expr {
                Expr::Const(key) if key.value.is_integer() => Key::Position(key.value.as_usize()?),
                Expr::Const(key) => Key::Name(key.value.as_str()?.to_owned()),
                computed => Key::Computed(path(computed, depth_max)?),
            };
            (&node.expr, key)
        }
        _ => return None,
    };
    let mut keys = path(operand, depth_max)?;
    keys.push(key);
    Some(keys)
}

/// Adds an expression that is a path, or the length of one. Returns whether it is.
pub(super) fn select(expr: &Expr<'_>, selection: &mut Selection) -> bool {
    let (keys, is_whole) = match expr {
        Expr::Filter(node) if matches!(node.name, "length" | "count") && node.args.is_empty() => {
            (node.expr.as_ref().and_then(|operand| path(operand, KEYS_MAX)), false)
        }
        _ => (path(expr, KEYS_MAX), true),
    };
    let Some(keys) = keys else { return false };
    selection.add(keys, is_whole);
    true
}

/// Converts a value that may be narrowed.
pub(super) fn to_minijinja(value: &Value, shape: Option<&Shape>) -> minijinja::Value {
    let (Some(shape), Value::Object(members)) = (shape, value) else {
        return minijinja::Value::from(Serde(value));
    };
    let members =
        members.iter().map(|(name, member)| (name.clone(), to_minijinja(member, shape.narrowed.get(name))));
    minijinja::Value::from_object(Narrowed {
        is_list: shape.is_list,
        len: shape.len,
        members: members.collect(),
    })
}

/// A list or object that a template only measures, or looks into.
#[derive(Debug)]
struct Narrowed {
    is_list: bool,
    len: usize,
    members: BTreeMap<String, minijinja::Value>,
}

impl Object for Narrowed {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        if self.is_list { ObjectRepr::Seq } else { ObjectRepr::Map }
    }

    fn get_value(self: &Arc<Self>, key: &minijinja::Value) -> Option<minijinja::Value> {
        if self.is_list {
            return self.members.get(&key.as_usize()?.to_string()).cloned();
        }
        self.members.get(key.as_str()?).cloned()
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        Some(self.len)
    }
}
