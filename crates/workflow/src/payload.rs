//! Values that clients and workers send. A large one stays text, because parsed JSON takes up to a hundred times as
//! much memory.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use machine::limits::VALUE_BYTES_MAX;
use serde::de::{Error as _, IgnoredAny};
use serde_json::Value;

use crate::json::{self, DEPTH_MAX, Error};

/// Up to this size, a text is rewritten as `serde_json` writes it. Release 0.3 did so with everything that it accepted,
/// and the fingerprints of requests depend on it. A longer text only loses its whitespace, which needs no copy.
const REWRITTEN_BYTES_MAX: usize = 4 << 20;

/// Levels of large objects in which small fields are looked for. Each level reads the text once more.
const SELECTED_DEPTH_MAX: usize = 4;

/// A valid JSON value.
#[derive(Debug, Clone, PartialEq)]
pub enum Payload {
    /// A value that is small enough to be parsed.
    Parsed(Value),
    /// The text of a large value, without whitespace.
    Text(Bytes),
}

impl Default for Payload {
    fn default() -> Self {
        Self::Parsed(Value::Null)
    }
}

impl From<Value> for Payload {
    fn from(value: Value) -> Self {
        Self::Parsed(value)
    }
}

impl Payload {
    /// Checks a text, and parses it only if it is small.
    ///
    /// # Errors
    ///
    /// Those of [`normalize`].
    pub fn read(text: Bytes) -> Result<Self, Error> {
        let text = normalize(text)?;
        if text.len() > VALUE_BYTES_MAX { Ok(Self::Text(text)) } else { json::parse(&text).map(Self::Parsed) }
    }

    /// The text that is stored.
    #[must_use]
    pub fn into_text(self) -> Bytes {
        match self {
            // A value always serializes. `to_string` is slower, as it writes through a formatter.
            Self::Parsed(value) => serde_json::to_vec(&value).unwrap_or_default().into(),
            Self::Text(text) => text,
        }
    }

    /// The size of a large value; 0 for a parsed one.
    #[must_use]
    pub fn unparsed_len(&self) -> usize {
        match self {
            Self::Parsed(_) => 0,
            Self::Text(text) => text.len(),
        }
    }

    /// The value as far as short keys can be made of it. Of a large one, these are the small fields that `is_wanted`
    /// selects by name, also within large objects.
    #[must_use]
    pub fn small_fields(&self, is_wanted: &dyn Fn(&str) -> bool) -> Value {
        match self {
            Self::Parsed(value) => value.clone(),
            Self::Text(text) => small_fields(text, is_wanted, SELECTED_DEPTH_MAX),
        }
    }

    /// The length of a field, if that is a list.
    #[must_use]
    pub fn list_len(&self, name: &str) -> Option<usize> {
        match self {
            Self::Parsed(value) => value.get(name)?.as_array().map(Vec::len),
            Self::Text(text) => {
                let list = &text[field(text, name)?];
                list.starts_with(b"[").then(|| elements(list).count())
            }
        }
    }
}

fn small_fields(text: &[u8], is_wanted: &dyn Fn(&str) -> bool, depth: usize) -> Value {
    let select = |(key, value): (Range<usize>, Range<usize>)| {
        let name = serde_json::from_slice::<String>(&text[key]).ok().filter(|name| is_wanted(name))?;
        let value = match &text[value] {
            small if small.len() <= VALUE_BYTES_MAX => json::parse(small).ok()?,
            large if depth > 1 && large.starts_with(b"{") => small_fields(large, is_wanted, depth - 1),
            _ => return None,
        };
        Some((name, value))
    };
    Value::Object(fields(text).filter_map(select).collect())
}

/// Checks JSON like [`json::parse`], and returns it as values are stored.
///
/// # Errors
///
/// The text is not JSON, is nested too deeply, or has an integer that does not fit in 64 bits.
pub fn normalize(text: Bytes) -> Result<Bytes, Error> {
    if text.len() <= REWRITTEN_BYTES_MAX {
        return json::compact(&text).map(Bytes::from);
    }
    Ok(if check(&text)? { without_whitespace(text) } else { text })
}

