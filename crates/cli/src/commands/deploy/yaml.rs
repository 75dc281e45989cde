//! Writes YAML for people to read. Strings are quoted as in JSON, so that none turns into a number or a boolean.

use serde_json::Value;

/// The text of a mapping.
pub(super) fn document(value: &Value) -> String {
    let mut text = String::new();
    mapping(value, "", &mut text);
    text
}

fn mapping(value: &Value, indent: &str, text: &mut String) {
    let deeper = format!("{indent}  ");
    for (key, value) in value.as_object().into_iter().flatten() {
        text.push_str(&format!("{indent}{}:", quoted_key(key)));
        match value {
            Value::Object(entries) if !entries.is_empty() => {
                text.push('\n');
                mapping(value, &deeper, text);
            }
            Value::String(lines) if is_block(lines) => {
                text.push_str(" |\n");
                for line in lines.lines() {
                    text.push_str(&format!("{}{line}\n", if line.is_empty() { "" } else { deeper.as_str() }));
                }
            }
            Value::Array(items) => {
                let items: Vec<String> = items.iter().map(Value::to_string).collect();
                text.push_str(&format!(" [{}]\n", items.join(", ")));
            }
            value => text.push_str(&format!(" {value}\n")),
        }
    }
}

fn quoted_key(key: &str) -> String {
    let is_word = key.starts_with(|first: char| first.is_ascii_alphabetic())
        && key.chars().all(|char| char.is_ascii_alphanumeric() || "_-.".contains(char));
    let is_keyword = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"]
        .iter()
        .any(|keyword| key.eq_ignore_ascii_case(keyword));
    if is_word && !is_keyword { key.to_owned() } else { Value::from(key).to_string() }
}

/// Whether a literal block gives back exactly this text.
fn is_block(text: &str) -> bool {
    text.ends_with('\n')
        && !text.ends_with("\n\n")
        && !text.starts_with(char::is_whitespace)
        && text
            .chars()
            .all(|char| char == '\n' || char == ' ' || !(char.is_control() || char.is_whitespace()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_stays_text() {
        let value = json!({"no": {"list": ["1", 2], "empty": {}}, "block": "a\n\n  b\n", "tab": "\ta\n"});
        let expected = "\"no\":\n  list: [\"1\", 2]\n  empty: {}\nblock: |\n  a\n\n    b\ntab: \"\\ta\\n\"\n";
        assert_eq!(document(&value), expected);
    }
}
