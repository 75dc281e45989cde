//! Helps to read all pages of a list.

use serde_json::Value;

/// Number of entries to ask for when all pages of a list are read. A node may send fewer.
pub(super) const PAGE_SIZE: usize = 500;

/// The entries of a list in a response as they came, for JSON output. They may have fields of a later release.
pub(super) fn raw_entries(mut response: Value, list: &str) -> Vec<Value> {
    response.get_mut(list).and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
}
