//! Chat completions (<https://platform.openai.com/docs/api-reference/chat>), as OpenAI and many other vendors
//! write them.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{add, counts, fields, functions, gemini::PLACEHOLDER_SIGNATURE};
use crate::{
    Effort,
    answer::{self, Answer, Cutting, FinishReason, add_pieces},
    dialect::{Change, PastCall, PastTurn, VendorPart, VendorRequest},
    relay::Parameter,
};

/// The `system_fingerprint` of Ollama, which cuts long prompts in this wire format.
const OLLAMA_FINGERPRINT: &str = "fp_ollama";

pub(super) fn body(request: &VendorRequest<'_>) -> Value {
    let system = (!request.system.is_empty()).then(|| json!({"role": "system", "content": request.system}));
    let opening = request.messages.iter().map(|message| message.written(part));
    let messages: Vec<Value> = system.into_iter().chain(opening).collect();
    let dialect = request.dialect;
    let limit = request.max_tokens.map(Value::from);
    let (older, newer) = if dialect.has(Change::NewLimitName) { (None, limit) } else { (limit, None) };
    let format = match request.schema.as_deref() {
        Some(schema) => {
            let mut named = json!({"name": "answer", "schema": schema});
            if request.is_strict {
                named["strict"] = true.into();
            }
            Some(json!({"type": "json_schema", "json_schema": named}))
        }
        None => request.object.then(|| json!({"type": "json_object"})),
    };
    let stream = request.unless(Change::NoStream, true);
    let usage =
        stream.as_ref().and_then(|_| request.unless(Change::NoUsageOption, json!({"include_usage": true})));
    let is_reasoning_off = dialect.has(Change::NoReasoningEffort) && !request.tools.is_empty();
    let effort = if is_reasoning_off { Some(Effort::None) } else { request.effort };
    fields([
        ("model", Some(request.model.into())),
        ("messages", Some(messages.into())),
        ("max_tokens", older),
        ("max_completion_tokens", newer),
        ("temperature", request.temperature.map(Value::from)),
        ("tools", functions(&request.tools)),
        ("reasoning_effort", effort.map(|effort| effort.name().into())),
        ("response_format", format),
        ("stream", stream),
        ("stream_options", usage),
    ])
}

pub(super) fn set_parameter(body: &mut Value, parameter: Parameter<'_>) -> bool {
    body[parameter.name()] = parameter.value();
    true
}

fn part(part: &VendorPart<'_>) -> Value {
    match part {
        VendorPart::Text(text) => json!({"type": "text", "text": text}),
        VendorPart::File(file) if file.is_pdf() => {
            json!({"type": "file", "file": {"filename": file.pdf_name(), "file_data": file.data_url()}})
        }
        VendorPart::File(file) => json!({"type": "image_url", "image_url": {"url": file.data_url()}}),
    }
}

/// The messages of a turn: that of the model, the results of its tool calls, and those that follow.
pub(super) fn turn(turn: &PastTurn<'_>) -> Vec<Value> {
    let dialect = turn.dialect;
    // Of the calls of a turn, Gemini signs only the first.
    let is_unsigned = turn.calls.first().is_some_and(|call| call.vendor_data.is_null());
    let call = |call: &PastCall<'_>| {
        let mut written = json!({"id": call.id, "type": "function", "function": {"name": call.tool,
            "arguments": call.arguments}});
        if is_unsigned && dialect.has(Change::PlaceholderSignatures) {
            written["extra_content"] = json!({"google": {"thought_signature": PLACEHOLDER_SIGNATURE}});
        }
        add(&mut written, call.vendor_data);
        written
    };
    let text = if turn.text.is_empty() { Value::Null } else { turn.text.into() };
    let mut message = json!({"role": "assistant", "content": text,
        "tool_calls": turn.calls.iter().map(call).collect::<Vec<_>>()});
    add(&mut message, turn.vendor_data);
    // Reasoning that came as parts of the content has replaced the text.
    if let Some(parts) = message["content"].as_array_mut().filter(|_| !turn.text.is_empty()) {
        parts.push(json!({"type": "text", "text": turn.text}));
    }
    let is_missing = message["reasoning_content"].as_str().is_none_or(str::is_empty);
    if is_missing && dialect.has(Change::BlankReasoning) && !dialect.has(Change::NoPastReasoning) {
        // Some vendors take an empty text for a missing one.
        message["reasoning_content"] = " ".into();
    }
    let results = turn.calls.iter();
    let results =
        results.map(|call| json!({"role": "tool", "tool_call_id": call.id, "content": call.result.text()}));
    [message].into_iter().chain(results).chain(turn.later.iter().map(|later| later.written(part))).collect()
}

/// A chunk of a stream, or an unstreamed answer, which has `message` instead of `delta`.
#[derive(Debug, Deserialize)]
pub(super) struct Chunk {
    choices: Option<Vec<Choice>>,
    #[serde(default)]
    usage: Value,
    /// Groq reports the usage in here.
    #[serde(default)]
    x_groq: Value,
    #[serde(default)]
    system_fingerprint: Value,
}

