//! Parses external JSON without silently rounding large integers.

use serde::Deserialize;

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
    let parsed = serde_json::from_slice(text)?;
    let Some(number) = long_number(text) else { return Ok(parsed) };
    let before = &text[..number.start];
    let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
    let column = before.iter().rev().take_while(|byte| **byte != b'\n').count() + 1;
    let digits = String::from_utf8_lossy(&text[number]).chars().take(30).collect::<String>();
    Err(Error::LongNumber { digits, line, column })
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
    let mut compact = Vec::with_capacity(text.len());
    serde_json::to_writer(&mut compact, &parse::<serde_json::Value>(text)?)?;
    Ok(compact)
}

/// Finds the first integer that fits neither `i64` nor `u64`. The text must be valid JSON.
fn long_number(text: &[u8]) -> Option<std::ops::Range<usize>> {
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
    use serde_json::{Value, json};

    use super::*;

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
