//! The functions and methods that OrKa's templates call.

use minijinja::machinery::ast::{CallArg, Expr};

use super::{
    Output, Shape,
    expression::{Term, Translator},
};
use crate::names::quoted;

impl Translator<'_, '_> {
    pub(super) fn call(&mut self, callee: &Expr<'_>, arguments: &[CallArg<'_>]) -> Term {
        match callee {
            Expr::Var(name) => self.function(name.id, arguments),
            Expr::GetAttr(method) => {
                let of = self.term(&method.expr);
                self.method(of, method.name, arguments)
            }
            _ => self.lose("only functions and methods can be called".to_owned()),
        }
    }

    fn method(&mut self, of: Term, name: &str, arguments: &[CallArg<'_>]) -> Term {
        let filter = match (name, arguments) {
            ("get", [CallArg::Pos(key), rest @ ..]) => return self.get(of, key, rest.first(), "none"),
            ("items", []) => "items",
            ("keys", []) => "list",
            ("values", []) => "items | map('last')",
            ("strip", _) => return self.filter(of, "trim", arguments),
            ("lower" | "upper" | "title" | "capitalize" | "split" | "replace", _) => {
                return self.filter(of, name, arguments);
            }
            ("startswith" | "endswith", [_]) => {
                let (text, test) = (of.into_value(self).operand(), name.replace("swith", "ingwith"));
                return Term::operator(format!("{text} is {test}{}", self.arguments(arguments)));
            }
            _ => return self.lose(format!("the method `{name}` has no counterpart")),
        };
        Term::Code(of.or_else(self.atom("{}"), self).filtered(filter))
    }

    /// A field, or else a default.
    pub(super) fn get(
        &mut self,
        of: Term,
        key: &Expr<'_>,
        default: Option<&CallArg<'_>>,
        otherwise: &str,
    ) -> Term {
        match self.item(of, key) {
            Term::Agent(runs) if runs.iter().any(|run| self.list.skippable(run).is_none()) => {
                Term::Agent(runs)
            }
            field => self.or_argument(field, default, otherwise),
        }
    }

    fn response(&mut self, outputs: Term, agent: &Expr<'_>) -> Term {
        match self.item(outputs, agent) {
            agent @ Term::Agent(_) => self.field(agent, "response"),
            other => other,
        }
    }

    fn or_argument(&mut self, term: Term, default: Option<&CallArg<'_>>, otherwise: &str) -> Term {
        let default = match default {
            Some(CallArg::Pos(default) | CallArg::Kwarg(_, default)) => self.value(default),
            _ => self.atom(otherwise),
        };
        Term::Code(term.or_else(default, self))
    }

    fn function(&mut self, name: &str, arguments: &[CallArg<'_>]) -> Term {
        let outputs = Term::Outputs(self.list.outputs.clone());
        let is_in_loop = self.list.repeat.is_some();
        match (name, arguments) {
            ("get_input" | "get_current_topic", []) => Term::value("input"),
            ("get_loop_number", []) => Term::value(if is_in_loop { "iteration" } else { "1" }),
            // OrKa never passes the loop's own threshold to its templates.
            ("get_score_threshold", []) => Term::value("0.9"),
            ("get_agent_response", [CallArg::Pos(agent), ..]) => {
                let text = format!("'No response found for ' ~ {}", self.value(agent).operand());
                let text = text.replace("' ~ '", "");
                let response = self.response(outputs, agent);
                Term::Code(response.or_else(self.atom(&text), self))
            }
            ("safe_get_response", [CallArg::Pos(agent), rest @ ..]) => {
                let outputs =
                    if let Some(CallArg::Pos(given)) = rest.get(1) { self.term(given) } else { outputs };
                let response = self.response(outputs, agent);
                self.or_argument(response, rest.first(), "'No response available'")
            }
            ("get_loop_output", [CallArg::Pos(agent), ..]) => self.get(outputs, agent, None, "{}"),
            ("has_context", [CallArg::Pos(agent)]) => {
                let response = self.item(outputs, agent);
                Term::Code(response.into_value(self).filtered("bool"))
            }
            ("safe_get" | "get_input_field", [CallArg::Pos(of), CallArg::Pos(key), rest @ ..]) => {
                let of = self.term(of);
                self.get(of, key, rest.first(), if name == "safe_get" { "''" } else { "none" })
            }
            ("safe_str" | "to_json_string" | "truncate_text", [CallArg::Pos(of), rest @ ..]) => {
                let of = self.term(of);
                self.filter(of, &name.replace("safe_str", "string").replace("_text", ""), rest)
            }
            ("range" | "dict", _) => Term::value(format!("{name}{}", self.arguments(arguments))),
            ("get_past_loops", []) => self.past_loops(),
            ("has_past_loops", []) => Term::Code(self.past_loops().into_value(self).filtered("bool")),
            ("get_past_insights", []) => {
                self.of_last_loop("synthesis_insights", "'No synthesis insights found'")
            }
            ("get_round_info", []) => self.of_last_loop("round", if is_in_loop { "iteration" } else { "1" }),
            ("get_loop_rounds", []) => Term::operator(format!(
                "{} | length or 'Unknown'",
                self.past_loops().into_value(self).operand()
            )),
            ("get_final_score", []) => {
                let score = self.of_last_loop("score", "'Unknown'").into_value(self).top();
                let score = self.of_last_loop("final_score", &score).into_value(self).top();
                self.of_last_loop("agreement_score", &score)
            }
            // No join of OrKa has this field.
            ("joined_results", []) => Term::value("[]"),
            ("get_fork_responses", []) => {
                let joins = self.list.outputs.iter().filter(|output| matches!(output.shape, Shape::Join(_)));
                Term::Outputs(joins.cloned().collect())
            }
            ("now", []) => Term::value("session.now"),
            ("get_fork_responses", [CallArg::Pos(join)]) => match self.item(outputs, join) {
                Term::Missing => Term::value("{}"),
                join => self.field(join, "merged"),
            },
            _ => self.lose(format!("the function `{name}` is left out: it has no counterpart")),
        }
    }

    /// The rounds of the loop around the template, or else of the first one before it.
    pub(super) fn past_loops(&mut self) -> Term {
        if let Some(repeat) = &self.list.repeat {
            self.reads.entry(repeat.agent.clone()).or_default().insert("past_loops".to_owned());
            return Term::value(&*repeat.past);
        }
        let is_loop = |output: &&Output| matches!(output.shape, Shape::Loop(_));
        let Some(first) = self.list.outputs.iter().find(is_loop) else { return Term::value("[]") };
        let past = self.field(Term::Agent(vec![first.clone()]), "past_loops");
        Term::Code(past.or_else(self.atom("[]"), self))
    }

    fn of_last_loop(&mut self, field: &str, default: &str) -> Term {
        let past = self.past_loops().into_value(self).operand();
        let field = Term::maybe(format!("({past} | last | default({{}}))[{}]", quoted(field)));
        Term::Code(field.or_else(self.atom(default), self))
    }
}
