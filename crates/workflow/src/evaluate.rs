//! Evaluation of templates, expressions and schemas against the values of a session.
//!
//! The cost of an evaluation is limited here as far as the libraries allow it. For hard limits, nodes use the
//! `evaluator` crate, which calls this module in a separate process.

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::template::{RENDERED_BYTES_MAX, TEMPLATE_DEPTH_MAX, TEMPLATE_FUEL};
use crate::{
    expression::Expression,
    json::DEPTH_MAX,
    plain,
    references::{ERROR, VARIABLES},
    selection::Path,
    template::{
        self,
        strict::{Booleans, Unfit},
    },
};

/// Maximum number of items that nested macros of an expression may visit: about a second of work.
pub const VISITS_MAX: u64 = 1_000_000;

/// Maximum length of the template line that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 120;
/// Maximum number of names that an error lists.
const LISTED_MAX: usize = 10;

/// Why an evaluation failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    /// The template failed, for example because of an undefined value or too much work.
    #[error("template `{template}`: {reason}")]
    Template {
        /// The line of the template that failed, truncated.
        template: String,
        /// The reason.
        reason: String,
    },
    /// A null, a list or an object was to become a name or a part of a request.
    #[error("{field}: template `{template}`: {reason}")]
    Unfit {
        /// What the template is for.
        purpose: Purpose,
        /// The field that has the template.
        field: String,
        /// The line of the template that failed, truncated.
        template: String,
        /// The reason.
        reason: String,
    },
    /// The expression failed.
    #[error("expression `{expression}`: {reason}")]
    Expression {
        /// The expression, as written.
        expression: String,
        /// The reason.
        reason: String,
    },
    /// The expression's value has the wrong type.
    #[error("expression `{expression}`: expected {expected}, found {found}")]
    Type {
        /// The expression, as written.
        expression: String,
        /// The expected type.
        expected: String,
        /// The value, truncated.
        found: String,
    },
    /// The schema is invalid.
    #[error("invalid JSON Schema: {0}")]
    Schema(String),
    /// The value does not match the schema.
    #[error("{0}")]
    Mismatch(String),
}

/// What a template is for, which decides how it spells values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// A prompt or another free text, in which every value has a spelling.
    Text,
    /// A name or a key. Nulls, lists and objects are refused.
    Name,
    /// A part of a URL, or a header: like a name, but with the booleans of JSON.
    Request,
}

/// A template, and what it is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The template as it is written.
    pub source: String,
    purpose: Purpose,
    field: String,
}

impl Template {
    /// The template of a [free text](Purpose::Text).
    #[must_use]
    pub fn text(source: &str) -> Self {
        Self { source: source.to_owned(), purpose: Purpose::Text, field: String::new() }
    }

    /// The template of a [name or key](Purpose::Name) in this field.
    #[must_use]
    pub fn name(field: impl Into<String>, source: &str) -> Self {
        Self { source: source.to_owned(), purpose: Purpose::Name, field: field.into() }
    }

    /// The template of a [part of a request](Purpose::Request) in this field.
    #[must_use]
    pub fn request(field: impl Into<String>, source: &str) -> Self {
        Self { source: source.to_owned(), purpose: Purpose::Request, field: field.into() }
    }

    /// Renders it.
    ///
    /// # Errors
    ///
    /// As for [`render`], or a value does not suit its purpose.
    pub fn render(&self, variables: &Value) -> Result<String, Error> {
        let Self { source, purpose, field } = self;
        let booleans = match purpose {
            Purpose::Text => return render(source, variables),
            Purpose::Name => Booleans::Capitalized,
            Purpose::Request => Booleans::Json,
        };
        if let Some(text) = plain::render(source, variables) {
            return Ok(text);
        }
        template::render_strictly(source, variables, booleans).map_err(|failure| {
            let Some(unfit) = failure.unfit else { return template_error(source, variables, &failure) };
            let null = absent(source, variables, true).filter(|_| unfit == Unfit::Null);
            let reason = null.map_or_else(|| unfit.to_string(), |null| format!("{unfit}; {null}"));
            Error::Unfit {
                purpose: *purpose,
                field: field.clone(),
                template: quoted(source, &failure),
                reason,
            }
        })
    }
}

impl From<&str> for Template {
    fn from(source: &str) -> Self {
        Self::text(source)
    }
}

