//! Evaluates expressions and templates that need no library: paths, literals, and templates of text and
//! paths.
//!
//! Most are like that. Evaluating them costs no more than copying the values.

use serde_json::Value;

use crate::template::rendered_bytes_max;

/// The names in an expression that is only a path, such as `steps.plan.output.files`. `None` for any other
/// expression.
///
/// ```
/// assert_eq!(workflow::plain::path("input.files"), Some(vec!["input", "files"]));
/// assert_eq!(workflow::plain::path("input.files[0]"), None);
/// ```
#[must_use]
pub fn path(text: &str) -> Option<Vec<&str>> {
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && name.chars().all(|char| char.is_ascii_alphanumeric() || char == '_')
            && !matches!(name, "true" | "false" | "null" | "in")
    };
    let names: Vec<&str> = text.trim().split('.').collect();
    names.iter().all(|name| is_name(name)).then_some(names)
}

/// The value at a path. `None` also if the path does not exist; the library then explains the error.
fn at_path<'a>(text: &str, variables: &'a Value) -> Option<&'a Value> {
    path(text)?.into_iter().try_fold(variables, |found, name| found.as_object()?.get(name))
}

/// Whether an expression is a path or a literal.
///
/// ```
/// assert!(workflow::plain::is_plain("'done'") && !workflow::plain::is_plain("1 + 2"));
/// ```
#[must_use]
pub fn is_plain(text: &str) -> bool {
    literal(text).is_some() || path(text).is_some()
}

/// The value of a plain expression. `None` for any other, and for a path that does not exist.
///
/// ```
/// # use serde_json::json;
/// assert_eq!(workflow::plain::value("input.id", &json!({"input": {"id": 7}})), Some(json!(7)));
/// ```
#[must_use]
pub fn value(text: &str, variables: &Value) -> Option<Value> {
    literal(text).or_else(|| at_path(text, variables).cloned())
}

/// Parses an integer, a string without escapes, `true`, `false` or `null`.
fn literal(text: &str) -> Option<Value> {
    let text = text.trim();
    match text {
        "true" => return Some(Value::Bool(true)),
        "false" => return Some(Value::Bool(false)),
        "null" => return Some(Value::Null),
        _ => {}
    }
    if let Some(quote @ ('"' | '\'')) = text.chars().next() {
        let inside = text.strip_prefix(quote)?.strip_suffix(quote)?;
        let is_simple = !inside.contains([quote, '\\', '\n', '\r']);
        return is_simple.then(|| Value::from(inside));
    }
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_integer = !digits.is_empty()
        && digits.bytes().all(|digit| digit.is_ascii_digit())
        && (digits == "0" || !digits.starts_with('0'));
    is_integer.then(|| text.parse::<i64>().ok().map(Value::from)).flatten()
}

/// Renders a template of text and `{{ path }}` only, if every path leads to a string or an integer.
///
/// Returns `None` for any other template. These values are spelt alike [for all purposes](crate::evaluate::Purpose).
///
/// ```
/// # use serde_json::json;
/// let variables = json!({"input": {"id": 7}});
/// assert_eq!(workflow::plain::render("Order {{ input.id }}", &variables).as_deref(), Some("Order 7"));
/// assert_eq!(workflow::plain::render("{{ input | tojson }}", &variables), None);
/// ```
#[must_use]
pub fn render(template: &str, variables: &Value) -> Option<String> {
    render_with(template, |text, rendered| {
        match at_path(text, variables)? {
            Value::String(text) => rendered.push_str(text),
            Value::Number(number) if number.is_i64() => rendered.push_str(&number.to_string()),
            _ => return None,
        }
        Some(())
    })
}

/// Renders like [`render`], without parsed variables. `append` gets what stands between two pairs of braces, and adds
/// its value to the text so far, or returns `None`.
pub fn render_with(
    template: &str,
    mut append: impl FnMut(&str, &mut String) -> Option<()>,
) -> Option<String> {
    let mut longest = 0;
    // Like the template library, ignore one trailing newline.
    let mut rest =
        template.strip_suffix('\n').map_or(template, |text| text.strip_suffix('\r').unwrap_or(text));
    let mut rendered = String::with_capacity(rest.len());
    while let Some(at) = rest.find('{') {
        rendered.push_str(&rest[..at]);
        rest = &rest[at..];
        if rest.starts_with("{%") || rest.starts_with("{#") {
            return None;
        }
        let Some(inside) = rest.strip_prefix("{{") else {
            rendered.push('{');
            rest = &rest[1..];
            continue;
        };
        let end = inside.find("}}")?;
        let before = rendered.len();
        append(&inside[..end], &mut rendered)?;
        longest = longest.max(rendered.len() - before);
        if rendered.len() > rendered_bytes_max(longest) {
            return None;
        }
        rest = &inside[end + 2..];
    }
    rendered.push_str(rest);
    (rendered.len() <= rendered_bytes_max(longest)).then_some(rendered)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::evaluate;

    #[test]
    fn plain_results_equal_those_of_the_libraries() {
        let variables =
            json!({"input": {"text": "a {{ b }} \n", "n": -3, "flag": true, "list": [1]}, "steps": {}});
        for text in ["input", " input.text ", "input.list", "0", "-12", "'a b'", "\"it's\"", "true", "null"] {
            let plain = value(text, &variables).unwrap_or_else(|| panic!("{text} is plain"));
            assert_eq!(plain, evaluate::value_with_cel(text, &variables).unwrap(), "{text}");
        }
        for text in
            ["input.none", "input.n + 1", "'a' + 'b'", "1.5", "007", "[1]", "'\\n'", "99999999999999999999"]
        {
            assert_eq!(value(text, &variables), None, "{text}");
        }
        for template in [
            "",
            "text",
            "{{ input.text }}",
            "{{input.n}} and {{ input.text }}\n",
            "a { b } {c\r\n",
            "two\n\n",
            "}} {{ input.n }}}",
        ] {
            let plain = render(template, &variables).unwrap_or_else(|| panic!("{template:?} is plain"));
            assert_eq!(plain, evaluate::render_with_minijinja(template, &variables).unwrap(), "{template:?}");
        }
        for template in [
            "{% if input.flag %}x{% endif %}",
            "{# note #}",
            "{{ input.list }}",
            "{{- input.n }}",
            "{{ input.n + 1 }}",
            "{{ input.none }}",
            "{{ input.n",
        ] {
            assert_eq!(render(template, &variables), None, "{template:?}");
        }
    }
}