/// Checks that a text could be parsed, without allocating for its strings. Returns whether it has whitespace.
fn check(text: &[u8]) -> Result<bool, Error> {
    let invalid =
        |what: &str, at: usize| Error::from(serde_json::Error::custom(format!("{what} at byte {at}")));
    std::str::from_utf8(text).map_err(|error| invalid("invalid UTF-8", error.valid_up_to()))?;
    // Skipping a value checks its syntax, but neither its depth, nor the range of numbers, nor surrogates.
    let (mut at, mut depth, mut has_whitespace) = (0, 0_usize, false);
    while let Some(&byte) = text.get(at) {
        let end = token_end(text, at);
        match byte {
            b'[' | b'{' if depth == DEPTH_MAX => {
                return Err(invalid(&format!("more than {DEPTH_MAX} levels of nesting"), at));
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            b'"' if has_lone_surrogate(&text[at..end]) => {
                return Err(invalid("lone surrogate in the string", at));
            }
            // A short number without an exponent is always in range.
            b'-' | b'0'..=b'9' if end - at > 18 || text[at..end].iter().any(u8::is_ascii_alphabetic) => {
                match json::parse::<f64>(&text[at..end]) {
                    Ok(_) => {}
                    Err(Error::LongNumber { digits, .. }) => {
                        let line = text[..at].split(|byte| *byte == b'\n').count();
                        let column = text[..at].iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
                        return Err(Error::LongNumber { digits, line, column });
                    }
                    Err(Error::Unreadable(_)) => return Err(invalid("invalid number", at)),
                }
            }
            _ => has_whitespace |= byte.is_ascii_whitespace(),
        }
        at = end;
    }
    serde_json::from_slice::<IgnoredAny>(text)?;
    Ok(has_whitespace)
}

fn has_lone_surrogate(string: &[u8]) -> bool {
    if !string.contains(&b'\\') {
        return false;
    }
    let unit = |at: usize| {
        let digits = string.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut at = 0;
    while let Some(found) = string.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\\')) {
        at += found;
        at += match unit(at) {
            Some(0xd800..=0xdbff) if matches!(unit(at + 6), Some(0xdc00..=0xdfff)) => 12,
            Some(0xd800..=0xdfff) => return true,
            _ => 2,
        };
    }
    false
}

/// Works in place, unless the text is shared.
fn without_whitespace(text: Bytes) -> Bytes {
    let (mut text, mut at, mut len) = (BytesMut::from(text), 0, 0);
    while at < text.len() {
        let end = token_end(&text, at);
        if !text[at].is_ascii_whitespace() {
            text.copy_within(at..end, len);
            len += end - at;
        }
        at = end;
    }
    text.truncate(len);
    text.freeze()
}

/// The end of the string, number, word or single character that begins at `at`.
fn token_end(text: &[u8], at: usize) -> usize {
    const BLOCK_BYTES: usize = 128;
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    if text[at] != b'"' {
        return at + text[at..].iter().take_while(|byte| is_word(byte)).count().max(1);
    }
    let mut end = at + 1;
    while end < text.len() {
        let block_end = text.len().min(end + BLOCK_BYTES);
        // Large values are mostly text, and a search is much faster than a look at each byte.
        if end > at + BLOCK_BYTES && b"\"\\".iter().all(|special| !text[end..block_end].contains(special)) {
            end = block_end;
        }
        while end < block_end {
            match text[end] {
                b'"' => return end + 1,
                b'\\' => end += 2,
                _ => end += 1,
            }
        }
    }
    text.len()
}

/// The levels of lists and objects in a text.
#[must_use]
pub fn depth(text: &[u8]) -> usize {
    let (mut at, mut depth, mut deepest) = (0, 0_usize, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        (at, deepest) = (token_end(text, at), deepest.max(depth));
    }
    deepest
}

/// Where the values directly within a list or object are, keys included. Malformed text has arbitrary ones.
fn children(text: &[u8], bracket: u8) -> impl Iterator<Item = Range<usize>> {
    let first = text.len() - text.trim_ascii_start().len();
    let mut at = if text.get(first) == Some(&bracket) { first + 1 } else { text.len() };
    std::iter::from_fn(move || {
        at += text[at..].iter().take_while(|byte| byte.is_ascii_whitespace() || b",:".contains(byte)).count();
        let (start, mut depth) = (at, 0_usize);
        loop {
            match *text.get(at)? {
                b'[' | b'{' => depth += 1,
                b']' | b'}' => depth = depth.checked_sub(1)?,
                _ => {}
            }
            at = token_end(text, at);
            if depth == 0 {
                return Some(start..at);
            }
        }
    })
}

/// Where the elements of a list are. Any other text has none.
pub fn elements(text: &[u8]) -> impl Iterator<Item = Range<usize>> {
    children(text, b'[')
}

/// Where the keys of an object are, with their quotes, and their values. Any other text has none.
pub fn fields(text: &[u8]) -> impl Iterator<Item = (Range<usize>, Range<usize>)> {
    let mut children = children(text, b'{');
    std::iter::from_fn(move || Some((children.next()?, children.next()?)))
}

/// Where the value of an object's field is. As for a parser, the last one of a name counts.
#[must_use]
pub fn field(text: &[u8], name: &str) -> Option<Range<usize>> {
    // An escape takes up to six bytes for one.
    let is_named = |key: &[u8]| {
        key.len() <= 6 * name.len() + 2 && serde_json::from_slice::<String>(key).is_ok_and(|key| key == name)
    };
    fields(text).filter(|(key, _)| is_named(&text[key.clone()])).last().map(|(_, value)| value)
}

/// A small value of the same type as a valid text, for checks and their messages.
pub(crate) fn outline(text: &[u8]) -> Value {
    const PARSED_BYTES_MAX: usize = 1 << 10;
    match text.first().filter(|_| text.len() > PARSED_BYTES_MAX) {
        Some(b'"') => "…".into(),
        Some(b'[') => serde_json::json!(["…"]),
        Some(b'{') => serde_json::json!({"…": "…"}),
        _ => serde_json::from_slice(text).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_fields_are_found_beside_large_ones() {
        let large = "x".repeat(VALUE_BYTES_MAX + 1);
        let given = serde_json::json!({"user": {"id": 7, "photo": large}, "text": large, "other": 1});
        let payload = Payload::read(given.to_string().into()).unwrap();
        assert_eq!(payload.small_fields(&|name| name != "other"), serde_json::json!({"user": {"id": 7}}));
    }

    #[test]
    fn the_check_of_large_texts_agrees_with_the_parser() {
        let long = format!(r#"[ "{0} \" {0}\\", "{0}" ]"#, "x y".repeat(200));
        for text in [
            r#" { "a b" : [ 1.50, -0, 1e2, true, "\ud83d\ude00 \\ud800" ] } "#,
            r#""\ud800""#,
            r#""\udc00\ud800""#,
            "[1e999]",
            "[\n 18446744073709551616]",
            "[18446744073709551615]",
            "[1 2]",
            "{\"a\":",
            "\"\\",
            "]",
            long.as_str(),
        ] {
            let parsed = json::parse::<Value>(text.as_bytes());
            assert_eq!(check(text.as_bytes()).is_ok(), parsed.is_ok(), "{text}");
            if let Ok(parsed) = parsed {
                let stripped = without_whitespace(Bytes::copy_from_slice(text.as_bytes()));
                assert_eq!(json::parse::<Value>(&stripped).unwrap(), parsed);
                assert!(!check(&stripped).unwrap(), "{text}");
            }
        }
    }

    #[test]
    fn values_of_every_size_have_the_same_limit_of_depth() {
        for len in [0, VALUE_BYTES_MAX, REWRITTEN_BYTES_MAX] {
            let nested =
                |levels| format!(r#"{}"]{}"{}"#, "[".repeat(levels), "x".repeat(len), "]".repeat(levels));
            assert_eq!(depth(nested(DEPTH_MAX).as_bytes()), DEPTH_MAX);
            Payload::read(nested(DEPTH_MAX).into()).unwrap();
            let refused = Payload::read(nested(DEPTH_MAX + 1).into()).unwrap_err().to_string();
            assert!(refused.starts_with("more than 127 levels of nesting at "), "{refused}");
        }
    }

    #[test]
    fn fields_and_elements_are_found_without_parsing() {
        let text =
            br#" {"a": {"files": 1}, "files": 0, "f\u0069les" : [ "]", {"b": [2]}, -3e1 ], "c": null}"#;
        let list = &text[field(text, "files").unwrap()];
        let found: Vec<&[u8]> = elements(list).map(|element| &list[element]).collect();
        assert_eq!(found, [&br#""]""#[..], &br#"{"b": [2]}"#[..], &b"-3e1"[..]]);
        assert_eq!((field(text, "b"), field(list, "b"), field(b"{\"b\": [", "b")), (None, None, None));
    }

    #[test]
    fn a_small_value_in_a_long_text_is_parsed() {
        let padded = format!("[1.50{}]", " ".repeat(VALUE_BYTES_MAX));
        assert_eq!(Payload::read(padded.into()).unwrap(), Payload::Parsed(serde_json::json!([1.5])));
    }
}