/// Renders the template of a free text.
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// let variables = json!({"input": {"files": ["a.rs", "b.rs"]}});
/// let prompt = evaluate::render("Review {{ input.files | join(', ') }}", &variables);
/// assert_eq!(prompt.unwrap(), "Review a.rs, b.rs");
/// ```
///
/// # Errors
///
/// An undefined value, a filter that fails, or more work than a template may do.
pub fn render(template: &str, variables: &Value) -> Result<String, Error> {
    plain::render(template, variables).map_or_else(|| render_with_minijinja(template, variables), Ok)
}

pub(crate) fn render_with_minijinja(text: &str, variables: &Value) -> Result<String, Error> {
    template::render(text, variables).map_err(|failure| template_error(text, variables, &failure))
}

fn template_error(text: &str, variables: &Value, failure: &template::Failure) -> Error {
    let missing = missing(text, variables).map(|missing| format!(": {missing}")).unwrap_or_default();
    Error::Template { template: quoted(text, failure), reason: format!("{}{missing}", failure.reason) }
}

/// The line of a template that has failed.
fn quoted(text: &str, failure: &template::Failure) -> String {
    let line = text.lines().nth(failure.line.saturating_sub(1)).unwrap_or_default();
    line.trim().chars().take(QUOTED_CHARS_MAX).collect()
}

/// The parts of its variables that a template reads; `None` if it needs all of them.
///
/// ```
/// let paths = workflow::evaluate::template_paths("{{ input.items | length }}").unwrap();
/// assert_eq!((paths[0].keys.len(), paths[0].is_whole), (2, false));
/// ```
#[must_use]
pub fn template_paths(template: &str) -> Option<Vec<Path>> {
    template::selection(template).map(|selection| selection.paths())
}

/// The parts of its variables that an expression reads; `None` if it needs all of them.
#[must_use]
pub fn expression_paths(text: &str) -> Option<Vec<Path>> {
    // The limit of nested macros depends on the longest list in all variables.
    let expression = Expression::parse(text).ok().filter(|expression| expression.macro_depth() < 2)?;
    Some(expression.selection().paths())
}

/// Finds a path in the text that does not exist, and lists the fields that do.
fn missing(text: &str, variables: &Value) -> Option<String> {
    absent(text, variables, false)
}

/// Like [`missing`], or with `is_null` finds a path whose value is null.
fn absent(text: &str, variables: &Value, is_null: bool) -> Option<String> {
    let is_path_char = |char: char| char.is_alphanumeric() || char == '_' || char == '.';
    // Outside of a recovery, `error` is just a word.
    for name in VARIABLES.into_iter().filter(|name| *name != ERROR || variables.get(ERROR).is_some()) {
        for (at, _) in text.match_indices(name) {
            let rest = &text[at..];
            let end = rest.find(|char: char| !is_path_char(char)).unwrap_or(rest.len());
            let path = rest[..end].trim_end_matches('.');
            // Skip longer names that contain this one. The last part of a call is a function, not a field.
            if text[..at].ends_with(is_path_char) || path.split('.').next() != Some(name) {
                continue;
            }
            let is_call = rest[end..].starts_with('(');
            let (mut found, mut known) = (variables, String::new());
            let names: Vec<&str> = path.split('.').collect();
            for name in &names[..names.len() - usize::from(is_call)] {
                let Some(fields) = found.as_object() else { break };
                let Some(next) = fields.get(*name) else {
                    if is_null {
                        break;
                    }
                    let at = format!("{known}{}{name}", if known.is_empty() { "" } else { "." });
                    let listed: Vec<&str> = fields.keys().map(String::as_str).take(LISTED_MAX).collect();
                    let listed = if listed.is_empty() { "no fields".to_owned() } else { listed.join(", ") };
                    let parent = match known.as_str() {
                        "" => "this step can use".to_owned(),
                        _ => format!("`{known}` has"),
                    };
                    return Some(format!("`{at}` does not exist; {parent} {listed}"));
                };
                known = format!("{known}{}{name}", if known.is_empty() { "" } else { "." });
                found = next;
            }
            if is_null && found.is_null() {
                return Some(format!("`{known}` is null"));
            }
        }
    }
    None
}

/// Checks that a value is a JSON Schema.
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// assert!(evaluate::check_is_schema(&json!({"type": "string"})).is_ok());
/// assert!(evaluate::check_is_schema(&json!({"type": "text"})).is_err());
/// ```
///
/// # Errors
///
/// The value is not a JSON Schema. The error says why.
pub fn check_is_schema(schema: &Value) -> Result<(), Error> {
    let reason =
        |error: jsonschema::ValidationError<'_>| format!("at {:?}: {error}", error.instance_path().as_str());
    jsonschema::validator_for(schema).map(|_| ()).map_err(|error| Error::Schema(reason(error)))
}

