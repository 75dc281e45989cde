//! Renders names, keys and the parts of requests, in which a null must not turn into a text such as `None`.
//!
//! The library makes texts of values in three places: the output, the operator `~`, and filters. Each is guarded.

use std::sync::LazyLock;

use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, State, Value,
    machinery::{self, CodeGenerator, Instruction},
    syntax::SyntaxConfig,
    value::{Rest, ValueKind, ValueOrKwargs},
};

use super::ENVIRONMENT;

/// The filter that stands for the operator `~`. No template can name it.
const CONCATENATE: &str = "~";
/// Filters that make a text of their operand.
const OF_TEXT: [&str; 15] = [
    "capitalize",
    "e",
    "escape",
    "indent",
    "lines",
    "lower",
    "pprint",
    "regex_findall",
    "safe",
    "split",
    "string",
    "title",
    "trim",
    "truncate",
    "upper",
];
/// Filters that make texts of their arguments as well.
const OF_TEXTS: [&str; 3] = ["format", "join", "replace"];
/// Filters that take a null for 0, `null` or an empty list. A null within their operand stays one.
const OF_VALUE: [&str; 18] = [
    "batch",
    "chain",
    "float",
    "groupby",
    "int",
    "items",
    "list",
    "reject",
    "rejectattr",
    "reverse",
    "select",
    "selectattr",
    "slice",
    "sort",
    "sum",
    "tojson",
    "unique",
    "zip",
];

static NAMES: LazyLock<Environment<'static>> = LazyLock::new(|| environment(Booleans::Capitalized));
static REQUESTS: LazyLock<Environment<'static>> = LazyLock::new(|| environment(Booleans::Json));

/// How booleans are spelt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Booleans {
    /// `True`, as in the names and keys that are stored.
    Capitalized,
    /// `true`.
    Json,
}

/// Why a value has no place in such a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfit {
    #[error("a value is null: supply one, or write `| default(…)`")]
    Null,
    #[error("a value is a list or an object: pick a part of it, or write `| join(',')` or `| tojson`")]
    Collection,
}

impl From<Unfit> for Error {
    fn from(unfit: Unfit) -> Self {
        Self::from(ErrorKind::InvalidOperation).with_source(unfit)
    }
}

fn environment(booleans: Booleans) -> Environment<'static> {
    let mut environment = super::environment();
    environment.set_formatter(move |out, state, value| {
        minijinja::escape_formatter(out, state, &part(value, booleans)?)
    });
    environment.add_filter(CONCATENATE, move |left: &Value, right: &Value| -> Result<String, Error> {
        Ok(format!("{}{}", part(left, booleans)?, part(right, booleans)?))
    });
    for (names, texts) in [(&OF_TEXT[..], 1), (&OF_TEXTS[..], usize::MAX), (&OF_VALUE[..], 0)] {
        for &name in names {
            environment.add_filter(name, move |arguments: Rest<ValueOrKwargs>| -> Result<Value, Error> {
                let mut arguments = arguments.into_values();
                arguments.first().map_or(Ok(()), check_present)?;
                for argument in arguments.iter_mut().take(texts) {
                    check_all_present(argument)?;
                    *argument = spelt(argument, booleans);
                }
                ENVIRONMENT.empty_state().apply_filter(name, &arguments)
            });
        }
    }
    // With this environment's state, so that the filter which it applies is guarded too.
    environment.add_filter(
        "map",
        |state: &mut State<'_, '_>, list: Value, arguments: Rest<ValueOrKwargs>| {
            check_present(&list)?;
            minijinja::filters::map(state, list, arguments)
        },
    );
    for name in ["default", "d"] {
        environment.add_filter(name, |state: &State<'_, '_>, value: &Value, arguments: Rest<Value>| {
            minijinja::filters::default(
                state,
                if value.is_none() { &Value::UNDEFINED } else { value },
                arguments,
            )
        });
    }
    environment
}

fn check_present(value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::None => Err(Unfit::Null.into()),
        // Only the library can tell a missing value from an `if` without `else`, which stands for no text.
        ValueKind::Undefined => ENVIRONMENT.empty_state().format(value.clone()).map(drop),
        _ => Ok(()),
    }
}

fn check_all_present(value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => {
            value.try_iter()?.try_for_each(|item| check_all_present(&item))
        }
        ValueKind::Map => value.try_iter()?.try_for_each(|key| check_all_present(&value.get_item(&key)?)),
        _ => check_present(value),
    }
}

/// A value that becomes a part of the text as it is.
fn part(value: &Value, booleans: Booleans) -> Result<Value, Error> {
    if matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map) {
        return Err(Unfit::Collection.into());
    }
    check_present(value).map(|()| spelt(value, booleans))
}

fn spelt(value: &Value, booleans: Booleans) -> Value {
    match (value.kind(), booleans) {
        (ValueKind::Bool, Booleans::Json) => value.is_true().to_string().into(),
        (ValueKind::Seq | ValueKind::Iterable, Booleans::Json) => {
            value.try_iter().into_iter().flatten().map(|item| spelt(&item, booleans)).collect()
        }
        _ => value.clone(),
    }
}

