//! Translates the expressions in OrKa's templates.
//!
//! What OrKa looks up at run time is resolved here: which step stands for an agent, and whether it has run. A value
//! that may be missing gets a default, because OrKa renders it as nothing, whereas our templates would fail.

use minijinja::machinery::{
    ast::{BinOpKind, CallArg, CompareOpKind, Expr, UnaryOpKind},
    parse_expr,
};

use super::{ACROSS, List, Output, Reads, Shape};
use crate::names::{identifier, list, quoted};

/// Filters that give the first of some texts that is a number, or 0.
pub(super) const AS_NUMBER: &str =
    r"regex_findall('^\\s*(-?\\d+\\.?\\d*|\\.\\d+)\\s*$') | first | default(0) | float";
/// The filters that mean the same here, and the tests.
const FILTERS: &str = "abs batch capitalize count dictsort e escape first format groupby indent items join last \
    length list lower map max min pprint reject rejectattr replace reverse round safe select selectattr slice sort \
    split string sum title tojson trim unique upper urlencode";
const TESTS: &str = "boolean divisibleby endingwith eq equalto even false float ge gt in integer iterable le lower lt \
    mapping ne none number odd sequence startingwith string true upper";
/// What OrKa records about a call, beside its answer.
const BOOKKEEPING: [&str; 6] =
    ["_metrics", "formatted_prompt", "cost_usd", "token_usage", "execution_time_ms", "trace_id"];

/// An expression of our templates.
#[derive(Debug, Clone)]
pub(super) struct Code {
    text: String,
    binding: Binding,
    may_be_undefined: bool,
}

/// How tightly an expression binds.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum Binding {
    Operator,
    Filter,
    Atom,
}

impl Code {
    pub(super) fn top(self) -> String {
        self.text
    }

    pub(super) fn operand(self) -> String {
        self.within(Binding::Filter)
    }

    fn within(self, binding: Binding) -> String {
        if self.binding < binding { format!("({})", self.text) } else { self.text }
    }

    pub(super) fn filtered(self, filter: &str) -> Self {
        Self {
            text: format!("{} | {filter}", self.operand()),
            binding: Binding::Filter,
            may_be_undefined: false,
        }
    }
}

/// What an expression of OrKa stands for.
#[derive(Debug, Clone)]
pub(super) enum Term {
    /// It is never defined.
    Missing,
    Code(Code),
    /// `previous_outputs`.
    Outputs(Vec<Output>),
    /// The runs of an agent, of which the last one counts that was not skipped. Not empty.
    Agent(Vec<Output>),
    /// `input` within a loop, where OrKa wraps it.
    LoopInput,
}

impl Term {
    pub(super) fn value(text: impl Into<String>) -> Self {
        Self::Code(Code { text: text.into(), binding: Binding::Atom, may_be_undefined: false })
    }

    pub(super) fn maybe(text: String) -> Self {
        Self::Code(Code { text, binding: Binding::Atom, may_be_undefined: true })
    }

    pub(super) fn operator(text: String) -> Self {
        Self::Code(Code { text, binding: Binding::Operator, may_be_undefined: false })
    }

    /// The code, which may be undefined; `None` if it always is.
    fn into_code(self, translator: &mut Translator<'_, '_>) -> Option<Code> {
        match self {
            Self::Missing => None,
            Self::Code(code) => Some(code),
            Self::LoopInput => Self::value("input").into_code(translator),
            Self::Agent(runs) => translator.of_runs(&runs, &mut |translator, output| {
                translator.read(output, "*");
                Self::value(&*output.path)
            }),
            Self::Outputs(outputs) => {
                let mut fields = Vec::new();
                for (at, Output { agent, .. }) in outputs.iter().enumerate() {
                    if outputs[..at].iter().all(|earlier| earlier.agent != *agent) {
                        let code =
                            translator.field(Self::Outputs(outputs.clone()), agent).into_value(translator);
                        fields.push(format!("{}: {}", quoted(agent), code.top()));
                    }
                }
                Self::value(format!("{{{}}}", fields.join(", "))).into_code(translator)
            }
        }
    }

    /// The code, which is empty instead of undefined.
    pub(super) fn into_value(self, translator: &mut Translator<'_, '_>) -> Code {
        self.or_else(
            Code { text: "''".to_owned(), binding: Binding::Atom, may_be_undefined: false },
            translator,
        )
    }

