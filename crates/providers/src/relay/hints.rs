//! Parameters without which an answer means the same. Clients add many of them by themselves, so none is refused.

use serde::{Serialize as _, Serializer};
use serde_json::{Map, Value, json};

/// The hints that vendors get.
pub(super) const PASSED_ON: [&str; 2] = [VERBOSITY, "prompt_cache_key"];
const VERBOSITY: &str = "verbosity";
/// Most of these change what a vendor charges, which budgets would not know of.
const LEFT_OUT: [&str; 9] = [
    "service_tier",
    "prediction",
    "prompt_cache_retention",
    "prompt_cache_options",
    "cache_control",
    "store",
    // Of a tool.
    "defer_loading",
    "output_schema",
    "allowed_callers",
];

/// Whether a parameter of a chat completion may be left out: it is a hint, or asks for what happens anyway.
#[must_use]
pub fn is_hint(name: &str, value: &Value) -> bool {
    match name {
        _ if value.is_null() => true,
        "n" => value.as_f64() == Some(1.0),
        "logprobs" | "async" => value.as_bool() == Some(false),
        "top_logprobs" => value.as_u64() == Some(0),
        "logit_bias" => value.as_object().is_some_and(Map::is_empty),
        "tools" | "functions" | "stop" => value.as_array().is_some_and(Vec::is_empty),
        "tool_choice" | "function_call" => matches!(value.as_str(), Some("auto" | "none")),
        "modalities" => *value == json!(["text"]),
        "response_format" => *value == json!({"type": "text"}),
        _ => PASSED_ON.contains(&name) || LEFT_OUT.contains(&name),
    }
}

/// Of the hints, only this one belongs into the key of a cached answer. Clients choose a `prompt_cache_key` per run.
pub(super) fn serialize_verbosity<S: Serializer>(
    hints: &Map<String, Value>,
    to: S,
) -> Result<S::Ok, S::Error> {
    hints.get(VERBOSITY).serialize(to)
}

pub(super) fn lack_verbosity(hints: &Map<String, Value>) -> bool {
    !hints.contains_key(VERBOSITY)
}
