//! Templates in the language of Jinja (<https://docs.rs/minijinja/latest/minijinja/syntax/>): checking and rendering.

mod depth;
mod filters;
mod paths;
pub(crate) mod strict;

use std::{collections::HashMap, error::Error as _, io, sync::LazyLock};

use minijinja::{
    Environment, ErrorKind, UndefinedBehavior,
    machinery::{
        self,
        ast::{Call, CallArg, CallType, Expr, Stmt},
    },
};
use serde_json::Value;

use crate::{
    references::{Field, References},
    selection::{Context, Selection, Shape, Term},
    suggestion::unknown,
};

/// Maximum size of a rendered template, in bytes, beyond twice the size of large variables.
pub const RENDERED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Fuel for rendering one template: a unit for each operation, and for every 64 bytes that it makes.
pub const TEMPLATE_FUEL: u64 = 200_000;
/// Maximum length of a chain of operators, filters, members or `elif`s.
pub const TEMPLATE_DEPTH_MAX: usize = 5_000;
/// Maximum number of loops and `with` blocks that run inside one another.
const FRAMES_MAX: usize = 32;
/// Size from which variables raise the limits of a template, in bytes.
const LARGE_BYTES: usize = machine::limits::VALUE_BYTES_MAX;

/// Filters to suggest for a misspelt name.
const FILTERS: [&str; 24] = [
    "abs",
    "batch",
    "default",
    "dictsort",
    "first",
    "groupby",
    "indent",
    "int",
    "items",
    "join",
    "last",
    "length",
    "list",
    "lower",
    "map",
    "replace",
    "reverse",
    "round",
    "select",
    "selectattr",
    "sort",
    "split",
    "tojson",
    "trim",
];

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(TEMPLATE_FUEL));
    environment.set_recursion_limit(FRAMES_MAX);
    environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);
    // Without `namespace`, no value outlives an iteration, so a loop cannot keep doubling a string.
    environment.remove_global("namespace");
    filters::add_to(&mut environment);
    environment
}

static ENVIRONMENT: LazyLock<Environment<'static>> = LazyLock::new(environment);

/// An error, and the line of the template where it occurred; 0 if unknown.
pub(crate) struct Failure {
    pub(crate) reason: String,
    pub(crate) line: usize,
    /// Set if strict rendering has refused a value.
    pub(crate) unfit: Option<strict::Unfit>,
}

impl Failure {
    fn new(error: &minijinja::Error) -> Self {
        let kind = error.kind();
        let reason = match error.detail() {
            Some("template exceeds maximum recursion limits") => {
                "blocks and brackets can be nested at most 150 levels deep, and a bracket counts twice"
                    .to_owned()
            }
            Some("recursion limit exceeded") => {
                format!("fewer than {FRAMES_MAX} loops and `with` blocks can run inside one another")
            }
            Some(detail) => format!("{kind}: {detail}"),
            None => kind.to_string(),
        };
        let line = error.line().unwrap_or_default();
        let unfit = error.source().and_then(|source| source.downcast_ref()).copied();
        Self { reason: if line == 0 { reason } else { format!("line {line}: {reason}") }, line, unfit }
    }

    /// The failure of a template that had this much fuel.
    fn with_fuel(error: &minijinja::Error, fuel: u64) -> Self {
        let mut failure = Self::new(error);
        if error.kind() == ErrorKind::OutOfFuel {
            failure.reason += &format!("; the limit is {fuel} units, one for each operation or 64 bytes");
        }
        failure
    }
}

/// The references in a template.
///
/// # Errors
///
/// The template is invalid. The error says why.
pub(crate) fn references(template: &str) -> Result<References, String> {
    let fail = |error: minijinja::Error| Failure::new(&error).reason;
    depth::check(template)?;
    ENVIRONMENT.template_from_str(template).map_err(fail)?;
    let parsed = machinery::parse(template, "", minijinja::syntax::SyntaxConfig::default()).map_err(fail)?;
    let mut walk = Walk { found: References::default(), bound: Bound::default(), selection: None };
    walk.statement(&parsed);
    Ok(walk.found)
}

