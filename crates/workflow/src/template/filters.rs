//! The filters that the library does not have.

use fancy_regex::Regex;
use minijinja::{Environment, Error, ErrorKind, Value, value::ValueKind};

pub(super) const NAMES: [&str; 2] = ["truncate", "regex_findall"];

pub(super) fn add_to(environment: &mut Environment<'_>) {
    environment.add_filter("truncate", truncate);
    environment.add_filter("regex_findall", regex_findall);
}

/// A text of at most `length` characters, which include `end` if it was cut.
fn truncate(value: &Value, length: usize, end: Option<&str>) -> Result<String, Error> {
    let (text, end) = (text(value)?, end.unwrap_or("..."));
    if text.chars().nth(length).is_none() {
        return Ok(text);
    }
    let kept = text.chars().take(length.saturating_sub(end.chars().count()));
    Ok(kept.chain(end.chars()).take(length).collect())
}

/// The first group of every match, or else the match. Texts and patterns may be lists: the matches of the first
/// pattern in all texts come first.
fn regex_findall(texts: &Value, patterns: &Value) -> Result<Vec<String>, Error> {
    let invalid = |error: fancy_regex::Error| Error::new(ErrorKind::InvalidOperation, error.to_string());
    let (texts, mut found) = (list(texts)?, Vec::new());
    for pattern in list(patterns)? {
        let regex = Regex::new(&pattern).map_err(invalid)?;
        for captures in texts.iter().flat_map(|text| regex.captures_iter(text.as_str())) {
            let captures = captures.map_err(invalid)?;
            found.extend(captures.get(usize::from(captures.len() > 1)).map(|part| part.as_str().to_owned()));
        }
    }
    Ok(found)
}

fn text(value: &Value) -> Result<String, Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { Ok(value.to_string()) }
}

fn list(value: &Value) -> Result<Vec<String>, Error> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.map(|item| text(&item)).collect(),
        _ => Ok(vec![text(value)?]),
    }
}

#[cfg(test)]
mod tests {
    use crate::evaluate::render;

    #[test]
    fn texts_are_cut_and_searched() {
        let variables = serde_json::json!({"input": ["größer: 7", "b: 1, a: 2"]});
        for (template, expected) in [
            (
                "{{ input[0] | truncate(7) }} {{ input[0] | truncate(9) }} {{ 'abc' | truncate(2) }}",
                "größ... größer: 7 ..",
            ),
            (r"{{ input | regex_findall(['a: (\\d)', '\\d(?=,|$)']) | join(' ') }}", "2 7 1 2"),
        ] {
            assert_eq!(render(template, &variables).unwrap(), expected);
        }
        render("{{ input | regex_findall('(') }}", &variables).unwrap_err();
        render("{{ input.missing | truncate(3) }}", &variables).unwrap_err();
    }
}
