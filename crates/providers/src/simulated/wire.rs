//! The vendor's two wire formats.

use std::{
    convert::Infallible,
    future,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{DefaultBodyLimit, State},
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use futures_util::{Stream, StreamExt as _, stream};
use offload::offload;
use serde_json::{Value, json};

use super::{Fault, Outage, Vendor, files, reply};
use crate::dialect::{JSON_RULE, SCHEMA_INTRODUCTION};

/// Maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 256 << 20;
/// Size of a streamed chunk, in bytes.
const PIECE_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    OpenAi,
    Anthropic,
}

pub(super) fn routes(vendor: Arc<Vendor>) -> Router {
    Router::new()
        .route("/v1/chat/completions", post(|state, body| answer(state, body, Format::OpenAi)))
        .route("/v1/messages", post(|state, body| answer(state, body, Format::Anthropic)))
        .route("/v1/embeddings", post(embed))
        .route(
            "/counts",
            get(async |State(vendor): State<Arc<Vendor>>| json_response(&json!(vendor.counts()))),
        )
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .with_state(vendor)
}

async fn answer(State(vendor): State<Arc<Vendor>>, body: Bytes, format: Format) -> Response {
    let counters = &vendor.counters;
    counters.calls.fetch_add(1, Ordering::Relaxed);
    let Ok(request) = offload(body.len(), || serde_json::from_slice::<Value>(&body)) else {
        return refuse(format, StatusCode::BAD_REQUEST, "invalid_request_error", "the body is not JSON");
    };
    let (prompt, described) = offload(body.len(), || without_schema(prompt(&request)));
    let (latency, fault) = vendor.draw_fault(offload(prompt.len(), || reply::hash(&prompt)));
    tokio::time::sleep(latency).await;
    let outage = *vendor.outage.lock();
    if outage == Some(Outage::Refuses) {
        counters.errors.fetch_add(1, Ordering::Relaxed);
        return refuse(format, StatusCode::SERVICE_UNAVAILABLE, "overloaded_error", "simulated outage");
    }
    let fault = if outage.is_some() { Fault::Hang } else { fault };
    match fault {
        Fault::Error => {
            counters.errors.fetch_add(1, Ordering::Relaxed);
            return refuse(format, StatusCode::INTERNAL_SERVER_ERROR, "api_error", "simulated error");
        }
        Fault::RateLimit => {
            counters.rate_limits.fetch_add(1, Ordering::Relaxed);
            return refuse(format, StatusCode::TOO_MANY_REQUESTS, "rate_limit_error", "simulated rate limit");
        }
        Fault::Hang => {
            counters.hangs.fetch_add(1, Ordering::Relaxed);
            future::pending::<()>().await;
        }
        Fault::None | Fault::Truncate | Fault::Malformed => {}
    }
    let reply = match vendor.call(&request, &prompt) {
        Some((tool, arguments)) => Reply { text: arguments, tool: Some(tool) },
        None => Reply { text: vendor.text(&request, &prompt, described, fault), tool: None },
    };
    let cut = fault == Fault::Truncate;
    (if cut { &counters.truncated } else { &counters.completed }).fetch_add(1, Ordering::Relaxed);
    let tokens = (tokens(&prompt), tokens(&reply.text));
    if request.get("stream").and_then(Value::as_bool) == Some(true) {
        super::hold::halfway(stream_answer(format, &reply, tokens, cut), &vendor.is_holding).await
    } else {
        whole_answer(format, &reply, tokens)
    }
}

