//! Puts values into a URL so that they stay values.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use reqwest::Url;
use workflow::UrlTemplate;

use crate::error::Error;

/// Maximum length of a URL, in bytes.
const URL_BYTES_MAX: usize = 32 << 10;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// A URL without its query, which may be confidential.
pub(crate) fn without_query(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

/// The URL with these values, and with further fields in its query.
pub(crate) fn expand(
    template: &UrlTemplate,
    values: &[String],
    query: &[(String, String)],
) -> Result<Url, Error> {
    let invalid = |message: String| Error::permanent("invalid_request", message);
    let mut rest = String::new();
    for (index, literal) in template.literals.iter().enumerate() {
        rest.push_str(literal);
        let Some((value, source)) = values.get(index).zip(template.values.get(index)) else { continue };
        // A DELETE of /users/ is not a DELETE of a user.
        if value.is_empty() && !rest.contains('?') {
            return Err(invalid(format!(
                "`{source}` is empty, which a value in the path of a URL must not be"
            )));
        }
        rest.push_str(&encode(value));
    }
    // Decoded, because some servers decode a path before they resolve its dots.
    let path = percent_decode_str(rest.split('?').next().unwrap_or_default()).decode_utf8_lossy();
    if path.split(['/', '\\']).any(|segment| matches!(segment.split(';').next(), Some("." | ".."))) {
        return Err(invalid("the path of the URL has a part that is `.` or `..`".to_owned()));
    }
    for (name, value) in query {
        let separator = if rest.contains('?') { "&" } else { "?" };
        rest.extend([separator, encode(name).as_str(), "=", encode(value).as_str()]);
    }
    if rest.len() > URL_BYTES_MAX {
        return Err(invalid(format!("the URL has {} bytes, the limit is {URL_BYTES_MAX}", rest.len())));
    }
    Url::parse(&format!("{}{rest}", template.origin))
        .map_err(|error| invalid(format!("invalid URL: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_changes_neither_the_host_nor_the_rest_of_the_url() {
        let expanded = |template: &str, value: &str| {
            let (template, query) = (UrlTemplate::parse(template).unwrap(), [("a b".into(), "1&c=2".into())]);
            expand(&template, &[value.to_owned()], &query).map(String::from).map_err(|error| error.code)
        };
        assert_eq!(
            expanded("https://h.example/{{ item }}/x", "//b.example/?q#é %2e").unwrap(),
            "https://h.example/%2F%2Fb.example%2F%3Fq%23%C3%A9%20%252e/x?a%20b=1%26c%3D2"
        );
        assert_eq!(
            expanded("https://h.example?q={{ item }}", "..").unwrap(),
            "https://h.example/?q=..&a%20b=1%26c%3D2"
        );
        for value in ["", ".", "..", "../a", "a/../b", "a\\..", "..;a", "a".repeat(URL_BYTES_MAX).as_str()] {
            assert_eq!(expanded("https://h.example/v1/{{ item }}/x", value), Err("invalid_request"));
        }
        assert_eq!(expanded("https://h.example/v1/%2e{{ item }}", "."), Err("invalid_request"));
    }
}
