//! The paths that a template reads, and its view of [narrowed variables](crate::selection).

use std::{collections::BTreeMap, sync::Arc};

use minijinja::{
    machinery::ast::{BinOpKind, Expr, UnaryOpKind},
    value::{Object, ObjectRepr, Serde},
};
use serde_json::Value;

use crate::selection::{Binary, Context, Key, Scalar, Selection, Shape, Term, Unary};

/// The term that an expression is, such as `input.items[index + 1].name`.
pub(super) fn term(expr: &Expr<'_>, context: Context<'_>) -> Option<Term> {
    let context = context.deeper()?;
    let of = |operand: &Expr<'_>| term(operand, context);
    Some(match expr {
        Expr::Var(name) => context.variable(name.id)?,
        Expr::Const(node) if node.value.is_integer() => Term::Constant(Scalar::Integer(node.value.as_i64()?)),
        Expr::Const(node) => Term::Constant(Scalar::Text(node.value.as_str()?.to_owned())),
        Expr::GetAttr(node) => of(&node.expr)?.member(Key::Name(node.name.to_owned()))?,
        Expr::GetItem(node) => {
            of(&node.expr)?.member(term(&node.subscript_expr, context.of_key())?.into_key())?
        }
        Expr::IfExpr(node) => Term::Either(vec![of(&node.true_expr)?, of(node.false_expr.as_ref()?)?]),
        Expr::UnaryOp(node) if matches!(node.op, UnaryOpKind::Neg) => of(&node.expr)?.negated(),
        Expr::BinOp(node) => {
            let operator = match node.op {
                BinOpKind::Add => Binary::Add,
                BinOpKind::Sub => Binary::Subtract,
                BinOpKind::Mul => Binary::Multiply,
                BinOpKind::FloorDiv => Binary::Quotient,
                BinOpKind::Rem => Binary::Remainder,
                BinOpKind::Concat => Binary::Join,
                _ => return None,
            };
            of(&node.left)?.binary(operator, of(&node.right)?)
        }
        Expr::Filter(node) if node.args.is_empty() => match (node.name, node.expr.as_ref()?) {
            ("length" | "count", operand) => of(operand)?.size()?,
            ("int", Expr::BinOp(division)) if matches!(division.op, BinOpKind::Div) => {
                of(&division.left)?.binary(Binary::Quotient, of(&division.right)?)
            }
            ("int", operand) => of(operand)?.unary(Unary::ToInteger),
            ("string", operand) => of(operand)?.unary(Unary::ToText),
            ("lower", operand) => of(operand)?.unary(Unary::Lower),
            ("upper", operand) => of(operand)?.unary(Unary::Upper),
            ("trim", operand) => of(operand)?.unary(Unary::Trim),
            _ => return None,
        },
        _ => return None,
    })
}

/// Any element of the list that a loop visits.
pub(super) fn element(list: &Expr<'_>, context: Context<'_>) -> Option<Term> {
    match list {
        Expr::List(list) => {
            list.items.iter().map(|item| term(item, context)).collect::<Option<_>>().map(Term::Either)
        }
        _ => term(list, context)?.member(Key::Each),
    }
}

/// Binds a name to a term, or the names in a pattern to its unknown parts.
pub(super) fn bind(target: &Expr<'_>, term: Option<Term>, selection: &mut Selection) {
    match target {
        Expr::Var(name) => selection.bind(name.id, term),
        Expr::List(node) => node.items.iter().for_each(|target| bind(target, None, selection)),
        Expr::Tuple(node) => node.items.iter().for_each(|target| bind(target, None, selection)),
        _ => {}
    }
}

/// Adds an expression that is a path, the length of one, or the test for a field. Returns its keys, whose own paths
/// are still to be added; `None` for any other expression.
pub(super) fn select<'e, 't>(expr: &'e Expr<'t>, selection: &mut Selection) -> Option<Vec<&'e Expr<'t>>> {
    let (context, mut keys) = (selection.context(), Vec::new());
    let (found, mut operand, is_whole) = match expr {
        Expr::BinOp(node) if matches!(node.op, BinOpKind::In) => {
            let name = term(&node.left, context.of_key())?.unary(Unary::Name);
            keys.push(&node.left);
            (term(&node.right, context)?.member(name.into_key())?, &node.right, false)
        }
        Expr::Filter(node) => (term(expr, context)?, node.expr.as_ref()?, false),
        _ => (term(expr, context)?, expr, true),
    };
    let (Term::Value(path) | Term::Size(path)) = found else { return None };
    selection.add(path, is_whole);
    loop {
        operand = match operand {
            Expr::GetAttr(node) => &node.expr,
            Expr::GetItem(node) => {
                keys.push(&node.subscript_expr);
                &node.expr
            }
            _ => return Some(keys),
        };
    }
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
