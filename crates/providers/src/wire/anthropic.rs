//! Anthropic's messages (<https://docs.anthropic.com/en/api/messages>), also from vendors that omit event names.

mod caching;

use serde::Deserialize;
use serde_json::{Value, json};

use super::fields;
use crate::{
    Effort,
    answer::{Answer, Call, Counts, FinishReason, count_at},
    dialect::{Change, PastBlock, PastCall, PastTurn, VendorPart, VendorRequest},
    relay::{Parameter, ToolChoice},
};

/// The API version that this module implements.
pub(super) const VERSION: &str = "2023-06-01";
/// The field in which signed reasoning is kept.
const THOUGHTS: &str = "thoughts";
/// The least budget for reasoning that the vendor accepts, in tokens.
const BUDGET_MIN: u32 = 1_024;

pub(super) fn body(request: &VendorRequest<'_>) -> Value {
    let tools = request.tools.iter().map(
        |tool| json!({"name": tool.name, "description": tool.description, "input_schema": tool.arguments}),
    );
    let tools: Vec<Value> = tools.collect();
    let messages: Vec<Value> = request.messages.iter().map(|message| message.written(part)).collect();
    let (thinking, effort) = reasoning(request);
    let format = request.schema.as_deref().map(|schema| json!({"type": "json_schema", "schema": schema}));
    let has_output_config = format.is_some() || effort.is_some();
    let mut body = fields([
        ("model", Some(request.model.into())),
        ("system", (!request.system.is_empty()).then(|| Value::from(&*request.system))),
        ("messages", Some(messages.into())),
        ("tools", (!tools.is_empty()).then(|| tools.into())),
        ("max_tokens", Some(request.answer_tokens.into())),
        ("temperature", request.temperature.map(Value::from)),
        (
            "output_config",
            has_output_config.then(|| fields([("format", format), ("effort", effort.map(Value::from))])),
        ),
        ("thinking", thinking),
        ("stream", Some(true.into())),
    ]);
    caching::mark(request, &mut body);
    body
}

pub(super) fn set_parameter(body: &mut Value, parameter: Parameter<'_>) -> bool {
    match parameter {
        Parameter::TopP(_) => body["top_p"] = parameter.value(),
        Parameter::Stop(_) => body["stop_sequences"] = parameter.value(),
        Parameter::ToolChoice(choice) => {
            body["tool_choice"] = match choice {
                ToolChoice::None => json!({"type": "none"}),
                ToolChoice::Required => json!({"type": "any"}),
                ToolChoice::Named(name) => json!({"type": "tool", "name": name}),
            }
        }
        Parameter::SerialCalls(None) => {
            body["tool_choice"] = json!({"type": "auto", "disable_parallel_tool_use": true})
        }
        Parameter::SerialCalls(Some(ToolChoice::None)) => {}
        Parameter::SerialCalls(Some(_)) => body["tool_choice"]["disable_parallel_tool_use"] = true.into(),
        Parameter::Seed(_) | Parameter::PresencePenalty(_) | Parameter::FrequencyPenalty(_) => return false,
    }
    true
}

/// The values of `thinking` and of `output_config.effort`.
fn reasoning(request: &VendorRequest<'_>) -> (Option<Value>, Option<&'static str>) {
    let is_off = request.dialect.has(Change::NoThinking) && !request.turns.is_empty();
    if is_off || request.effort == Some(Effort::None) {
        return (Some(json!({"type": "disabled"})), None);
    }
    let Some(effort) = request.effort else { return (None, None) };
    if request.dialect.has(Change::EffortAsBudget) {
        // The budget is part of the token limit, and has to leave room for the answer.
        let budget = effort.budget().min(request.answer_tokens / 2);
        return ((budget >= BUDGET_MIN).then(|| json!({"type": "enabled", "budget_tokens": budget})), None);
    }
    let level = if effort == Effort::Minimal { Effort::Low } else { effort };
    (Some(json!({"type": "adaptive"})), Some(level.name()))
}

fn part(part: &VendorPart<'_>) -> Value {
    match part {
        VendorPart::Text(text) => json!({"type": "text", "text": text}),
        VendorPart::File(file) => {
            let source =
                json!({"type": "base64", "media_type": file.media_type(), "data": file.placeholder()});
            fields([
                ("type", Some(Value::from(if file.is_pdf() { "document" } else { "image" }))),
                ("source", Some(source)),
                ("title", (file.is_pdf() && !file.name().is_empty()).then(|| file.name().into())),
            ])
        }
    }
}

pub(super) fn turn(turn: &PastTurn<'_>) -> Vec<Value> {
    let results = fields([
        ("role", Some("user".into())),
        ("content", Some(turn.calls.iter().map(tool_result).collect())),
    ]);
    let later = turn.later.iter().map(|message| message.written(part));
    [assistant_message(turn), results].into_iter().chain(later).collect()
}

