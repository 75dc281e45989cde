//! `sessions calls`.

use api::{
    calls::{CallRequest, CallsQuery, LIST, ModelCall},
    display::dollars,
};
use serde_json::Value;

use crate::{
    Remote,
    output::{Format, line, message, text},
};

/// A text that begins with this many characters of base64 or of a data URL is taken for the content of a file.
const ENCODED_CHARS_MIN: usize = 200;
/// How many of them are shown.
const ENCODED_CHARS_SHOWN: usize = 40;

pub(super) async fn run(id: &str, from: u64, full: bool, remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let (mut next, mut is_empty) = (Some(from), true);
    while let Some(from) = next {
        let query = CallsQuery { from, limit: api::calls::CALLS_PAGE_MAX, full };
        let mut page = client.call(&LIST).path(id).query(&query).send().await?;
        for (json, call) in page.take_json_list("calls").iter().zip(&page.body.calls) {
            match remote.output {
                Format::Json => line(json),
                Format::Table | Format::Markdown => show(call, full),
            }
            is_empty = false;
        }
        next = page.body.next;
    }
    if is_empty && remote.output != Format::Json {
        line("no model has been called");
    }
    Ok(())
}

fn show(call: &ModelCall, full: bool) {
    let usage = if call.from_cache { "from the cache".to_owned() } else { spent(call) };
    line(format!(
        "event {}  {}  {}  attempt {}  {usage}",
        call.seq,
        text(&call.at),
        text(&call.step),
        call.attempt
    ));
    match &call.request {
        Some(request) => show_request(request, full),
        None if call.has_transcript => {}
        None => line("  request: not kept"),
    }
    if let Some(sent) = &call.conversation {
        line(format!(
            "  conversation: {}, {} exchanges from number {}",
            text(&sent.name),
            sent.exchanges,
            sent.from
        ));
    }
    field("correction", call.correction.as_deref());
    for tried in &call.models {
        let error = tried
            .error
            .as_ref()
            .map(|error| format!(": {} ({})", message(&error.message), text(&error.code)));
        let (provider, model) = (text(&tried.provider), text(&tried.model));
        line(format!("  model: {provider}/{model}, {} ms{}", tried.latency_ms, error.unwrap_or_default()));
        for adjustment in &tried.adjustments {
            field("adjusted", Some(adjustment.as_str()));
        }
    }
    field("reasoning", call.reasoning.as_deref());
    field("answer", call.answer.as_deref());
    for used in &call.tool_calls {
        line(format!("  tool call: {}({})", text(&used.tool), message(&used.arguments)));
        field(if used.failed { "tool error" } else { "tool result" }, used.result.as_deref());
    }
    if let Some(error) = &call.error {
        line(format!("  error: {} ({})", message(&error.message), text(&error.code)));
    }
    line("");
}

fn spent(call: &ModelCall) -> String {
    let usage = &call.usage;
    let mut parts = vec![format!("{} tokens in, {} out", usage.tokens_in, usage.tokens_out)];
    let details = [(usage.cached, "read from"), (usage.cache_written, "written to")];
    let details = details.into_iter().filter(|(count, _)| *count > 0);
    parts.extend(details.map(|(count, how)| format!("{count} {how} the prompt cache")));
    if call.cost_microusd > 0 {
        parts.push(dollars(call.cost_microusd));
    }
    parts.join(", ")
}

fn show_request(request: &CallRequest, full: bool) {
    field("system", request.system.as_deref());
    let names = request.tools.iter().map(|tool| text(&tool["name"]));
    if !request.tools.is_empty() {
        line(format!("  tools: {}", names.collect::<Vec<_>>().join(", ")));
    }
    show_each("message", &request.messages, full);
    show_each("file", &request.files, full);
    field("prompt", Some(request.prompt.as_str()).filter(|prompt| !prompt.is_empty()));
    field("effort", request.effort.as_deref());
}

/// Prints a line for each message or file of a list, or for a single one.
pub(super) fn show_each(label: &str, value: &Value, full: bool) {
    let items = match value {
        Value::Null => &[][..],
        Value::Array(items) => &items[..],
        single => std::slice::from_ref(single),
    };
    for item in items {
        let json = if full { text(item) } else { text(&readable(item)) };
        line(format!("  {label}: {json}"));
    }
}

/// A message or a file, with only the beginning of encoded content.
fn readable(value: &Value) -> Value {
    let is_encoded = |string: &str| {
        let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"+/-_:;,=".contains(&byte);
        string.get(..ENCODED_CHARS_MIN).is_some_and(|beginning| beginning.bytes().all(is_digit))
    };
    match value {
        Value::String(string) if is_encoded(string) => format!("{}…", &string[..ENCODED_CHARS_SHOWN]).into(),
        Value::Array(items) => items.iter().map(readable).collect(),
        Value::Object(fields) => {
            Value::Object(fields.iter().map(|(name, item)| (name.clone(), readable(item))).collect())
        }
        other => other.clone(),
    }
}

fn field(label: &str, value: Option<&str>) {
    if let Some(value) = value {
        line(format!("  {label}: {}", message(value)));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_content_of_files_is_cut_from_a_message() {
        let with =
            |base64: String| json!({"content": ["a word ".repeat(50), {"base64": base64, "name": "a.png"}]});
        assert_eq!(readable(&with("QUJD".repeat(100))), with(format!("{}…", "QUJD".repeat(10))));
    }

    #[test]
    fn a_call_shows_the_prompt_cache_and_its_cost() {
        let usage = json!({"tokens_in": 9, "tokens_out": 1, "cached": 5, "cache_written": 0, "reasoning": 0,
            "estimated": false});
        let call = json!({"seq": 1, "at": "2030-01-01T09:00:01.200000Z", "step": "a", "attempt": 1,
            "has_transcript": false, "tool_calls": [], "models": [], "from_cache": false, "usage": usage,
            "cost_microusd": 12});
        let call: ModelCall = serde_json::from_value(call).unwrap();
        assert_eq!(spent(&call), "9 tokens in, 1 out, 5 read from the prompt cache, $0.000012");
    }
}