/// Checks a value against a JSON Schema.
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// let schema = json!({"type": "object", "required": ["verdict"]});
/// assert!(evaluate::check_schema(&schema, &json!({"verdict": "pass"})).is_ok());
/// assert!(evaluate::check_schema(&schema, &json!({})).is_err());
/// ```
///
/// # Errors
///
/// The schema is invalid, or the value does not match it. The error names the first mismatch.
pub fn check_schema(schema: &Value, value: &Value) -> Result<(), Error> {
    let validator = jsonschema::validator_for(schema).map_err(|error| Error::Schema(error.to_string()))?;
    match validator.iter_errors(value).next() {
        Some(error) => Err(Error::Mismatch(format!("at {}: {error}", error.instance_path()))),
        None => Ok(()),
    }
}

/// Evaluates an expression (CEL).
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// let variables = json!({"input": {"price": 3, "count": 4}});
/// assert_eq!(evaluate::value("input.price * input.count", &variables).unwrap(), json!(12));
/// ```
///
/// # Errors
///
/// A syntax error, an unknown field, or an operator on the wrong types.
pub fn value(text: &str, variables: &Value) -> Result<Value, Error> {
    plain::value(text, variables).map_or_else(|| value_with_cel(text, variables), Ok)
}

pub(crate) fn value_with_cel(text: &str, variables: &Value) -> Result<Value, Error> {
    let fail = |reason: String| {
        let missing = missing(text, variables).map(|missing| format!(": {missing}")).unwrap_or_default();
        Error::Expression { expression: text.to_owned(), reason: format!("{reason}{missing}") }
    };
    let expression = Expression::parse(text).map_err(fail)?;
    let visits = visits(&expression, variables);
    if visits > VISITS_MAX {
        return Err(fail(format!(
            "nested macros may visit up to {visits} items, which is the length of the longest list or object to the \
             power of their depth; the limit is {VISITS_MAX}"
        )));
    }
    let value = expression.evaluate(variables).map_err(fail)?;
    match depth(&value) {
        ..=DEPTH_MAX => Ok(value),
        depth => Err(fail(format!("its value is nested {depth} levels deep; the limit is {DEPTH_MAX}"))),
    }
}

/// The levels of lists and objects in a value.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Upper bound on the number of items that an expression's innermost macro visits.
///
/// It is the length of the longest list to the power of the nesting depth; 0 without nesting. The library itself
/// does not limit the cost of an expression.
fn visits(expression: &Expression, variables: &Value) -> u64 {
    let depth = expression.macro_depth();
    if depth < 2 { 0 } else { longest(variables).saturating_pow(depth) }
}

