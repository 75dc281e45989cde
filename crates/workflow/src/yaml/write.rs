//! Writes YAML as a person would: texts as blocks, short values on one line, and quotes only where they are needed.

use serde_json::Value;

/// Maximum length of a list or mapping that is written on one line, in bytes.
const INLINE_BYTES_MAX: usize = 72;
const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// The text of a mapping.
///
/// ```
/// let value = serde_json::json!({"name": "no", "steps": [{"id": "a", "template": "one\ntwo"}]});
/// let expected = "name: \"no\"\nsteps:\n  - id: a\n    template: |-\n      one\n      two\n";
/// assert_eq!(workflow::yaml::write(&value), expected);
/// ```
#[must_use]
pub fn write(value: &Value) -> String {
    let mut text = String::new();
    block(value, "", &mut text);
    text
}

fn block(value: &Value, indent: &str, text: &mut String) {
    let deeper = format!("{indent}  ");
    for item in value.as_array().into_iter().flatten() {
        let mut lines = String::new();
        match inline(item) {
            Some(item) => lines = format!("{deeper}{item}\n"),
            None if item.is_string() => lines = format!("{deeper}{}\n", flow(item)),
            None => block(item, &deeper, &mut lines),
        }
        text.push_str(&format!("{indent}- {}", &lines[deeper.len()..]));
    }
    for (key, value) in value.as_object().into_iter().flatten() {
        text.push_str(&format!("{indent}{}:", scalar(key, true)));
        match (value, inline(value)) {
            (Value::String(lines), _) if is_block(lines) => {
                text.push_str(if lines.ends_with('\n') { " |\n" } else { " |-\n" });
                for line in lines.lines() {
                    text.push_str(&format!("{}{line}\n", if line.is_empty() { "" } else { deeper.as_str() }));
                }
            }
            (Value::String(line), _) => text.push_str(&format!(" {}\n", scalar(line, false))),
            (_, Some(line)) => text.push_str(&format!(" {line}\n")),
            (_, None) => {
                text.push('\n');
                block(value, &deeper, text);
            }
        }
    }
}

/// The value on one line, if it is short.
fn inline(value: &Value) -> Option<String> {
    Some(flow(value)).filter(|line| line.len() <= INLINE_BYTES_MAX && !line.contains('\\'))
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => scalar(text, true),
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, value)| format!("{}: {}", scalar(key, true), flow(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn scalar(text: &str, is_in_flow: bool) -> String {
    let is_duration =
        text.starts_with(|first: char| first.is_ascii_digit()) && crate::duration(text).is_some();
    let is_plain = (text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        || is_duration)
        && text.chars().all(is_printable)
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !text.contains(" #")
        && !(is_in_flow && text.contains([',', '[', ']', '{', '}', ':', '?']))
        && !KEYWORDS.iter().any(|keyword| text.eq_ignore_ascii_case(keyword));
    if is_plain {
        return text.to_owned();
    }
    let quoted = Value::from(text).to_string();
    // JSON leaves some characters as they are that YAML does not allow, or takes for line breaks.
    let escape = |char: char| {
        if is_printable(char) { char.to_string() } else { format!("\\u{:04x}", u32::from(char)) }
    };
    quoted.chars().map(escape).collect()
}

fn is_printable(char: char) -> bool {
    char == ' '
        || !(char.is_control()
            || char.is_whitespace()
            || matches!(char, '\u{feff}' | '\u{fffe}' | '\u{ffff}'))
}

/// Whether a text needs a literal block, and that gives it back exactly.
fn is_block(text: &str) -> bool {
    let needs_escapes = text.contains(['\\', '"']) && text.len() > INLINE_BYTES_MAX / 2;
    (text.contains('\n') || needs_escapes)
        && !text.ends_with("\n\n")
        && !text.starts_with(char::is_whitespace)
        && text.lines().last().is_some_and(|line| !line.trim().is_empty())
        && text.chars().all(|char| char == '\n' || is_printable(char))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn what_is_written_is_read_back(
            text in "(\\PC|[\n\t\r :#'\"\\\\{,a1.\u{85}-]){0,50}",
            key in "[abd-z1:# ]{0,6}",
        ) {
            let value = json!({"a": text, "b": [text, [text], {key: text, "c": [1.5, null, true]}], "d": {}});
            let written = write(&value);
            prop_assert_eq!(crate::yaml::parse("f", &written).unwrap().json(), value, "{}", written);
        }
    }
}