/// Returns the vectors of texts. Only outages affect it.
async fn embed(State(vendor): State<Arc<Vendor>>, body: Bytes) -> Response {
    let Ok(request) = serde_json::from_slice::<Value>(&body) else {
        return refuse(
            Format::OpenAi,
            StatusCode::BAD_REQUEST,
            "invalid_request_error",
            "the body is not JSON",
        );
    };
    let outage = *vendor.outage.lock();
    match outage {
        Some(Outage::Refuses) => {
            let status = StatusCode::SERVICE_UNAVAILABLE;
            return refuse(Format::OpenAi, status, "overloaded_error", "simulated outage");
        }
        Some(Outage::Hangs) => future::pending::<()>().await,
        None => {}
    }
    vendor.counters.embedded.fetch_add(1, Ordering::Relaxed);
    let texts = request["input"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let item =
        |(index, text)| json!({"object": "embedding", "index": index, "embedding": reply::vector(text)});
    let sent: u64 = texts.clone().map(tokens).sum();
    let data: Vec<Value> = texts.enumerate().map(item).collect();
    let usage = json!({"prompt_tokens": sent, "total_tokens": sent});
    json_response(&json!({"object": "list", "model": "simulated", "data": data, "usage": usage}))
}

/// An answer: text, or the arguments of a tool call.
struct Reply {
    text: String,
    tool: Option<String>,
}

impl Vendor {
    /// Calls one of the offered tools with generated arguments, but only in the first turn.
    fn call(&self, request: &Value, prompt: &str) -> Option<(String, String)> {
        let messages = request.get("messages").and_then(Value::as_array)?;
        let is_result =
            |message: &Value| message["role"] == "tool" || message["content"][0]["type"] == "tool_result";
        if messages.iter().any(is_result) {
            return None;
        }
        let tools = request.get("tools").and_then(Value::as_array).filter(|tools| !tools.is_empty())?;
        let chosen = reply::hash(prompt) ^ self.options.seed;
        let tool = &tools[usize::try_from(chosen % tools.len() as u64).unwrap_or(0)];
        let (tool, schema) = match tool.get("function") {
            Some(function) => (function, function.get("parameters")),
            None => (tool, tool.get("input_schema")),
        };
        let arguments = reply::json(schema?, prompt, self.options.seed, self.options.true_rate);
        Some((tool.get("name")?.as_str()?.to_owned(), arguments.to_string()))
    }

    fn text(&self, request: &Value, prompt: &str, described: Option<Value>, fault: Fault) -> String {
        if let Some(rule) = self.rules.iter().find(|rule| prompt.contains(&rule.contains)) {
            return rule.reply.clone();
        }
        match described.or_else(|| schema(request, prompt)) {
            Some(_) if fault == Fault::Malformed => "I am sorry, here is your list: [".to_owned(),
            Some(schema) => {
                reply::json(&schema, prompt, self.options.seed, self.options.true_rate).to_string()
            }
            None => reply::text(prompt, self.options.seed),
        }
    }
}

/// The schema that the answer must satisfy, in either format.
///
/// If JSON is requested without a schema, this is an array of strings, or an object that contains one if an
/// object is required.
fn schema(request: &Value, prompt: &str) -> Option<Value> {
    let given = request
        .pointer("/response_format/json_schema/schema")
        .or_else(|| request.pointer("/output_config/format/schema"))
        .or_else(|| request.pointer("/output_format/schema"));
    if let Some(schema) = given {
        return Some(schema.clone());
    }
    let texts = json!({"type": "array", "minItems": 2, "maxItems": 4, "items": {"type": "string"}});
    if request.pointer("/response_format/type") == Some(&json!("json_object")) {
        return Some(json!({"type": "object", "properties": {"items": texts}}));
    }
    prompt.contains(JSON_RULE).then_some(texts)
}

/// Separates a prompt from the schema that it shows, whose words are not the user's.
fn without_schema(prompt: String) -> (String, Option<Value>) {
    let Some((before, rest)) = prompt.split_once(&format!("\n\n{JSON_RULE}{SCHEMA_INTRODUCTION}")) else {
        return (prompt, None);
    };
    let (schema, after) = rest.split_at(rest.find('\n').unwrap_or(rest.len()));
    (format!("{before}{after}"), serde_json::from_str(schema).ok())
}

/// The text of the user messages and tool results.
fn prompt(request: &Value) -> String {
    let messages = request.get("messages").and_then(Value::as_array).into_iter().flatten();
    let input = messages.filter(|message| {
        message.get("role").and_then(Value::as_str).is_some_and(|role| matches!(role, "user" | "tool"))
    });
    input.filter_map(|message| message.get("content")).map(text_of).collect::<Vec<_>>().join("\n")
}

fn text_of(content: &Value) -> String {
    match content {
        Value::String(text) => text.clone(),
        Value::Array(parts) => {
            let texts = parts.iter().filter_map(|part| {
                let text = part.get("text").or_else(|| part.get("content")).and_then(Value::as_str);
                text.map(str::to_owned).or_else(|| files::describe(part))
            });
            texts.collect::<Vec<_>>().join("\n")
        }
        _ => String::new(),
    }
}

/// About four bytes per token.
fn tokens(text: &str) -> u64 {
    (text.len() as u64).div_ceil(4)
}

fn refuse(format: Format, status: StatusCode, kind: &str, message: &str) -> Response {
    let body = match format {
        Format::OpenAi => json!({"error": {"type": kind, "code": null, "message": message}}),
        Format::Anthropic => json!({"type": "error", "error": {"type": kind, "message": message}}),
    };
    (status, json_response(&body)).into_response()
}

fn json_response(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

impl Reply {
    /// A chunk in OpenAI's format. With the whole text, it is also a valid message.
    fn delta(&self, piece: &str) -> Value {
        match &self.tool {
            None => json!({"role": "assistant", "content": piece}),
            Some(tool) => {
                json!({"role": "assistant", "content": null, "tool_calls": [{"index": 0, "id": "call_sim",
                "type": "function", "function": {"name": tool, "arguments": piece}}]})
            }
        }
    }

    /// A content block in Anthropic's format.
    fn block(&self, text: &str, input: &Value) -> Value {
        match &self.tool {
            None => json!({"type": "text", "text": text}),
            Some(tool) => json!({"type": "tool_use", "id": "call_sim", "name": tool, "input": input}),
        }
    }

    fn reason(&self, format: Format) -> &'static str {
        match (format, &self.tool) {
            (Format::OpenAi, None) => "stop",
            (Format::OpenAi, Some(_)) => "tool_calls",
            (Format::Anthropic, None) => "end_turn",
            (Format::Anthropic, Some(_)) => "tool_use",
        }
    }
}

fn whole_answer(format: Format, reply: &Reply, (sent, received): (u64, u64)) -> Response {
    let (text, reason) = (reply.text.as_str(), reply.reason(format));
    let body = match format {
        Format::OpenAi => json!({
            "id": "sim", "object": "chat.completion", "model": "simulated",
            "choices": [{"index": 0, "message": reply.delta(text), "finish_reason": reason}],
            "usage": {"prompt_tokens": sent, "completion_tokens": received, "total_tokens": sent + received},
        }),
        Format::Anthropic => json!({
            "id": "sim", "type": "message", "role": "assistant", "model": "simulated",
            "content": [reply.block(text, &serde_json::from_str(text).unwrap_or_default())],
            "stop_reason": reason,
            "usage": {"input_tokens": sent, "output_tokens": received},
        }),
    };
    json_response(&body)
}

fn stream_answer(format: Format, reply: &Reply, (sent, received): (u64, u64), cut: bool) -> Response {
    let (pieces, reason) = (pieces(&reply.text), reply.reason(format));
    let mut events = Vec::with_capacity(pieces.len() + 6);
    if format == Format::Anthropic {
        events.push(event(
            "message_start",
            &json!({"type": "message_start", "message": {"id": "sim", "type": "message",
            "role": "assistant", "model": "simulated", "content": [],
            "usage": {"input_tokens": sent, "output_tokens": 0}}}),
        ));
        events.push(event(
            "content_block_start",
            &json!({"type": "content_block_start", "index": 0,
            "content_block": reply.block("", &json!({}))}),
        ));
    }
    let kept = if cut { pieces.len() / 2 } else { pieces.len() };
    for piece in &pieces[..kept] {
        events.push(match format {
            Format::OpenAi => {
                data(&json!({"id": "sim", "object": "chat.completion.chunk", "model": "simulated",
                "choices": [{"index": 0, "delta": reply.delta(piece), "finish_reason": null}]}))
            }
            Format::Anthropic => event(
                "content_block_delta",
                &json!({"type": "content_block_delta", "index": 0,
                "delta": match reply.tool {
                    None => json!({"type": "text_delta", "text": piece}),
                    Some(_) => json!({"type": "input_json_delta", "partial_json": piece}),
                }}),
            ),
        });
    }
    if !cut {
        events.extend(match format {
            Format::OpenAi => vec![
                data(&json!({"id": "sim", "object": "chat.completion.chunk", "model": "simulated",
                    "choices": [{"index": 0, "delta": {}, "finish_reason": reason}]})),
                data(&json!({"id": "sim", "object": "chat.completion.chunk", "model": "simulated", "choices": [],
                    "usage": {"prompt_tokens": sent, "completion_tokens": received,
                        "total_tokens": sent + received}})),
                "data: [DONE]\n\n".to_owned(),
            ],
            Format::Anthropic => vec![
                event("content_block_stop", &json!({"type": "content_block_stop", "index": 0})),
                event("message_delta", &json!({"type": "message_delta", "delta": {"stop_reason": reason},
                    "usage": {"output_tokens": received}})),
                event("message_stop", &json!({"type": "message_stop"})),
            ],
        });
    }
    let body = stream::iter(events).map(Ok::<_, Infallible>);
    let body: Pin<Box<dyn Stream<Item = Result<String, Infallible>> + Send>> = if cut {
        // Keep the connection open for a moment, so that all chunks arrive before the stream ends.
        Box::pin(body.chain(stream::once(async {
            tokio::time::sleep(Duration::from_millis(5)).await;
            Ok(String::new())
        })))
    } else {
        Box::pin(body)
    };
    ([(header::CONTENT_TYPE, "text/event-stream")], Body::from_stream(body)).into_response()
}

fn data(value: &Value) -> String {
    format!("data: {value}\n\n")
}

fn event(name: &str, value: &Value) -> String {
    format!("event: {name}\ndata: {value}\n\n")
}

/// Splits a text into pieces of at most [`PIECE_BYTES`], between characters.
fn pieces(text: &str) -> Vec<&str> {
    let (mut pieces, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let mut end = rest.len().min(PIECE_BYTES);
        while !rest.is_char_boundary(end) {
            end -= 1;
        }
        let (piece, after) = rest.split_at(end);
        pieces.push(piece);
        rest = after;
    }
    pieces
}
