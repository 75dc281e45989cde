//! Parses external JSON without silently rounding large integers.

use std::{fmt, ops::Range};

use serde::{
    Deserialize, Serialize,
    de::{self, DeserializeSeed},
};

/// Maximum levels of lists and objects in a text. `serde_json` parses no more.
pub const DEPTH_MAX: usize = 127;

/// Why JSON was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is not JSON, or not of the expected type.
    #[error(transparent)]
    Unreadable(#[from] serde_json::Error),
    /// An integer that does not fit in 64 bits.
    #[error("integer {digits} does not fit in 64 bits (use a string) at line {line} column {column}")]
    LongNumber {
        /// Its first digits.
        digits: String,
        /// The line where it begins.
        line: usize,
        /// The column where it begins.
        column: usize,
    },
}

/// Parses JSON like `serde_json`, but rejects integers that do not fit in 64 bits.
///
/// `serde_json` would replace them with the nearest double.
///
/// ```
/// # use serde_json::Value;
/// assert!(workflow::json::parse::<Value>(b"18446744073709551615").is_ok());
/// assert!(workflow::json::parse::<Value>(b"18446744073709551616").is_err());
/// ```
///
/// # Errors
///
/// An error of `serde_json`, or an integer that does not fit in 64 bits, with its position.
pub fn parse<'t, T: Deserialize<'t>>(text: &'t [u8]) -> Result<T, Error> {
    let parsed = serde_json::from_slice(text).map_err(name_depth)?;
    let Some(number) = long_number(text) else { return Ok(parsed) };
    let before = &text[..number.start];
    let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
    let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
    let digits = String::from_utf8_lossy(&text[number]).chars().take(30).collect::<String>();
    Err(Error::LongNumber { digits, line, column })
}

/// Replaces the library's error for a text that is nested too deeply, which names no limit.
fn name_depth(error: serde_json::Error) -> serde_json::Error {
    match error.to_string().strip_prefix("recursion limit exceeded") {
        Some(position) => de::Error::custom(format!("more than {DEPTH_MAX} levels of nesting{position}")),
        None => error,
    }
}

/// Checks JSON like [`parse`], and returns it as values are stored: as `serde_json` writes it, without whitespace.
///
/// ```
/// assert_eq!(workflow::json::compact(b"[ 1.50, 2 ]").unwrap(), b"[1.5,2]");
/// ```
///
/// # Errors
///
/// Those of [`parse`].
pub fn compact(text: &[u8]) -> Result<Vec<u8>, Error> {
    let mut transcoder =
        Transcoder { out: Vec::with_capacity(text.len()), keys: Vec::new(), has_float: false };
    let mut reader = serde_json::Deserializer::from_slice(text);
    let transcoded = (&mut transcoder).deserialize(&mut reader).and_then(|()| reader.end());
    if transcoded.is_ok() && !(transcoder.has_float && long_number(text).is_some()) {
        return Ok(transcoder.out);
    }
    crate::footprint::check(text).map_err(<serde_json::Error as de::Error>::custom)?;
    // Slow path: reports the error, or keeps the last value of a repeated key.
    Ok(serde_json::to_vec(&parse::<serde_json::Value>(text)?)?)
}

/// Writes JSON while it is parsed, which saves an allocation for every key and value. Fails on a repeated key.
struct Transcoder {
    out: Vec<u8>,
    /// Where the keys of the open objects are in `out`.
    keys: Vec<Range<usize>>,
    /// Whether a number was read as a float. Integers beyond 64 bits are read as floats too.
    has_float: bool,
}

impl Transcoder {
    fn write<E: de::Error>(&mut self, scalar: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(&mut self.out, &scalar).map_err(E::custom)
    }

    /// Ends an array or object, in which every element is followed by a comma.
    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }
}

impl<'t> DeserializeSeed<'t> for &mut Transcoder {
    type Value = ();

