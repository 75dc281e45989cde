//! Expressions in CEL (<https://github.com/google/cel-spec>): parsing, checking and evaluation.
//!
//! [`number`] replaces CEL's arithmetic, so that integers and other JSON numbers mix freely.

mod number;
mod paths;

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use cel::{
    Context, Env, ExecutionError, IdedExpr, ParseError, ParseErrors,
    common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, operators},
    objects::Key,
};
use serde_json::Value;

use crate::{
    references::{Field, References},
    selection::{SHAPE, Selection, Shape},
    suggestion::unknown,
};

/// Maximum length of an expression, in characters.
const EXPRESSION_LEN_MAX: u16 = 2_000;
/// Maximum levels of brackets and conditions.
const NESTING_MAX: u16 = 96;
/// How the library's errors about the depth of an expression begin.
const TOO_DEEP: &str = "Recursion limit of";

/// Functions and macros to suggest for a misspelt name.
const FUNCTIONS: [&str; 19] = [
    "all",
    "bool",
    "bytes",
    "contains",
    "double",
    "dyn",
    "endsWith",
    "exists",
    "exists_one",
    "filter",
    "has",
    "int",
    "map",
    "matches",
    "size",
    "startsWith",
    "string",
    "type",
    "uint",
];

/// The library's functions with our arithmetic. Built once, because that costs more than most expressions.
static LIBRARY: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    number::declare(&mut env);
    Arc::new(env)
});
static CONTEXT: LazyLock<Context<'static, 'static>> =
    LazyLock::new(|| Context::with_env(Arc::clone(&LIBRARY)));

/// A parsed expression.
pub(crate) struct Expression(IdedExpr);

impl Expression {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.chars().count() > usize::from(EXPRESSION_LEN_MAX) {
            return Err(format!("an expression has at most {EXPRESSION_LEN_MAX} characters"));
        }
        // The library has one limit for nesting and for chains such as `a + b + c`. A link of a chain takes little
        // stack, so those may be as long as the text.
        let parse = |depth: u16| LIBRARY.parser().max_recursion_depth(depth).parse(text);
        let parsed = parse(NESTING_MAX).or_else(|errors| match errors.errors.iter().all(is_long_chain) {
            true => parse(EXPRESSION_LEN_MAX),
            false => Err(errors),
        });
        parsed.map(Self).map_err(|errors| syntax_error(&errors))
    }

    pub(crate) fn references(&self) -> References {
        let mut walk = Walk { found: References::default(), bound: Vec::new() };
        walk.expression(&self.0.expr);
        walk.found
    }

    /// The parts of the variables that it reads.
    pub(crate) fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        paths::select(&self.0.expr, &mut selection);
        selection
    }

    /// How deeply macros that visit every item of a list are nested.
    pub(crate) fn macro_depth(&self) -> u32 {
        macro_depth(&self.0.expr)
    }

    /// Evaluates the expression with the fields of `variables`, an object.
    pub(crate) fn evaluate(mut self, variables: &Value) -> Result<Value, String> {
        let shape = Shape::read(variables);
        if let Some(shape) = &shape {
            let selection = self.selection();
            paths::replace_sizes(&mut self.0.expr, &selection, shape, variables);
        }
        number::replace_operators(&mut self.0);
        let mut context = CONTEXT.new_inner_scope();
        for (name, value) in variables.as_object().into_iter().flatten().filter(|(name, _)| *name != SHAPE) {
            let shape = shape.as_ref().and_then(|shape| shape.narrowed.get(name));
            context.add_variable_from_value(name.clone(), paths::narrowed_to_cel(value, shape));
        }
        let value = cel::Value::resolve(&self.0, &context).map_err(|error| error.to_string())?;
        value.json().map_err(|error| error.to_string())
    }
}

/// Whether an error is about the length of a chain of operators, members or calls.
fn is_long_chain(error: &ParseError) -> bool {
    error.msg.starts_with(TOO_DEEP)
}