pub(super) fn render(
    template: &str,
    variables: Value,
    booleans: Booleans,
    fuel: u64,
) -> Result<String, Error> {
    let mut generator = CodeGenerator::new("", template);
    generator.compile_stmt(&machinery::parse(template, "", SyntaxConfig::default())?);
    let (mut instructions, blocks) = generator.finish();
    let mut position = 0;
    while let Some(instruction) = instructions.get_mut(position) {
        if matches!(instruction, Instruction::StringConcat) {
            // The last field numbers the filters of a template; its highest value stands for no number.
            *instruction = Instruction::ApplyFilter(CONCATENATE, Some(2), u8::MAX);
        }
        position += 1;
    }
    let mut environment = Environment::clone(if booleans == Booleans::Json { &REQUESTS } else { &NAMES });
    environment.set_fuel(Some(fuel));
    let mut text = String::new();
    let mut output = machinery::make_string_output(&mut text);
    machinery::eval(&environment, &instructions, variables, &blocks, &mut output, AutoEscape::None)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::evaluate::{Error, Template};

    fn render(template: &Template) -> Result<String, Error> {
        template.render(&json!({"input": {"id": null, "name": "Ann", "flag": true, "tags": ["a", false],
            "holes": ["a", null], "rows": [{"id": "a", "note": null}, {"id": "b"}]}}))
    }

    fn both(text: &str) -> [Result<String, Error>; 2] {
        [Template::name("key", text), Template::request("key", text)].map(|template| render(&template))
    }

    #[test]
    fn a_null_or_missing_value_becomes_no_text() {
        for text in [
            "c-{{ X }}",
            "{{ X | lower }}",
            "{{ X | string }}",
            "{{ X | trim | upper }}",
            "{{ X | tojson }}",
            "{{ X | int }}",
            "{{ X | truncate(9) }}",
            "{{ X | join }}",
            "{{ X | sort | join }}",
            "{{ X | map('lower') | join }}",
            "{{ 'a' ~ X }}",
            "{{ (X ~ 'a') | length }}",
            "{{ ['a', X] | join('-') }}",
            "{{ [X] | map('lower') | first }}",
            "{{ {'a': X} | string }}",
            "{{ 'c-%s' | format(X) }}",
            "{{ 'c-x' | replace('x', X) }}",
            "{% set id = X %}{{ id }}",
            "{% filter lower %}{{ X }}{% endfilter %}",
        ] {
            for result in both(&text.replace('X', "input.id")) {
                let error = result.expect_err(text);
                let message = error.to_string();
                assert!(matches!(error, Error::Unfit { .. }), "{message}");
                assert!(message.starts_with("key: ") && message.contains("`input.id` is null"), "{message}");
            }
            for result in both(&text.replace('X', "input.other")) {
                let message = result.expect_err(text).to_string();
                assert!(message.contains("`input.other` does not exist"), "{message}");
            }
        }
        for text in
            ["{{ input.holes | join }}", "{{ input.rows | map(attribute='note') | list | last | lower }}"]
        {
            assert!(both(text).iter().all(Result::is_err), "{text}");
        }
    }

    #[test]
    fn a_template_may_provide_for_a_null() {
        for (text, expected) in [
            ("{{ input.id | default('x') }}{{ input.other | d('y') | upper }}", "xY"),
            ("{{ input.id or 'x' }}{{ 'y' if input.id is none else input.id }}", "xy"),
            ("a{% if input.id %}{{ input.id }}{% endif %}{{ input.id if input.id }}", "a"),
            ("{{ 'a' ~ (input.id if input.id) ~ 7 }}", "a7"),
            ("{{ input.holes | select | join }}{{ input.holes | map('default', 'x') | join }}", "aax"),
            ("{{ input.rows | sort(attribute='id', reverse=true) | map(attribute='id') | join }}", "ba"),
            ("{{ input.rows[0] | tojson | replace(' ', '') }}", r#"{"id":"a","note":null}"#),
            ("{{ '%s-%03d' | format(input.name | lower, 7) }}", "ann-007"),
        ] {
            assert_eq!(both(text).map(Result::unwrap), [expected; 2], "{text}");
        }
    }

    #[test]
    fn booleans_are_those_of_json_in_requests_only() {
        let text = "{{ input.flag }} {{ '' ~ input.flag }} {{ input.flag | string }} {{ input.tags | join('') }} \
                    {{ input.flag | tojson }} {{ input.flag | int }}";
        let expected = ["True True True aFalse true 1", "true true true afalse true 1"];
        assert_eq!(both(text).map(Result::unwrap), expected);
        assert_eq!(render(&Template::text("{{ input.id }} {{ input.flag }}")).unwrap(), "None True");
    }

    #[test]
    fn lists_and_objects_have_to_be_spelt_by_the_template() {
        for text in
            ["{{ input.tags }}", "{{ input.rows[1] }}", "{{ 'a' ~ input.tags }}", "{{ input.id[:3] }}"]
        {
            for result in both(text) {
                assert!(matches!(result, Err(Error::Unfit { .. })), "{text}: {result:?}");
            }
        }
        let stored = render(&Template::text("{{ input.tags }}"));
        assert_eq!(render(&Template::name("key", "{{ input.tags | string }}")), stored);
    }
}