#[derive(Debug, Deserialize)]
struct Choice {
    index: Option<u64>,
    delta: Option<Box<Delta>>,
    message: Option<Box<Delta>>,
    finish_reason: Option<String>,
    /// Some vendors report it here.
    #[serde(default)]
    usage: Value,
    /// Gateways report the failure of the vendor behind them here.
    error: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Delta {
    content: Option<Content>,
    refusal: Option<String>,
    tool_calls: Option<Vec<Call>>,
    /// Reasoning, which some vendors want back with the results of calls.
    reasoning_content: Option<String>,
    reasoning: Option<Value>,
    reasoning_details: Option<Vec<Value>>,
    extra_content: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Call {
    index: Option<u64>,
    id: Option<String>,
    function: Option<Function>,
    /// Some vendors sign reasoning here.
    extra_content: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Function {
    name: Option<String>,
    arguments: Option<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(try_from = "Value")]
enum Content {
    Text(String),
    /// Text among reasoning and other parts.
    Parts(Vec<Value>),
}

impl TryFrom<Value> for Content {
    type Error = &'static str;

    fn try_from(content: Value) -> Result<Self, Self::Error> {
        match content {
            Value::String(text) => Ok(Self::Text(text)),
            Value::Array(parts) => Ok(Self::Parts(parts)),
            _ => Err("expected a text or a list of parts as the content"),
        }
    }
}

/// Appends a piece of reasoning to the item that it continues, or keeps it as a new item.
fn keep_detail(detail: Value, answer: &mut Answer) {
    const DETAILS: &str = "reasoning_details";
    let has = |item: &Value, name: &str| item[name].as_str().is_some_and(|text| !text.is_empty());
    let continues = answer.last_kept(DETAILS).is_some_and(|last| {
        let is_other = has(last, "id") && has(&detail, "id") && last["id"] != detail["id"];
        // Encrypted reasoning comes whole, and a signature ends the text that it signs.
        let has_ended =
            has(last, "data") && has(&detail, "data") || has(last, "signature") && has(&detail, "text");
        last["type"] == detail["type"] && last["index"] == detail["index"] && !is_other && !has_ended
    });
    if !continues {
        answer.keep_item(DETAILS, detail);
        return;
    }
    for (name, value) in detail.as_object().into_iter().flatten() {
        match value {
            Value::String(text) if matches!(name.as_str(), "text" | "summary" | "data") => {
                answer.keep_in_item(DETAILS, name, text);
            }
            Value::Null => {}
            Value::String(text) if text.is_empty() => {}
            _ => {
                if let Some(last) = answer.last_kept(DETAILS) {
                    last[name] = value.clone();
                }
            }
        }
    }
}

/// Reads a part of the content: text, or reasoning as Mistral writes it.
fn read_part(part: Value, answer: &mut Answer) {
    if part["type"] == "text" {
        answer.add_text(part["text"].as_str().unwrap_or_default());
    } else if let Some(pieces) = part["thinking"].as_array() {
        let text: String = pieces.iter().filter_map(|piece| piece["text"].as_str()).collect();
        answer.note_reasoning(&text);
        if answer.last_kept("content").is_none() {
            answer.keep_item(
                "content",
                json!({"type": "thinking", "thinking": [{"type": "text", "text": text}]}),
            );
        } else if answer.keeps(text.len())
            && let Some(Value::String(before)) =
                answer.last_kept("content").and_then(|kept| kept.pointer_mut("/thinking/0/text"))
        {
            before.push_str(&text);
        }
    }
}

impl From<Call> for answer::Call {
    fn from(piece: Call) -> Self {
        let (tool, arguments) =
            piece.function.map(|function| (function.name, function.arguments)).unwrap_or_default();
        Self {
            index: piece.index,
            id: piece.id.unwrap_or_default(),
            tool: tool.unwrap_or_default(),
            arguments: match arguments {
                Some(Value::String(text)) => text,
                arguments => arguments.map(|whole| whole.to_string()).unwrap_or_default(),
            },
            vendor_data: piece.extra_content.map(|extra| json!({"extra_content": extra})).unwrap_or_default(),
            repeats: None,
        }
    }
}

fn read_delta(delta: Delta, answer: &mut Answer) {
    match delta.content {
        Some(Content::Text(text)) => answer.add_text(&text),
        Some(Content::Parts(parts)) => parts.into_iter().for_each(|part| read_part(part, answer)),
        None => {}
    }
    answer.refusal.push_str(&delta.refusal.unwrap_or_default());
    let thoughts = [
        ("reasoning_content", delta.reasoning_content.as_deref()),
        ("reasoning", delta.reasoning.as_ref().and_then(Value::as_str)),
    ];
    // Some servers send the same text under both names.
    let longest = thoughts.iter().filter_map(|(_, text)| *text).max_by_key(|text| text.len());
    answer.note_reasoning(longest.unwrap_or_default());
    for (name, text) in thoughts {
        if let Some(text) = text {
            answer.keep_text(name, text);
        }
    }
    delta.reasoning_details.into_iter().flatten().for_each(|detail| keep_detail(detail, answer));
    if let Some(extra) = delta.extra_content {
        answer.keep_value("extra_content", extra);
    }
    add_pieces(&mut answer.calls, delta.tool_calls.into_iter().flatten().map(answer::Call::from));
}

pub(super) fn read(chunk: Chunk, answer: &mut Answer) {
    if chunk.system_fingerprint == OLLAMA_FINGERPRINT {
        answer.cutting = Cutting::Known;
    }
    for choice in chunk.choices.into_iter().flatten().filter(|choice| choice.index.unwrap_or(0) == 0) {
        if let Some(delta) = choice.delta.or(choice.message) {
            read_delta(*delta, answer);
        }
        if let Some(reason) = choice.finish_reason.filter(|reason| !reason.is_empty()) {
            answer.finish_reason = Some(FinishReason::parse(&reason));
        }
        answer.report(choice.error.as_ref());
        read_usage(&choice.usage, answer);
    }
    read_usage(&chunk.x_groq["usage"], answer);
    read_usage(&chunk.usage, answer);
}

fn read_usage(usage: &Value, answer: &mut Answer) {
    if usage.is_object() {
        answer.usage.update(counts(usage));
    }
}