fn syntax_error(errors: &ParseErrors) -> String {
    let error = errors.errors.iter().find(|error| !is_long_chain(error));
    let error = error.map_or_else(|| errors.to_string(), ToString::to_string);
    // After its first line, the library only draws the position.
    let first = error.lines().next().unwrap_or_default();
    if first.contains(TOO_DEEP) {
        return format!("brackets and conditions can be nested at most {NESTING_MAX} levels deep");
    }
    first.strip_prefix("ERROR: <input>:").map_or_else(|| first.to_owned(), |rest| format!("at {rest}"))
}

/// Converts JSON to CEL. A number without a fraction becomes an integer, even if written as `2.0`.
fn to_cel(value: &Value) -> cel::Value {
    match value {
        Value::Null => cel::Value::Null,
        Value::Bool(value) => cel::Value::Bool(*value),
        Value::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => cel::Value::Int(number),
            (None, Some(number)) => cel::Value::UInt(number),
            (None, None) => number::from_f64(number.as_f64().unwrap_or(f64::NAN)),
        },
        Value::String(text) => cel::Value::from(text.as_str()),
        Value::Array(items) => cel::Value::List(items.iter().map(to_cel).collect::<Vec<_>>().into()),
        Value::Object(fields) => {
            let map: HashMap<Key, cel::Value> =
                fields.iter().map(|(key, value)| (Key::from(key.as_str()), to_cel(value))).collect();
            cel::Value::Map(map.into())
        }
    }
}

/// Visits the direct parts of an expression. The flag says whether a part is evaluated for every item of a
/// list.
fn parts<'e>(expr: &'e Expr, visit: &mut dyn FnMut(&'e Expr, bool)) {
    match expr {
        Expr::Call(call) => {
            call.target.iter().for_each(|target| visit(&target.expr, false));
            call.args.iter().for_each(|node| visit(&node.expr, false));
        }
        Expr::Select(select) => visit(&select.operand.expr, false),
        Expr::List(list) => list.elements.iter().for_each(|node| visit(&node.expr, false)),
        Expr::Map(map) => map.entries.iter().for_each(|entry| entry_parts(&entry.expr, visit)),
        Expr::Struct(node) => node.entries.iter().for_each(|entry| entry_parts(&entry.expr, visit)),
        Expr::Comprehension(node) => {
            visit(&node.iter_range.expr, false);
            visit(&node.accu_init.expr, false);
            for node in [&node.loop_cond, &node.loop_step, &node.result] {
                visit(&node.expr, true);
            }
        }
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => {}
    }
}

fn entry_parts<'e>(entry: &'e EntryExpr, visit: &mut dyn FnMut(&'e Expr, bool)) {
    match entry {
        EntryExpr::StructField(field) => visit(&field.value.expr, false),
        EntryExpr::MapEntry(entry) => {
            visit(&entry.key.expr, false);
            visit(&entry.value.expr, false);
        }
    }
}

fn macro_depth(expr: &Expr) -> u32 {
    let mut deepest = 0;
    parts(expr, &mut |part, repeated| deepest = deepest.max(macro_depth(part) + u32::from(repeated)));
    deepest
}

/// Finds what an expression refers to.
struct Walk<'e> {
    found: References,
    /// The variables of the enclosing macros.
    bound: Vec<&'e str>,
}

impl<'e> Walk<'e> {
    fn expression(&mut self, expr: &'e Expr) {
        match expr {
            Expr::Ident(name) => self.variable(name, &Field::Whole),
            Expr::Select(select) => match &select.operand.expr {
                Expr::Ident(root) => self.variable(root, &Field::Named(&select.field)),
                operand => self.expression(operand),
            },
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(node) => self.comprehension(node),
            Expr::Struct(node) => {
                self.found.report(format!("unknown type `{}`", node.type_name));
            }
            _ => parts(expr, &mut |part, _| self.expression(part)),
        }
    }

    fn variable(&mut self, name: &str, field: &Field<'_>) {
        // The names of types are predefined.
        if !self.bound.contains(&name) && !is_type(name) {
            self.found.variable(name, field);
        }
    }

