//! `sessions calls`.

use api::calls::{CallRequest, CallsQuery, LIST, ModelCall};
use serde_json::Value;

use crate::{
    Remote,
    output::{Format, line, message, shortened, text},
};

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
    let (sent, received) = (call.usage.tokens_in, call.usage.tokens_out);
    let usage = if call.from_cache {
        "from the cache".to_owned()
    } else {
        format!("{sent} tokens in, {received} out")
    };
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

fn show_request(request: &CallRequest, full: bool) {
    field("system", request.system.as_deref());
    let names = request.tools.iter().map(|tool| text(&tool["name"]));
    if !request.tools.is_empty() {
        line(format!("  tools: {}", names.collect::<Vec<_>>().join(", ")));
    }
    for (label, value) in [("message", &request.messages), ("file", &request.files)] {
        let items = match value {
            Value::Null => &[][..],
            Value::Array(items) => &items[..],
            single => std::slice::from_ref(single),
        };
        for item in items {
            let json = if full { text(item) } else { text(&shortened(item)) };
            line(format!("  {label}: {json}"));
        }
    }
    field("prompt", Some(request.prompt.as_str()).filter(|prompt| !prompt.is_empty()));
}

fn field(label: &str, value: Option<&str>) {
    if let Some(value) = value {
        line(format!("  {label}: {}", message(value)));
    }
}