    pub(super) fn or_else(self, default: Code, translator: &mut Translator<'_, '_>) -> Code {
        match self.into_code(translator) {
            None => default,
            Some(code) if code.may_be_undefined => code.filtered(&format!("default({})", default.text)),
            Some(code) => code,
        }
    }
}

pub(super) struct Translator<'t, 'a> {
    pub(super) list: &'t List<'a>,
    pub(super) reads: &'t mut Reads,
    /// The variables in scope, the innermost last.
    pub(super) bound: Vec<(String, Term)>,
    pub(super) lost: Vec<String>,
}

impl Translator<'_, '_> {
    pub(super) fn parse(&mut self, code: &str) -> Result<Term, String> {
        Ok(self.term(&parse_expr(code).map_err(|error| error.to_string())?))
    }

    pub(super) fn lose(&mut self, message: String) -> Term {
        self.lost.push(message);
        Term::Missing
    }

    pub(super) fn read(&mut self, output: &Output, field: &str) {
        self.reads.entry(output.agent.clone()).or_default().insert(field.to_owned());
    }

    pub(super) fn value(&mut self, expr: &Expr<'_>) -> Code {
        self.term(expr).into_value(self)
    }

    pub(super) fn term(&mut self, expr: &Expr<'_>) -> Term {
        let mut operand = |expr| self.value(expr).operand();
        match expr {
            Expr::Const(node) => {
                Term::value(node.value.as_str().map_or_else(|| node.value.to_string(), quoted))
            }
            Expr::List(node) => Term::value(list(node.items.iter().map(operand))),
            Expr::Tuple(node) => Term::value(list(node.items.iter().map(operand))),
            Expr::Map(node) => {
                let fields = node.keys.iter().zip(&node.values);
                let fields: Vec<_> =
                    fields.map(|(key, value)| format!("{}: {}", operand(key), operand(value))).collect();
                Term::value(format!("{{{}}}", fields.join(", ")))
            }
            Expr::UnaryOp(node) => {
                let sign = if matches!(node.op, UnaryOpKind::Not) { "not " } else { "-" };
                Term::operator(format!("{sign}{}", operand(&node.expr)))
            }
            Expr::BinOp(node) => Term::operator(format!(
                "{} {} {}",
                operand(&node.left),
                operator(&node.op),
                operand(&node.right)
            )),
            Expr::Compare(node) => {
                let first = operand(&node.expr);
                let rest =
                    node.ops.iter().map(|next| format!(" {} {}", comparison(&next.op), operand(&next.expr)));
                Term::operator([first].into_iter().chain(rest).collect())
            }
            Expr::IfExpr(node) => {
                let (yes, test) = (operand(&node.true_expr), operand(&node.test_expr));
                let no = node.false_expr.as_ref().map_or_else(|| "''".to_owned(), operand);
                Term::operator(if test == "''" { no } else { format!("{yes} if {test} else {no}") })
            }
            Expr::Slice(node) => {
                let [start, stop, step] = [&node.start, &node.stop, &node.step]
                    .map(|bound| bound.as_ref().map(|bound| self.value(bound).top()).unwrap_or_default());
                let step = if step.is_empty() { step } else { format!(":{step}") };
                Term::value(format!("{}[{start}:{stop}{step}]", self.value(&node.expr).within(Binding::Atom)))
            }
            Expr::Var(node) => self.variable(node.id),
            Expr::GetAttr(node) => {
                let of = self.term(&node.expr);
                self.field(of, node.name)
            }
            Expr::GetItem(node) => {
                let of = self.term(&node.expr);
                self.item(of, &node.subscript_expr)
            }
            Expr::Filter(node) => {
                let of = node.expr.as_ref().map_or(Term::Missing, |expr| self.term(expr));
                self.filter(of, node.name, &node.args)
            }
            Expr::Test(node) => self.test(&node.expr, node.name, &node.args),
            Expr::Call(node) => self.call(&node.expr, &node.args),
        }
    }

    fn variable(&mut self, name: &str) -> Term {
        if let Some((_, term)) = self.bound.iter().rfind(|(bound, _)| bound == name) {
            return term.clone();
        }
        match (name, &self.list.repeat) {
            ("input", None) => Term::value("input"),
            ("input", Some(_)) => Term::LoopInput,
            ("loop_number", Some(_)) => Term::value("iteration"),
            ("previous_outputs", _) => Term::Outputs(self.list.outputs.clone()),
            ("past_loops_metadata" | "reasoning_quality" | "convergence_trend", Some(_)) => {
                self.lose(format!("`{name}` has no counterpart"))
            }
            _ => Term::Missing,
        }
    }

