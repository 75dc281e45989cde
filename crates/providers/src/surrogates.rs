//! Halves of UTF-16 surrogate pairs, which JSON can escape but no string can hold.
//!
//! Gateways that cut texts by UTF-16 units send the halves of a character in two chunks. While an answer is put
//! together, a private character stands in for each half. Then neighbours are joined, and the others become U+FFFD.

use std::borrow::Cow;

use serde_json::Value;

const HIGH: u16 = 0xD800;
const LOW: u16 = 0xDC00;
const LAST: u16 = 0xDFFF;
/// The stand-in of the first half. The others follow it, up to the end of Unicode.
const STAND_INS: u32 = 0x10_F800;
/// Length of an escape such as `\ud83c`.
const ESCAPE_LEN: usize = 6;

/// The half whose escape a text begins with.
fn escaped_half(text: &str) -> Option<u16> {
    let digits = text.strip_prefix("\\u")?.get(..4)?;
    u16::from_str_radix(digits, 16).ok().filter(|unit| (HIGH..=LAST).contains(unit))
}

/// The half that a character stands in for.
fn half(stand_in: char) -> Option<u16> {
    let offset = u32::from(stand_in).checked_sub(STAND_INS)?;
    Some(HIGH + u16::try_from(offset).ok()?)
}

/// JSON with stand-ins for the escapes of halves that are no pair; `None` if it has none.
pub(crate) fn with_stand_ins(json: &str) -> Option<String> {
    let (mut changed, mut copied, mut next) = (String::new(), 0, 0);
    for (at, _) in json.match_indices('\\') {
        if at < next {
            continue;
        }
        next = at + 2;
        let Some(unit) = escaped_half(&json[at..]) else { continue };
        next = at + ESCAPE_LEN;
        if unit < LOW && escaped_half(&json[next..]).is_some_and(|second| second >= LOW) {
            next += ESCAPE_LEN;
            continue;
        }
        changed.push_str(&json[copied..at]);
        changed.extend(char::from_u32(STAND_INS + u32::from(unit - HIGH)));
        copied = next;
    }
    (copied > 0).then(|| changed + &json[copied..])
}

/// A text without stand-ins.
pub(crate) fn mended(text: &str) -> String {
    let mut units = Vec::with_capacity(text.len());
    for char in text.chars() {
        match half(char) {
            Some(unit) => units.push(unit),
            None => units.extend_from_slice(char.encode_utf16(&mut [0; 2])),
        }
    }
    String::from_utf16_lossy(&units)
}

/// Removes the stand-ins from all strings of a value.
pub(crate) fn mend(value: &mut Value) {
    match value {
        Value::String(text) => *text = mended(text),
        Value::Array(items) => items.iter_mut().for_each(mend),
        Value::Object(fields) => fields.values_mut().for_each(mend),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// JSON with U+FFFD for the escapes of halves that are no pair.
#[must_use]
pub fn mended_json(json: &str) -> Cow<'_, str> {
    with_stand_ins(json).map_or(Cow::Borrowed(json), |json| Cow::Owned(mended(&json)))
}

/// A text without the first half of a character at its end, whose second half may still come.
pub(crate) fn without_open_half(text: &str) -> &str {
    text.strip_suffix(|last: char| half(last).is_some_and(|unit| unit < LOW)).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_halves_without_a_partner_are_replaced() {
        for (json, expected) in [
            (r#""\ud83c\udf89""#, "🎉"),
            (r#""a\uD83C""#, "a\u{FFFD}"),
            (r#""\udf89\ud83c\ud83c\udf89\n""#, "\u{FFFD}\u{FFFD}🎉\n"),
            (r#""\\ud83c \\\ud83cé""#, "\\ud83c \\\u{FFFD}é"),
        ] {
            assert_eq!(serde_json::from_str::<String>(&mended_json(json)).unwrap(), expected, "{json}");
        }
        for broken in ["\\", "\\é", "\\ud8", "\\ud8é3"] {
            assert_eq!(with_stand_ins(broken), None);
        }
    }
}