/// Length of the longest list or object in a value.
fn longest(value: &Value) -> u64 {
    match value {
        Value::Array(items) => items.iter().map(longest).fold(items.len() as u64, u64::max),
        Value::Object(fields) => fields.values().map(longest).fold(fields.len() as u64, u64::max),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// Evaluates a condition.
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// let variables = json!({"input": {"score": 0.9}});
/// assert!(evaluate::condition("input.score > 0.8", &variables).unwrap());
/// assert!(evaluate::condition("input.score", &variables).is_err());
/// ```
///
/// # Errors
///
/// As for [`value`], or the value is not a boolean.
pub fn condition(text: &str, variables: &Value) -> Result<bool, Error> {
    match value(text, variables)? {
        Value::Bool(value) => Ok(value),
        other => Err(type_error(text, "a boolean", &other)),
    }
}

/// Evaluates a list.
///
/// ```
/// # use {serde_json::json, workflow::evaluate};
/// let variables = json!({"input": {"sizes": [1, 5, 9]}});
/// assert_eq!(evaluate::list("input.sizes.filter(n, n > 1)", &variables).unwrap(), [json!(5), json!(9)]);
/// ```
///
/// # Errors
///
/// As for [`value`], or the value is not a list.
pub fn list(text: &str, variables: &Value) -> Result<Vec<Value>, Error> {
    match value(text, variables)? {
        Value::Array(items) => Ok(items),
        other => Err(type_error(text, "a list", &other)),
    }
}

fn type_error(text: &str, expected: &str, found: &Value) -> Error {
    Error::Type {
        expression: text.to_owned(),
        expected: expected.to_owned(),
        found: found.to_string().chars().take(100).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn evaluates_expressions_and_templates() {
        let variables = json!({"input": {"n": 3, "files": [{"path": "a"}, {"path": "b"}]}, "last": null});
        assert_eq!(value("input.files.map(f, f.path)", &variables).unwrap(), json!(["a", "b"]));
        assert!(condition("input.n > 2 && last == null", &variables).unwrap());
        assert!(matches!(condition("input.n", &variables), Err(Error::Type { .. })));
        assert!(matches!(list("input.n", &variables), Err(Error::Type { .. })));
        assert!(value("input.missing.x", &variables).is_err());
        assert_eq!(value(" input.files ", &variables).unwrap(), json!([{"path": "a"}, {"path": "b"}]));
        assert_eq!(value("true", &json!({"true": 1})).unwrap(), json!(true));
        assert_eq!(render("{{ input.n }} < & {{ input.files[1].path }}", &variables).unwrap(), "3 < & b");
        assert!(render("{{ input.missing }}", &variables).is_err());
    }

    #[test]
    fn errors_name_the_expression_and_the_missing_field() {
        let variables = json!({"input": {"task": "t", "files": []}, "steps": {"a": {"output": 1}}});
        let error = condition("input.approve == true", &variables).unwrap_err().to_string();
        assert!(error.contains("`input.approve == true`"), "{error}");
        assert!(error.contains("`input.approve` does not exist; `input` has task, files"), "{error}");
        let error = render("a\n{{ input.task }} {{ steps.b.output }}", &variables).unwrap_err().to_string();
        assert!(error.contains("`{{ input.task }} {{ steps.b.output }}`: line 2"), "{error}");
        assert!(error.contains("`steps.b` does not exist; `steps` has a"), "{error}");
        let error = value("item.size() + 1", &json!({"steps": {}})).unwrap_err().to_string();
        assert!(error.contains("`item` does not exist; this step can use steps"), "{error}");
    }

    #[test]
    fn values_are_validated_against_a_schema() {
        let schema = json!({"type": "object", "required": ["files"]});
        assert_eq!(check_schema(&schema, &json!({"files": []})), Ok(()));
        let error = check_schema(&schema, &json!({})).unwrap_err();
        assert!(matches!(&error, Error::Mismatch(at) if at.contains("files")), "{error}");
        assert!(matches!(check_schema(&json!({"type": 1}), &json!(1)), Err(Error::Schema(_))));
    }

    #[test]
    fn templates_have_a_limited_number_of_steps() {
        let template = "{% for a in range(9999) %}{% for b in range(9999) %}x{% endfor %}{% endfor %}";
        let error = render(template, &json!({})).unwrap_err().to_string();
        assert!(error.contains("out of fuel; the limit is 200000 units"), "{error}");
    }

    #[test]
    fn rendered_templates_have_a_limited_size() {
        let long = json!({"input": {"text": "x".repeat(200_000)}});
        let error =
            render("{% for i in range(9999) %}{{ input.text }}{% endfor %}", &long).unwrap_err().to_string();
        assert!(error.contains("renders to more than"), "{error}");
        let whole = "{% for i in range(20) %}{{ input.text }}{% endfor %}";
        assert_eq!(render(whole, &long).unwrap().len(), 4_000_000);
        assert!(render("{% set n = namespace(text='x') %}", &long).is_err(), "it allows unlimited growth");
    }

    #[test]
    fn the_limits_of_templates_grow_with_their_variables() {
        let document = json!({"input": {"text": "x".repeat(5 << 20)}});
        assert_eq!(render("{{ input.text | trim }}", &document).unwrap().len(), 5 << 20);
        let error = render("{% for i in range(3) %}{{ input.text }}{% endfor %}", &document).unwrap_err();
        assert!(error.to_string().contains("renders to more than"), "{error}");
        let rows = json!({"input": vec!["row"; 100_000]});
        assert_eq!(render("{% for row in input %}{{ row }}{% endfor %}", &rows).unwrap().len(), 300_000);
    }

    #[test]
    fn nested_macros_have_a_limited_number_of_visits() {
        let nested = "input.all(a, input.all(b, input.all(c, input.all(d, a + b + c + d >= 0))))";
        let numbers = |count: i32| json!({"input": (0..count).collect::<Vec<_>>()});
        let error = condition(nested, &numbers(1_000)).unwrap_err().to_string();
        assert!(error.contains("nested macros"), "{error}");
        assert!(condition(nested, &numbers(10)).unwrap());
        let beside = "input.map(a, a).size() + input.filter(b, true).map(c, c).size()";
        assert_eq!(value(beside, &numbers(2_000)).unwrap(), json!(4_000));
    }

    #[test]
    fn and_binds_tighter_than_or() {
        let variables = json!({"input": {"a": true, "b": false, "c": false}});
        assert!(condition("input.a || input.b && input.c", &variables).unwrap());
    }
}