    fn call(&mut self, call: &'e CallExpr) {
        let lookups = [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT];
        if let ([root, key], true) = (&call.args[..], lookups.contains(&call.func_name.as_str()))
            && let Expr::Ident(root) = &root.expr
        {
            if let Expr::Literal(LiteralValue::String(key)) = &key.expr {
                // In the syntax tree, the name in `a.?b` is a string.
                let is_name = call.func_name == operators::OPT_SELECT;
                let field = if is_name { Field::Named(key.inner()) } else { Field::Quoted(key.inner()) };
                return self.variable(root, &field);
            }
            self.variable(root, &Field::Computed);
            return self.expression(&key.expr);
        }
        let is_function = call.func_name.starts_with(|first: char| first.is_alphabetic() || first == '_')
            && !call.func_name.contains(['+', '-', '*', '/', '%', '<', '>', '=', '&', '|', '?', '[']);
        if is_function && !is_known(call) {
            let name = &call.func_name;
            self.found.report(match FUNCTIONS.contains(&name.as_str()) {
                true => format!("invalid arguments for `{name}`"),
                false => unknown("function", name, FUNCTIONS.into_iter()),
            });
        }
        // In `optional.of(…)`, the target is part of the function's name.
        let target = call.target.as_deref().filter(|target| !is_namespace(&target.expr, call));
        target.into_iter().for_each(|target| self.expression(&target.expr));
        call.args.iter().for_each(|node| self.expression(&node.expr));
    }

    fn comprehension(&mut self, node: &'e ComprehensionExpr) {
        self.expression(&node.iter_range.expr);
        self.expression(&node.accu_init.expr);
        let outer = self.bound.len();
        self.bound.extend([node.iter_var.as_str(), node.accu_var.as_str()]);
        self.bound.extend(node.iter_var2.as_deref());
        for node in [&node.loop_cond, &node.loop_step, &node.result] {
            self.expression(&node.expr);
        }
        self.bound.truncate(outer);
    }
}

/// Whether a name is that of a type, such as `int`.
fn is_type(name: &str) -> bool {
    let name = IdedExpr { id: 0, expr: Expr::Ident(name.to_owned()) };
    cel::Value::resolve_val(&name, &CONTEXT).is_ok()
}

/// Whether a function exists. The library reports unknown functions only when they are called, so this calls
/// it with nulls.
fn is_known(call: &CallExpr) -> bool {
    let null = || IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) };
    let args = call.args.iter().map(|_| null()).collect();
    let is_declared = |target| {
        let call = CallExpr { func_name: call.func_name.clone(), target, args };
        let called =
            cel::Value::resolve_val(&IdedExpr { id: 0, expr: Expr::Call(call) }, &CONTEXT).map(|_| ());
        !matches!(called, Err(ExecutionError::UndeclaredReference(_)))
    };
    match &call.target {
        Some(target) if is_namespace(&target.expr, call) => true,
        target => is_declared(target.as_ref().map(|_| Box::new(null()))),
    }
}