/// The parts of the variables that a template reads; `None` if that is unknown.
pub(crate) fn selection(template: &str) -> Option<Selection> {
    let parsed = machinery::parse(template, "", minijinja::syntax::SyntaxConfig::default()).ok()?;
    let selection = Some(Selection::default());
    let mut walk = Walk { found: References::default(), bound: Bound::default(), selection };
    walk.statement(&parsed);
    walk.selection
}

/// Maximum size of a template that is rendered from variables of this size, in bytes.
pub(crate) fn rendered_bytes_max(variables_bytes: usize) -> usize {
    RENDERED_BYTES_MAX + if variables_bytes > LARGE_BYTES { 2 * variables_bytes } else { 0 }
}

/// The size of a value's texts and names, and a byte for each value.
fn size(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(fields) => fields.iter().map(|(name, field)| name.len() + size(field)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

/// The fuel of a template that is rendered from variables of this size.
fn fuel(variables_bytes: usize) -> u64 {
    TEMPLATE_FUEL + if variables_bytes > LARGE_BYTES { 4 * variables_bytes as u64 } else { 0 }
}

/// Renders a name, a key, or a part of a request.
pub(crate) fn render_strictly(
    template: &str,
    variables: &Value,
    booleans: strict::Booleans,
) -> Result<String, Failure> {
    let bytes = size(variables);
    let variables = paths::to_minijinja(variables, Shape::read(variables).as_ref());
    let text = strict::render(template, variables, booleans, fuel(bytes))
        .map_err(|error| Failure::with_fuel(&error, fuel(bytes)))?;
    if text.len() > rendered_bytes_max(bytes) {
        let reason = format!("renders to more than {} bytes", rendered_bytes_max(bytes));
        return Err(Failure { reason, line: 0, unfit: None });
    }
    Ok(text)
}

pub(crate) fn render(template: &str, variables: &Value) -> Result<String, Failure> {
    let bytes = size(variables);
    let mut rendered = Rendered { text: Vec::new(), bytes_max: rendered_bytes_max(bytes) };
    let with_more_fuel = (bytes > LARGE_BYTES).then(|| {
        let mut environment = environment();
        environment.set_fuel(Some(fuel(bytes)));
        environment
    });
    let environment: &Environment<'static> = with_more_fuel.as_ref().unwrap_or(&ENVIRONMENT);
    let parsed = environment.template_from_str(template).map_err(|error| Failure::new(&error))?;
    let variables = paths::to_minijinja(variables, Shape::read(variables).as_ref());
    if let Err(error) = parsed.render_captured_to(variables, &mut rendered) {
        let failure = Failure::with_fuel(&error, fuel(bytes));
        let is_too_large = rendered.text.len() >= rendered.bytes_max;
        return Err(if is_too_large {
            Failure { reason: rendered.too_large().to_string(), ..failure }
        } else {
            failure
        });
    }
    String::from_utf8(rendered.text).map_err(|error| Failure {
        reason: error.to_string(),
        line: 0,
        unfit: None,
    })
}

/// The output of a template so far. Fuel limits the steps of a template, but not how much each step writes.
struct Rendered {
    text: Vec<u8>,
    bytes_max: usize,
}

impl Rendered {
    fn too_large(&self) -> io::Error {
        io::Error::other(format!("renders to more than {} bytes", self.bytes_max))
    }
}

impl io::Write for Rendered {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = self.bytes_max - self.text.len();
        self.text.extend_from_slice(&bytes[..bytes.len().min(room)]);
        if bytes.len() > room { Err(self.too_large()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The names that a template binds in the current scope.
#[derive(Default)]
struct Bound<'t> {
    names: Vec<&'t str>,
    /// Where each of them is first in that list.
    positions: HashMap<&'t str, usize>,
}

impl<'t> Bound<'t> {
    fn push(&mut self, name: &'t str) {
        self.positions.entry(name).or_insert(self.names.len());
        self.names.push(name);
    }

    fn contains(&self, name: &str) -> bool {
        self.positions.contains_key(name)
    }

    fn truncate(&mut self, len: usize) {
        for name in self.names.drain(len..) {
            if self.positions.get(name).is_some_and(|position| *position >= len) {
                self.positions.remove(name);
            }
        }
    }
}

/// Collects the references in a template.
struct Walk<'t> {
    found: References,
    bound: Bound<'t>,
    /// Set if the walk collects paths instead of references, as long as these cover what the template reads.
    selection: Option<Selection>,
}

impl<'t> Walk<'t> {
    fn statements(&mut self, statements: &[Stmt<'t>]) {
        statements.iter().for_each(|node| self.statement(node));
    }

    /// Visits statements whose variables are only bound inside them.
    fn block(&mut self, targets: &[&Expr<'t>], statements: &[Stmt<'t>]) {
        let outer = self.bound.names.len();
        targets.iter().for_each(|target| self.bind(target));
        self.statements(statements);
        self.bound.truncate(outer);
    }

    fn statement(&mut self, statement: &Stmt<'t>) {
        match statement {
            Stmt::Template(node) => self.statements(&node.children),
            Stmt::EmitExpr(node) => self.expression(&node.expr),
            Stmt::EmitRaw(_) => {}
            Stmt::ForLoop(node) => {
                self.expression(&node.iter);
                self.assign(&node.target, |context| paths::element(&node.iter, context));
                self.selection.iter_mut().filter(|_| node.recursive).for_each(Selection::distrust_names);
                let outer = self.bound.names.len();
                self.bind(&node.target);
                self.bound.push("loop");
                node.filter_expr.iter().for_each(|node| self.expression(node));
                self.statements(&node.body);
                self.bound.truncate(outer);
                self.block(&[], &node.else_body);
            }
            Stmt::IfCond(node) => {
                self.expression(&node.expr);
                self.statements(&node.true_body);
                self.statements(&node.false_body);
            }
            Stmt::WithBlock(node) => {
                for (target, value) in &node.assignments {
                    self.expression(value);
                    self.assign(target, |context| paths::term(value, context));
                }
                let targets: Vec<_> = node.assignments.iter().map(|(target, _)| target).collect();
                self.block(&targets, &node.body);
            }
            Stmt::Set(node) => {
                self.expression(&node.expr);
                self.assign(&node.target, |context| paths::term(&node.expr, context));
                self.bind(&node.target);
            }
            Stmt::SetBlock(node) => {
                self.block(&[], &node.body);
                node.filter.iter().for_each(|filter| self.expression(filter));
                self.assign(&node.target, |_| None);
                self.bind(&node.target);
            }
            Stmt::AutoEscape(node) => {
                self.expression(&node.enabled);
                self.statements(&node.body);
            }
            Stmt::FilterBlock(node) => {
                self.expression(&node.filter);
                self.block(&[], &node.body);
            }
            Stmt::Do(node) => self.call(&node.call),
        }
    }

    fn bind(&mut self, target: &Expr<'t>) {
        match target {
            Expr::Var(name) => self.bound.push(name.id),
            Expr::List(node) => node.items.iter().for_each(|target| self.bind(target)),
            Expr::Tuple(node) => node.items.iter().for_each(|target| self.bind(target)),
            other => self.expression(other),
        }
    }

    /// Tells the selection what the names in a target stand for.
    fn assign(&mut self, target: &Expr<'t>, value: impl FnOnce(Context<'_>) -> Option<Term>) {
        if let Some(selection) = &mut self.selection {
            let term = value(selection.context().of_key());
            paths::bind(target, term, selection);
        }
    }

    fn variable(&mut self, name: &str, field: &Field<'_>) {
        if let Some(selection) = &mut self.selection
            && let Some(keys) = crate::selection::root(name)
        {
            selection.add(keys, true);
        }
        self.note_debug(name);
        if !self.bound.contains(name) && !ENVIRONMENT.globals().any(|(global, _)| global == name) {
            self.found.variable(name, field);
        }
    }

    /// The function `debug` shows all variables.
    fn note_debug(&mut self, name: &str) {
        if name == "debug" {
            self.selection = None;
        }
    }

    fn expression(&mut self, expr: &Expr<'t>) {
        if let Some(keys) = self.selection.as_mut().and_then(|selection| paths::select(expr, selection)) {
            return self.expressions(keys);
        }
        match expr {
            Expr::Var(name) => self.variable(name.id, &Field::Whole),
            Expr::GetAttr(node) => match &node.expr {
                Expr::Var(root) => self.variable(root.id, &Field::Named(node.name)),
                root => self.expression(root),
            },
            Expr::GetItem(node) => match (&node.expr, &node.subscript_expr) {
                (Expr::Var(root), Expr::Const(key)) => match key.value.as_str() {
                    Some(key) => self.variable(root.id, &Field::Quoted(key)),
                    None => self.variable(root.id, &Field::Computed),
                },
                (Expr::Var(root), key) => {
                    self.variable(root.id, &Field::Computed);
                    self.expression(key);
                }
                (root, key) => self.expressions([root, key]),
            },
            Expr::Filter(node) => {
                self.check_exists("filter", node.name, &FILTERS);
                self.found.extensions |= filters::NAMES.contains(&node.name);
                node.expr.iter().for_each(|node| self.expression(node));
                self.arguments(&node.args);
            }
            Expr::Test(node) => {
                self.check_exists("test", node.name, &[]);
                self.expression(&node.expr);
                self.arguments(&node.args);
            }
            Expr::Call(node) => self.call(node),
            Expr::Const(_) => {}
            Expr::Slice(node) => {
                self.expression(&node.expr);
                self.expressions([&node.start, &node.stop, &node.step].into_iter().flatten());
            }
            Expr::UnaryOp(node) => self.expression(&node.expr),
            Expr::BinOp(node) => self.expressions([&node.left, &node.right]),
            Expr::Compare(node) => {
                self.expression(&node.expr);
                self.expressions(node.ops.iter().map(|node| &node.expr));
            }
            Expr::IfExpr(node) => {
                self.expressions([&node.test_expr, &node.true_expr]);
                self.expressions(&node.false_expr);
            }
            Expr::List(node) => self.expressions(&node.items),
            Expr::Tuple(node) => self.expressions(&node.items),
            Expr::Map(node) => self.expressions(node.keys.iter().chain(&node.values)),
        }
    }

    fn expressions<'e>(&mut self, all: impl IntoIterator<Item = &'e Expr<'t>>)
    where
        't: 'e,
    {
        all.into_iter().for_each(|node| self.expression(node));
    }

    fn call(&mut self, call: &Call<'t>) {
        match call.identify_call() {
            CallType::Function(name) => {
                self.note_debug(name);
                let is_known =
                    self.bound.contains(name) || ENVIRONMENT.globals().any(|(global, _)| global == name);
                if !is_known {
                    let known = ENVIRONMENT.globals().map(|(global, _)| global);
                    self.found.report(unknown("function", name, known));
                }
            }
            // `loop.cycle` and `loop.changed`. Values have no methods, only filters.
            CallType::Method(Expr::Var(root), _) if root.id == "loop" && self.bound.contains("loop") => {}
            CallType::Method(root, name) => {
                self.expression(root);
                self.found.report(format!(
                    "values have no methods such as `.{name}()`; use a filter: `… | {name}`"
                ));
            }
            CallType::Object(node) => self.expression(node),
        }
        self.arguments(&call.args);
    }

    fn arguments(&mut self, arguments: &[CallArg<'t>]) {
        self.expressions(arguments.iter().map(|argument| match argument {
            CallArg::Pos(value)
            | CallArg::Kwarg(_, value)
            | CallArg::PosSplat(value)
            | CallArg::KwargSplat(value) => value,
        }));
    }

    /// Reports an unknown filter or test. The library detects them only on use, so this applies it to 0.
    fn check_exists(&mut self, what: &str, name: &str, known: &[&'static str]) {
        let is_filter = what == "filter";
        let text = if is_filter { format!("0 | {name}") } else { format!("0 is {name}") };
        let tried = ENVIRONMENT.compile_expression_owned(text).and_then(|expression| expression.eval(()));
        let missing = if is_filter { ErrorKind::UnknownFilter } else { ErrorKind::UnknownTest };
        if tried.is_err_and(|error| error.kind() == missing) {
            self.found.report(unknown(what, name, known.iter().copied()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(template: &str) -> Vec<String> {
        references(template).map_or_else(|error| vec![error], |found| found.errors)
    }

    #[test]
    fn references_are_taken_from_the_syntax_tree() {
        let found = references(
            "steps.md {{ steps.a.output }}{{ steps.b | tojson }}{# steps.c #}{% raw %}{{ steps.d }}{% endraw %}
             {% for step in input.steps %}{{ step.x ~ loop.index }}{% else %}{{ input['y'] }}{% endfor %}{{ 'steps.e' }}",
        )
        .unwrap();
        assert_eq!(
            (found.steps, found.inputs),
            (vec!["a".into(), "b".into()], vec!["steps".into(), "y".to_owned()])
        );
        assert!(!found.item && !found.iteration && found.errors.is_empty(), "{:?}", found.errors);
        let found =
            references("{% set x = item.path %}{{ x }}{{ last.content if last else iteration }}").unwrap();
        assert!(found.item && found.iteration && found.errors.is_empty(), "{:?}", found.errors);
    }

    /// The spelling differs between major versions of minijinja, so an update could silently change users' prompts.
    #[test]
    fn booleans_and_null_render_as_in_python_unless_converted_to_json() {
        let variables = serde_json::json!({"input": [true, false, null]});
        for (template, expected) in [
            ("{% for value in input %}{{ value }};{% endfor %}", "True;False;None;"),
            ("{% for value in input %}{{ value | tojson }};{% endfor %}", "true;false;null;"),
        ] {
            let rendered = render(template, &variables).map_err(|failure| failure.reason);
            assert_eq!(rendered.unwrap(), expected);
        }
    }

    #[test]
    fn unknown_names_and_invalid_references_are_errors() {
        for template in [
            "{% for f in input.files %}{{ f }}{{ loop.cycle('a', 'b') }}{% endfor %}",
            "{% with a = 1, b = range(3) %}{{ a + b | sum }}{% endwith %}{{ dict(a=1) }}",
            "{% for k, v in input.x | items %}{{ k }}={{ v if v is defined }}{% endfor %}",
            "{% set t %}a{% endset %}{{ t | upper }}{% filter upper %}b{% endfilter %}",
        ] {
            assert_eq!(errors(template), Vec::<String>::new(), "{template}");
        }
        for (template, expected) in [
            ("{{ inputs.x }}", "unknown variable `inputs` (did you mean `input`?)"),
            ("{{ input | tojsn }}", "unknown filter `tojsn` (did you mean `tojson`?)"),
            ("{{ input is strng }}", "unknown test `strng`"),
            ("{{ rang(3) }}", "unknown function `rang` (did you mean `range`?)"),
            ("{{ input.x.items() }}", "use a filter: `… | items`"),
            ("{{ steps['a'] }}", "use `steps.a` instead of `steps[\"a\"]`"),
            ("{{ steps }}", "`steps` must be followed by a step id"),
            ("{{ steps[input.x] }}", "`steps` must be followed by a step id"),
            ("a\n{% for %}", "line 2"),
            ("{% for x in [1] %}{% endfor %}{{ x }}", "unknown variable `x`"),
        ] {
            let found = errors(template);
            assert!(found.len() == 1 && found[0].contains(expected), "{template}: {found:?}");
        }
    }
}
