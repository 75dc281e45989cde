//! Parses what a node sends. A response is deeper than the values in it, and so than `serde_json` allows by default.

use anyhow::ensure;
use serde::Deserialize as _;
use serde_json::Value;
use workflow::{json::DEPTH_MAX, payload};

/// Leaves room for the response around a value, and still protects the stack.
const RESPONSE_DEPTH_MAX: usize = 2 * DEPTH_MAX;

pub(crate) fn parse_response(text: &[u8]) -> anyhow::Result<Value> {
    if let Ok(value) = serde_json::from_slice(text) {
        return Ok(value);
    }
    ensure!(payload::depth(text) <= RESPONSE_DEPTH_MAX, "more than {RESPONSE_DEPTH_MAX} levels of nesting");
    let mut reader = serde_json::Deserializer::from_slice(text);
    reader.disable_recursion_limit();
    let value = Value::deserialize(&mut reader)?;
    reader.end()?;
    Ok(value)
}