    pub(super) fn item(&mut self, of: Term, key: &Expr<'_>) -> Term {
        if let Expr::Const(key) = key
            && let Some(name) = key.value.as_str()
        {
            return self.field(of, name);
        }
        let key = self.value(key).top();
        self.lookup(of, &format!("[{key}]"))
    }

    fn lookup(&mut self, of: Term, suffix: &str) -> Term {
        let Some(mut code) = of.into_code(self) else { return Term::Missing };
        if code.may_be_undefined {
            code = code.filtered("default({})");
        }
        Term::maybe(format!("{}{suffix}", code.within(Binding::Atom)))
    }

    pub(super) fn field(&mut self, of: Term, name: &str) -> Term {
        let repeat = self.list.repeat.as_ref();
        match (of, name) {
            (Term::LoopInput, "input") => Term::value("input"),
            (Term::LoopInput, "loop_number") => Term::value("iteration"),
            (Term::LoopInput, "previous_outputs") => {
                Term::Outputs(repeat.map(|of| of.outer.clone()).unwrap_or_default())
            }
            (Term::Outputs(_), "past_loops") if repeat.is_some() => self.past_loops(),
            (Term::Outputs(mut runs), _) => {
                runs.retain(|output| output.agent == name);
                if runs.is_empty() && self.list.beside.contains(&name) {
                    self.reads.entry(ACROSS.to_owned()).or_default().insert(name.to_owned());
                }
                if runs.is_empty() { Term::Missing } else { Term::Agent(runs) }
            }
            (Term::Agent(runs), "response") if !matches!(runs[0].shape, Shape::Data(Some(_))) => {
                Term::Agent(runs)
            }
            (Term::Agent(runs), "result") if !matches!(runs[0].shape, Shape::Data(Some("result"))) => {
                Term::Agent(runs)
            }
            (Term::Agent(runs), _) => match &runs[..] {
                [only] if self.list.skippable(only).is_none() => self.field_of(only, name),
                _ => self
                    .of_runs(&runs, &mut |own, output| own.field_of(output, name))
                    .map_or(Term::Missing, Term::Code),
            },
            (of, _) if identifier(name) == name => self.lookup(of, &format!(".{name}")),
            (of, _) => self.lookup(of, &format!("[{}]", quoted(name))),
        }
    }

    fn field_of(&mut self, output: &Output, name: &str) -> Term {
        match (&output.shape, name) {
            (_, "status") if !matches!(output.shape, Shape::Data(None)) => Term::value("'success'"),
            _ if BOOKKEEPING.contains(&name) => {
                self.lose(format!("`{name}` of `{}` has no counterpart", output.agent))
            }
            (Shape::Records, "memories") => Term::value(&*output.path),
            (Shape::Records, "num_results") => Term::value(format!("({} | length)", output.path)),
            (Shape::Join(outputs), "merged") => Term::Outputs(outputs.clone()),
            (Shape::Loop(_), "loops_completed" | "final_score" | "threshold_met" | "past_loops") => {
                self.read(output, name);
                Term::value(format!("{}.{name}", output.path))
            }
            (Shape::Join(outputs) | Shape::Loop(outputs), _) => {
                self.field(Term::Outputs(outputs.clone()), name)
            }
            (Shape::Data(Some(_)), "response") => Term::value(output.response()),
            _ => {
                self.read(output, name);
                self.field(Term::value(&*output.path), name)
            }
        }
    }

    pub(super) fn atom(&self, text: &str) -> Code {
        Code { text: text.to_owned(), binding: Binding::Atom, may_be_undefined: false }
    }

    /// What `read` gives for the last run that was not skipped.
    fn of_runs(&mut self, runs: &[Output], read: &mut dyn FnMut(&mut Self, &Output) -> Term) -> Option<Code> {
        let mut code: Option<Code> = None;
        for output in runs {
            let own = read(self, output).into_code(self);
            let (Some(step), Some(own)) = (self.list.skippable(output), own.clone()) else {
                code = own;
                continue;
            };
            let may_be_undefined =
                own.may_be_undefined || code.as_ref().is_none_or(|code| code.may_be_undefined);
            let earlier = code.map(|code| format!(" else {}", code.text)).unwrap_or_default();
            let text = format!("{} if steps.{step}.status == 'completed'{earlier}", own.operand());
            code = Some(Code { text, binding: Binding::Operator, may_be_undefined });
        }
        code
    }

