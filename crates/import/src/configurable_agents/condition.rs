//! Conditions, which are written like Python, as expressions.

use minijinja::machinery::{
    ast::{BinOpKind, CompareOpKind, Expr, UnaryOpKind},
    parse_expr,
};

use super::{Converter, Field, State, edges::When};
use crate::names::{list, quoted};

impl Converter<'_, '_> {
    pub(super) fn condition(&mut self, when: &When<'_>, state: &State, is_in_loop: bool) -> String {
        let mut parts = Vec::new();
        if let Some(node) = when.condition {
            let source = without_braces(node.text().unwrap_or_default());
            let parsed = parse_expr(&source).map_err(|error| error.to_string());
            match parsed.and_then(|parsed| Translator { state, is_in_loop }.test(&parsed)) {
                Ok(test) => {
                    parts.push(if when.is_negated { format!("!({test})") } else { format!("({test})") })
                }
                Err(error) => {
                    self.notes.lost(node, &format!("this edge is never taken: {error}"));
                    return "false".to_owned();
                }
            }
        }
        parts.extend(when.rounds.filter(|_| is_in_loop).map(|rounds| format!("iteration < {rounds}")));
        match &parts[..] {
            [] => "true".to_owned(),
            [only] if only.starts_with('(') => only[1..only.len() - 1].to_owned(),
            _ => parts.join(" && "),
        }
    }
}

/// `{state.x}` is `state.x`.
fn without_braces(condition: &str) -> String {
    let mut quote = None;
    let is_kept = |char: &char| {
        if matches!(char, '"' | '\'') && quote.is_none_or(|open| open == *char) {
            quote = quote.xor(Some(*char));
        }
        quote.is_some() || !matches!(char, '{' | '}')
    };
    condition.chars().filter(is_kept).collect()
}

struct Translator<'s> {
    state: &'s State,
    is_in_loop: bool,
}

impl Translator<'_> {
    fn test(&self, expr: &Expr<'_>) -> Result<String, String> {
        match expr {
            Expr::UnaryOp(node) if matches!(node.op, UnaryOpKind::Not) => {
                Ok(format!("!({})", self.test(&node.expr)?))
            }
            Expr::BinOp(node) => {
                let sides = || Ok::<_, String>([self.test(&node.left)?, self.test(&node.right)?]);
                let operator = match node.op {
                    BinOpKind::ScOr => return Ok(sides()?.join(" || ")),
                    BinOpKind::ScAnd => {
                        let grouped =
                            |side: String| if side.contains("||") { format!("({side})") } else { side };
                        return Ok(sides()?.map(grouped).join(" && "));
                    }
                    BinOpKind::Eq => "==",
                    BinOpKind::Ne => "!=",
                    BinOpKind::Lt => "<",
                    BinOpKind::Lte => "<=",
                    BinOpKind::Gt => ">",
                    BinOpKind::Gte => ">=",
                    BinOpKind::In => "in",
                    _ => return Err("expected a comparison".to_owned()),
                };
                self.compare(&node.left, operator, &node.right)
            }
            Expr::Compare(node) => {
                let (mut left, mut parts) = (&node.expr, Vec::new());
                for next in &node.ops {
                    let operator = match next.op {
                        CompareOpKind::Eq => "==",
                        CompareOpKind::Ne => "!=",
                        CompareOpKind::Lt => "<",
                        CompareOpKind::Lte => "<=",
                        CompareOpKind::Gt => ">",
                        CompareOpKind::Gte => ">=",
                        CompareOpKind::In | CompareOpKind::NotIn => "in",
                    };
                    let part = self.compare(left, operator, &next.expr)?;
                    parts.push(if matches!(next.op, CompareOpKind::NotIn) {
                        format!("!({part})")
                    } else {
                        part
                    });
                    left = &next.expr;
                }
                Ok(parts.join(" && "))
            }
            _ => Ok(match self.value(expr)? {
                Field { code, is_flag: true, may_be_null: false } => code,
                Field { code, is_flag: true, .. } => format!("{code} == true"),
                Field { code, .. } => format!("!({code} in [null, false, 0, '', [], {{}}])"),
            }),
        }
    }

    fn compare(&self, left: &Expr<'_>, operator: &str, right: &Expr<'_>) -> Result<String, String> {
        let left = self.value(left)?;
        let right = match (right, self.value(right)) {
            // A bare word is a string.
            (Expr::Var(word), Err(_)) => known(quoted(word.id)),
            (_, right) => right?,
        };
        let is_equality = ["==", "!="].contains(&operator);
        let guards = [&left, &right].into_iter().filter(|side| side.may_be_null && !is_equality);
        let guards: String = guards.map(|side| format!("{} != null && ", side.code)).collect();
        let (left, right) = (&left.code, &right.code);
        Ok(if operator == "in" && !right.starts_with('[') {
            format!("{guards}(type({right}) == string ? {right}.contains({left}) : {left} in {right})")
        } else {
            format!("{guards}{left} {operator} {right}")
        })
    }

    fn value(&self, expr: &Expr<'_>) -> Result<Field, String> {
        let code = |expr| Ok::<_, String>(self.value(expr)?.code);
        Ok(match expr {
            Expr::Const(node) if node.value.is_none() => known("null".to_owned()),
            Expr::Const(node) => {
                let text = node.value.to_string().to_lowercase();
                let is_flag = node.value.as_str().is_none() && ["true", "false"].contains(&&*text);
                Field { is_flag, ..known(node.value.as_str().map_or(text, quoted)) }
            }
            Expr::List(node) => known(list(node.items.iter().map(code).collect::<Result<Vec<_>, _>>()?)),
            Expr::Tuple(node) => known(list(node.items.iter().map(code).collect::<Result<Vec<_>, _>>()?)),
            Expr::UnaryOp(node) if matches!(node.op, UnaryOpKind::Neg) => {
                known(format!("-{}", code(&node.expr)?))
            }
            Expr::Var(node) => self.field(node.id)?,
            Expr::GetAttr(node) if matches!(&node.expr, Expr::Var(root) if root.id == "state") => {
                self.field(node.name)?
            }
            Expr::GetAttr(node) => known(format!("{}.{}", code(&node.expr)?, node.name)),
            _ => return Err("expected a field of the state or a constant".to_owned()),
        })
    }

    fn field(&self, name: &str) -> Result<Field, String> {
        match self.state.get(name) {
            Some(field) => Ok(field.clone()),
            None if name == "null" => Ok(known(name.to_owned())),
            None if name.starts_with("_loop_iteration_") && self.is_in_loop => {
                Ok(known("iteration".to_owned()))
            }
            None => Err(workflow::unknown("field", name, self.state.0.iter().map(|(name, _)| &**name))),
        }
    }
}

fn known(code: String) -> Field {
    Field { code, may_be_null: false, is_flag: false }
}
