//! Looks into messages of JSON-RPC without parsing them, because they may be large and nobody has checked them.

use workflow::payload::field;

/// The method of a message.
#[must_use]
pub fn method(message: &[u8]) -> Option<String> {
    text(message, &["method"])
}

/// The string at a path.
pub(crate) fn text(message: &[u8], path: &[&str]) -> Option<String> {
    let found = path.iter().try_fold(message, |object, name| object.get(field(object, name)?))?;
    serde_json::from_slice(found).ok()
}