/// Whether the target of a call is the first part of the function's name, as in `optional.of(x)`.
fn is_namespace(target: &Expr, call: &CallExpr) -> bool {
    let Expr::Ident(root) = target else { return false };
    let name = format!("{root}.{}", call.func_name);
    let args =
        call.args.iter().map(|_| IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) }).collect();
    let call = CallExpr { func_name: name, target: None, args };
    let called = cel::Value::resolve_val(&IdedExpr { id: 0, expr: Expr::Call(call) }, &CONTEXT).map(|_| ());
    !matches!(called, Err(ExecutionError::UndeclaredReference(_)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(text: &str) -> Vec<String> {
        match Expression::parse(text) {
            Ok(expression) => expression.references().errors,
            Err(error) => vec![error],
        }
    }

    #[test]
    fn references_are_taken_from_the_syntax_tree() {
        let references = |text: &str| Expression::parse(text).unwrap().references();
        let found =
            references("steps.a.output + steps.?b.output + 'steps.c' + string(has(steps.d) ? input.x : 1)");
        assert_eq!(
            (found.steps, found.inputs),
            (vec!["a".into(), "b".into(), "d".into()], vec!["x".to_owned()])
        );
        assert!(references("input.all(item, item > 0) && input.size() > 1").inputs.is_empty());
        assert!(!references("input.all(item, item > 0)").item);
        assert!(references("input.all(x, x > item)").item);
        assert!(references("steps.?a.orValue(1) == steps.?a.b").errors.is_empty());
    }

    #[test]
    fn unknown_names_and_invalid_references_are_errors() {
        for text in [
            "input.files.map(f, f.path).size() > 0",
            "type(input.x) == int && input.x in [1, 2] && !input.y",
            "optional.of(1).hasValue()",
            "has(input.x) ? -input.x : double('1')",
            "input.s.startsWith('a') || input.s.matches('^a')",
        ] {
            assert_eq!(errors(text), Vec::<String>::new(), "{text}");
        }
        for (text, expected) in [
            ("inputs.files", "unknown variable `inputs` (did you mean `input`?)"),
            ("lenght(input.x)", "unknown function `lenght`"),
            ("input.x.sise()", "unknown function `sise` (did you mean `size`?)"),
            ("input.map(input.x)", "invalid arguments for `map`"),
            ("steps['a']", "use `steps.a` instead of `steps[\"a\"]`"),
            ("steps.size()", "`steps` must be followed by a step id"),
            ("steps[input.name]", "`steps` must be followed by a step id"),
            ("Point{x: 1}", "unknown type `Point`"),
            ("1 +", ""),
            (format!("{}1{}", "(".repeat(999), ")".repeat(999)).as_str(), "nested at most 96 levels deep"),
            (format!("{}1{}", "(".repeat(97), ")".repeat(97)).as_str(), "nested at most 96 levels deep"),
            (format!("1{} )", "+1".repeat(99)).as_str(), "Syntax error"),
        ] {
            let found = errors(text);
            assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
        }
    }

    #[test]
    fn macro_depth_counts_only_nested_macros() {
        let depth = |text: &str| Expression::parse(text).unwrap().macro_depth();
        assert_eq!(depth("input.x + size('a.map(b.map(')"), 0);
        assert_eq!(depth("input.map(a, a).filter(b, b).all(c, c)"), 1);
        assert_eq!(depth("input.map(a, a.map(b, [b].exists(c, c)))"), 3);
    }

    #[test]
    fn integers_and_fractions_are_one_type() {
        let evaluate =
            |text: &str, x: Value| Expression::parse(text).unwrap().evaluate(&json!({"input": {"x": x}}));
        for (text, x, expected) in [
            ("input.x * 2", json!(2), json!(4)),
            ("input.x * 2", json!(2.5), json!(5)),
            ("input.x * 2", json!(2.0), json!(4)),
            ("input.x / 2", json!(5), json!(2.5)),
            ("input.x / 2", json!(5.0), json!(2.5)),
            ("input.x / 2", json!(4), json!(2)),
            ("input.x % 2", json!(5), json!(1)),
            ("-input.x - 1", json!(0.5), json!(-1.5)),
            ("input.x * 100 > 85", json!(0.9), json!(true)),
            ("[1, 2, 3][input.x]", json!(1.0), json!(2)),
            ("[1, 2].map(y, y + input.x)", json!(0.5), json!([1.5, 2.5])),
            ("'a' + 'b' + string(input.x)", json!(1.0), json!("ab1")),
            ("[1] + [input.x]", json!(2), json!([1, 2])),
            ("input.x", json!(u64::MAX), json!(u64::MAX)),
            ("input.x - 1", json!(u64::MAX), json!(u64::MAX - 1)),
            ("input.x + 1 - 1", json!(i64::MAX), json!(i64::MAX)),
        ] {
            assert_eq!(evaluate(text, x.clone()), Ok(expected), "{text} of {x}");
        }
        for (text, x) in [
            ("input.x + 1", json!(u64::MAX)),
            ("input.x / 0", json!(1)),
            ("input.x / 0.0", json!(1.5)),
            ("input.x % 0", json!(1)),
            ("input.x + 'a'", json!(1)),
            ("input.x - 'a'", json!("b")),
            ("input.x * 1e300", json!(1e300)),
        ] {
            assert!(evaluate(text, x).is_err(), "{text}");
        }
    }
}