    fn deserialize<D: de::Deserializer<'t>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'t> de::Visitor<'t> for &mut Transcoder {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.write(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.write(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<(), E> {
        self.write(value)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<(), E> {
        self.has_float = true;
        self.write(value)
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<(), E> {
        self.write(value)
    }

    fn visit_seq<A: de::SeqAccess<'t>>(self, mut elements: A) -> Result<(), A::Error> {
        self.out.push(b'[');
        while elements.next_element_seed(&mut *self)?.is_some() {
            self.out.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: de::MapAccess<'t>>(self, mut fields: A) -> Result<(), A::Error> {
        let outer_keys = self.keys.len();
        self.out.push(b'{');
        let mut start = self.out.len();
        while fields.next_key_seed(&mut *self)?.is_some() {
            self.keys.push(start..self.out.len());
            self.out.push(b':');
            fields.next_value_seed(&mut *self)?;
            self.out.push(b',');
            start = self.out.len();
        }
        self.close(b'}');
        let (keys, text) = (&mut self.keys[outer_keys..], |key: &Range<usize>| &self.out[key.clone()]);
        keys.sort_unstable_by_key(text);
        if keys.windows(2).any(|pair| text(&pair[0]) == text(&pair[1])) {
            return Err(de::Error::custom("repeated key"));
        }
        self.keys.truncate(outer_keys);
        Ok(())
    }
}

/// Finds the first integer that fits neither `i64` nor `u64`. The text must be valid JSON.
fn long_number(text: &[u8]) -> Option<Range<usize>> {
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        match byte {
            b'"' => {
                at += 1;
                while let Some(inside) = text.get(at).filter(|inside| **inside != b'"') {
                    at += if *inside == b'\\' { 2 } else { 1 };
                }
                at += 1;
            }
            b'-' | b'0'..=b'9' => {
                let is_number = |byte: &u8| byte.is_ascii_digit() || b"+-.eE".contains(byte);
                let end = at + text[at..].iter().take_while(|byte| is_number(byte)).count();
                let number = std::str::from_utf8(&text[at..end]).unwrap_or_default();
                let is_integer = !number.contains(['.', 'e', 'E']);
                if is_integer
                    && number.len() > 18
                    && number.parse::<i64>().is_err()
                    && number.parse::<u64>().is_err()
                {
                    return Some(at..end);
                }
                at = end;
            }
            _ => at += 1,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};
    use serde_json::{Value, json};

    use super::*;

    /// JSON in many notations, with repeated keys. Some of it is invalid.
    fn text() -> impl Strategy<Value = String> {
        const SCALARS: [&str; 12] = [
            "null",
            " true ",
            "-0",
            "-7",
            "1.50",
            "1e2",
            "1e999",
            "18446744073709551615",
            "18446744073709551616",
            r#""\u0041\/\n,""#,
            r#""""#,
            "nul",
        ];
        const KEYS: [&str; 5] = [r#""a""#, r#""\u0061""#, r#""ab""#, r#""b""#, r#""""#];
        select(&SCALARS[..]).prop_map(str::to_owned).prop_recursive(4, 16, 3, |value| {
            let field = (select(&KEYS[..]), value.clone()).prop_map(|(key, value)| format!("{key}: {value}"));
            prop_oneof![
                vec(value, 0..4).prop_map(|elements| format!("[ {}]", elements.join(", "))),
                vec(field, 0..4).prop_map(|fields| format!("{{{} }}", fields.join(",\n"))),
            ]
        })
    }

    proptest! {
        #[test]
        fn compact_equals_parsing_and_writing(text in text(), rest in select(&["", "", " ", "1"][..])) {
            let text = (text + rest).into_bytes();
            let expected = parse::<Value>(&text).map(|value| value.to_string().into_bytes());
            let message = |error: Error| error.to_string();
            prop_assert_eq!(compact(&text).map_err(message), expected.map_err(message));
        }
    }

    #[test]
    fn integers_are_exact_or_rejected() {
        let read = |text: &str| parse::<Value>(text.as_bytes()).map_err(|error| error.to_string());
        let exact = r#"{"a\"1": [18446744073709551615, -9223372036854775808, 1e30, "12345678901234567890123", 0.12345678901234567890123]}"#;
        assert_eq!(read(exact).unwrap()["a\"1"][0], json!(u64::MAX));
        for number in ["18446744073709551616", "-9223372036854775809", "12345678901234567890123"] {
            let error = read(&format!("{{\n \"\\\\\": {number}}}")).unwrap_err();
            assert!(error.contains(number) && error.ends_with("at line 2 column 8"), "{error}");
        }
        assert!(read("{").is_err());
    }
}
