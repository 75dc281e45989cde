//! The version of Anthropic's API for a request to a cloud (<https://platform.claude.com/docs/en/api/versioning>).

use serde_json::Value;

/// What Anthropic's own clients send.
const LATEST: &str = "2026-10-21";
/// The version before it, and its name at Vertex.
const EARLIER: &str = "2023-06-01";
const EARLIER_AT_VERTEX: &str = "vertex-2023-10-16";
/// Fields that the latest version refuses, even for the models that take them.
const SAMPLING: [&str; 3] = ["temperature", "top_p", "top_k"];
/// The first generation of models for which Bedrock has the latest version.
const BEDROCK_GENERATION_MIN: (u8, u8) = (4, 7);

/// The latest version that takes a body.
pub(super) fn version(body: &Value) -> &'static str {
    if SAMPLING.iter().any(|field| body.get(field).is_some()) { EARLIER } else { LATEST }
}

/// The latest version that takes a body at Bedrock. An id that does not show its generation may be of any.
pub(super) fn bedrock_version(model: &str, body: &Value) -> &'static str {
    let is_new = generation(model).is_some_and(|found| found >= BEDROCK_GENERATION_MIN);
    if is_new { version(body) } else { EARLIER }
}

/// Vertex has the model in the path, and the version in the body.
pub(super) fn adapt_to_vertex(body: &mut Value) {
    let version = if version(body) == LATEST { LATEST } else { EARLIER_AT_VERTEX };
    if let Some(fields) = body.as_object_mut() {
        fields.shift_remove("model");
        fields.entry("anthropic_version").or_insert_with(|| version.into());
    }
}

/// The major and minor number in an id such as `us.anthropic.claude-sonnet-4-5-20250929-v1:0`. A date is neither.
fn generation(model: &str) -> Option<(u8, u8)> {
    let words = model.split_once("claude-")?.1.split('-');
    let mut numbers = words.map(|word| word.parse::<u8>().ok()).skip_while(Option::is_none);
    Some((numbers.next()??, numbers.next().flatten().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn older_models_and_requests_that_sample_get_the_earlier_version() {
        for (model, expected) in [
            ("global.anthropic.claude-sonnet-5", LATEST),
            ("eu.anthropic.claude-opus-4-7-v1:0", LATEST),
            ("us.anthropic.claude-sonnet-4-5-20250929-v1:0", EARLIER),
            ("anthropic.claude-sonnet-4-20250514-v1:0", EARLIER),
            ("anthropic.claude-3-7-sonnet-20250219-v1:0", EARLIER),
            ("arn:aws:bedrock:us-east-1:1:application-inference-profile/a1", EARLIER),
        ] {
            assert_eq!(bedrock_version(model, &json!({})), expected, "{model}");
            assert_eq!(bedrock_version(model, &json!({"top_k": 5})), EARLIER, "{model}");
        }
        let mut body = json!({"model": "m", "temperature": 0});
        adapt_to_vertex(&mut body);
        assert_eq!(body, json!({"temperature": 0, "anthropic_version": EARLIER_AT_VERTEX}));
    }
}