/// The assistant message of a turn: reasoning, text and tool calls.
fn assistant_message(turn: &PastTurn<'_>) -> Value {
    let blocks = turn.blocks(THOUGHTS).into_iter().map(|block| match block {
        PastBlock::Reasoning(block) => block.clone(),
        PastBlock::Text { text, .. } => json!({"type": "text", "text": text}),
        PastBlock::Call(call) => {
            json!({"type": "tool_use", "id": call.id, "name": call.tool, "input": call.object()})
        }
    });
    let content: Vec<Value> = blocks.collect();
    json!({"role": "assistant", "content": content})
}

fn tool_result(call: &PastCall<'_>) -> Value {
    json!({"type": "tool_result", "tool_use_id": call.id, "content": call.result.written(part),
        "is_error": call.result.failed})
}

/// An event of a stream, or an unstreamed message.
#[derive(Debug, Deserialize)]
pub(super) struct Piece {
    #[serde(rename = "type")]
    kind: Option<String>,
    index: Option<u64>,
    message: Option<Start>,
    content_block: Option<Value>,
    delta: Option<Delta>,
    usage: Option<Value>,
    content: Option<Vec<Value>>,
    stop_reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Start {
    usage: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
struct Delta {
    text: Option<String>,
    partial_json: Option<String>,
    thinking: Option<String>,
    signature: Option<String>,
    stop_reason: Option<String>,
}

fn counts(usage: &Value) -> Counts {
    let by_lifetime =
        ["/cache_creation/ephemeral_5m_input_tokens", "/cache_creation/ephemeral_1h_input_tokens"];
    let by_lifetime =
        by_lifetime.iter().filter_map(|pointer| count_at(usage, &[pointer])).reduce(u64::saturating_add);
    Counts {
        uncached: count_at(usage, &["/input_tokens"]),
        received: count_at(usage, &["/output_tokens"]),
        cached: count_at(usage, &["/cache_read_input_tokens"]),
        cache_written: count_at(usage, &["/cache_creation_input_tokens"]).or(by_lifetime),
        reasoning: count_at(usage, &["/output_tokens_details/thinking_tokens"]),
        ..Counts::default()
    }
}

fn read_block(index: Option<u64>, mut block: Value, answer: &mut Answer) {
    if let Some(name) = block["name"].as_str() {
        // A stream starts with an empty object and sends the arguments in pieces.
        let input =
            Some(&block["input"]).filter(|input| input.as_object().is_some_and(|fields| !fields.is_empty()));
        answer.add_call(Call {
            index,
            id: block["id"].as_str().unwrap_or_default().to_owned(),
            tool: name.to_owned(),
            arguments: input.map(Value::to_string).unwrap_or_default(),
            ..Call::default()
        });
    } else if block["type"] == "thinking" || block["thinking"].is_string() {
        answer.note_reasoning(block["thinking"].as_str().unwrap_or_default());
        block["type"] = "thinking".into();
        for field in ["thinking", "signature"] {
            if block[field].is_null() {
                block[field] = "".into();
            }
        }
        answer.add_reasoning(THOUGHTS, block);
    } else if block["type"] == "text" || block["text"].is_string() {
        answer.begin_text(None);
        answer.add_text(block["text"].as_str().unwrap_or_default());
    } else if block["type"].is_string() {
        // Redacted reasoning, and whatever else the vendor may want back.
        answer.add_reasoning(THOUGHTS, block);
    }
}

pub(super) fn read(name: &str, piece: Piece, answer: &mut Answer) {
    let blocks = piece.content.into_iter().flatten().chain(piece.content_block);
    blocks.for_each(|block| read_block(piece.index, block, answer));
    let delta = piece.delta.unwrap_or_default();
    answer.add_text(&delta.text.unwrap_or_default());
    if let Some(arguments) = delta.partial_json {
        let arguments = Call { index: piece.index, arguments, ..Call::default() };
        match answer.calls.iter_mut().rfind(|call| piece.index.is_none() || call.index == piece.index) {
            Some(call) => call.append(arguments),
            None => answer.add_call(arguments),
        }
    }
    answer.note_reasoning(delta.thinking.as_deref().unwrap_or_default());
    for (field, text) in [("thinking", delta.thinking), ("signature", delta.signature)] {
        if let Some(text) = text {
            answer.keep_in_item(THOUGHTS, field, &text);
        }
    }
    if let Some(reason) = delta.stop_reason.or(piece.stop_reason) {
        answer.finish_reason = Some(FinishReason::parse(&reason));
    }
    let usages = piece.message.and_then(|message| message.usage).into_iter().chain(piece.usage);
    usages.for_each(|usage| answer.usage.update(counts(&usage)));
    answer.has_ended |= piece.kind.as_deref().unwrap_or(name) == "message_stop";
}