    pub(super) fn arguments(&mut self, arguments: &[CallArg<'_>]) -> String {
        let arguments = arguments.iter().map(|argument| match argument {
            CallArg::Pos(value) => self.value(value).top(),
            CallArg::Kwarg(name, value) => format!("{name}={}", self.value(value).top()),
            CallArg::PosSplat(value) => format!("*{}", self.value(value).operand()),
            CallArg::KwargSplat(value) => format!("**{}", self.value(value).operand()),
        });
        let arguments = arguments.collect::<Vec<_>>().join(", ");
        if arguments.is_empty() { arguments } else { format!("({arguments})") }
    }

    pub(super) fn filter(&mut self, of: Term, name: &str, arguments: &[CallArg<'_>]) -> Term {
        let written = self.arguments(arguments);
        let filter = match (name, arguments) {
            ("default" | "d", []) => return Term::Code(of.into_value(self)),
            ("default" | "d", [CallArg::Pos(default)]) => {
                let default = self.value(default);
                return Term::Code(of.or_else(default, self));
            }
            ("default" | "d", _) => format!("default{written}"),
            ("safe_get", [CallArg::Pos(key), rest @ ..]) => {
                return self.get(of, key, rest.first(), "'unknown'");
            }
            ("truncate", []) => "truncate(100)".to_owned(),
            ("truncate", [CallArg::Pos(length) | CallArg::Kwarg("length", length)]) => {
                format!("truncate({})", self.value(length).top())
            }
            ("truncate", [CallArg::Pos(_), CallArg::Pos(_)]) => format!("truncate{written}"),
            ("to_json_string", []) => "tojson".to_owned(),
            // Jinja gives 0 for what is no number.
            ("float", []) => AS_NUMBER.to_owned(),
            ("int", []) => format!("{AS_NUMBER} | int"),
            ("round", _) => format!("{AS_NUMBER} | round{written}"),
            _ if FILTERS.split(' ').any(|known| known == name) => format!("{name}{written}"),
            _ => {
                self.lose(format!("the filter `{name}{written}` is left out: it has no counterpart"));
                return of;
            }
        };
        let may_be_undefined = matches!(name, "first" | "last" | "min" | "max");
        Term::Code(Code { may_be_undefined, ..of.into_value(self).filtered(&filter) })
    }

    fn test(&mut self, of: &Expr<'_>, name: &str, arguments: &[CallArg<'_>]) -> Term {
        let (of, arguments) = (self.term(of), self.arguments(arguments));
        let code = match name {
            "defined" | "undefined" => of.into_code(self),
            _ if TESTS.split(' ').any(|known| known == name) => Some(of.into_value(self)),
            _ => return self.lose(format!("the test `{name}` has no counterpart")),
        };
        let Some(code) = code else { return Term::value((name == "undefined").to_string()) };
        Term::operator(format!("{} is {name}{arguments}", code.operand()))
    }
}

fn operator(kind: &BinOpKind) -> &'static str {
    match kind {
        BinOpKind::Eq => "==",
        BinOpKind::Ne => "!=",
        BinOpKind::Lt => "<",
        BinOpKind::Lte => "<=",
        BinOpKind::Gt => ">",
        BinOpKind::Gte => ">=",
        BinOpKind::ScAnd => "and",
        BinOpKind::ScOr => "or",
        BinOpKind::Add => "+",
        BinOpKind::Sub => "-",
        BinOpKind::Mul => "*",
        BinOpKind::Div => "/",
        BinOpKind::FloorDiv => "//",
        BinOpKind::Rem => "%",
        BinOpKind::Pow => "**",
        BinOpKind::Concat => "~",
        BinOpKind::In => "in",
    }
}

fn comparison(kind: &CompareOpKind) -> &'static str {
    match kind {
        CompareOpKind::Eq => "==",
        CompareOpKind::Ne => "!=",
        CompareOpKind::Lt => "<",
        CompareOpKind::Lte => "<=",
        CompareOpKind::Gt => ">",
        CompareOpKind::Gte => ">=",
        CompareOpKind::In => "in",
        CompareOpKind::NotIn => "not in",
    }
}
