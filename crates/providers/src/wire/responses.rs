//! OpenAI's responses (<https://platform.openai.com/docs/api-reference/responses>).

use serde::Deserialize;
use serde_json::{Value, json};

use super::{counts, fields, parse};
use crate::{
    answer::{Answer, Call, FinishReason},
    dialect::{Change, PastBlock, PastTurn, VendorPart, VendorRequest},
    relay::{Parameter, ToolChoice},
};

/// The field in which the items of reasoning are kept.
const REASONING: &str = "reasoning";

pub(super) fn body(request: &VendorRequest<'_>) -> Value {
    let format = match request.schema.as_deref() {
        Some(schema) => Some(
            json!({"type": "json_schema", "name": "answer", "schema": schema, "strict": request.is_strict}),
        ),
        None => request.object.then(|| json!({"type": "json_object"})),
    };
    let tools = request.tools.iter().map(|tool| {
        json!({"type": "function", "name": tool.name, "description": tool.description,
            "parameters": tool.arguments, "strict": false})
    });
    let tools: Vec<Value> = tools.collect();
    let input: Vec<Value> = request.messages.iter().map(|message| message.written(part)).collect();
    // The vendor does not store the session, so its reasoning is sent back. Only the vendor can decrypt it.
    let wants_thoughts = !tools.is_empty() && !request.dialect.has(Change::NoEncryptedReasoning);
    let thoughts = wants_thoughts.then(|| json!(["reasoning.encrypted_content"]));
    fields([
        ("model", Some(request.model.into())),
        ("instructions", (!request.system.is_empty()).then(|| Value::from(&*request.system))),
        ("input", Some(input.into())),
        ("tools", (!tools.is_empty()).then(|| tools.into())),
        ("max_output_tokens", request.max_tokens.map(Value::from)),
        ("temperature", request.temperature.map(Value::from)),
        ("text", format.map(|format| json!({"format": format}))),
        ("reasoning", request.effort.map(|effort| json!({"effort": effort.name()}))),
        ("include", thoughts),
        ("store", request.unless(Change::NoStoreOption, false)),
        ("stream", request.unless(Change::NoStream, true)),
    ])
}

pub(super) fn set_parameter(body: &mut Value, parameter: Parameter<'_>) -> bool {
    body[parameter.name()] = match parameter {
        Parameter::ToolChoice(ToolChoice::Named(name)) => json!({"type": "function", "name": name}),
        Parameter::TopP(_) | Parameter::ToolChoice(_) | Parameter::SerialCalls(_) => parameter.value(),
        Parameter::Stop(_)
        | Parameter::Seed(_)
        | Parameter::PresencePenalty(_)
        | Parameter::FrequencyPenalty(_) => return false,
    };
    true
}

fn part(part: &VendorPart<'_>) -> Value {
    match part {
        VendorPart::Text(text) => json!({"type": "input_text", "text": text}),
        VendorPart::File(file) if file.is_pdf() => {
            json!({"type": "input_file", "filename": file.pdf_name(), "file_data": file.data_url()})
        }
        VendorPart::File(file) => {
            json!({"type": "input_image", "image_url": file.data_url(), "detail": "auto"})
        }
    }
}

/// The items of a turn: reasoning, text, calls, their results, and the messages that follow.
pub(super) fn turn(turn: &PastTurn<'_>) -> Vec<Value> {
    let items = turn.blocks(REASONING).into_iter().map(|block| match block {
        PastBlock::Reasoning(item) => item.clone(),
        PastBlock::Text { text, phase, .. } => fields([
            ("role", Some("assistant".into())),
            ("content", Some(text.into())),
            ("phase", phase.map(Value::from)),
        ]),
        PastBlock::Call(call) => {
            json!({"type": "function_call", "call_id": call.id, "name": call.tool, "arguments": call.arguments})
        }
    });
    let results = turn
        .calls
        .iter()
        .map(|call| json!({"type": "function_call_output", "call_id": call.id, "output": call.result.written(part)}));
    items.chain(results).chain(turn.later.iter().map(|later| later.written(part))).collect()
}

#[derive(Debug, Deserialize)]
struct Response {
    status: Option<String>,
    incomplete_details: Option<Incomplete>,
    output: Option<Vec<Value>>,
    #[serde(default)]
    usage: Value,
}

#[derive(Debug, Deserialize)]
struct Incomplete {
    reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Item {
    #[serde(rename = "type")]
    kind: Option<String>,
    content: Option<Vec<Part>>,
    /// Whether a message is commentary or the answer.
    phase: Option<String>,
    call_id: Option<String>,
    name: Option<String>,
    arguments: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct Part {
    #[serde(rename = "type")]
    kind: Option<String>,
    text: Option<String>,
    refusal: Option<String>,
}

/// An event with more of a text.
#[derive(Debug, Deserialize)]
pub(super) struct Delta {
    #[serde(rename = "type")]
    kind: Option<String>,
    delta: String,
}

/// Returns whether the event is one of those that have nothing but their delta.
pub(super) fn read_delta(name: &str, Delta { kind, delta }: &Delta, answer: &mut Answer) -> bool {
    match kind.as_deref().unwrap_or(name) {
        "response.output_text.delta" => answer.add_text(delta),
        "response.refusal.delta" => answer.refusal.push_str(delta),
        "response.reasoning_text.delta" | "response.reasoning_summary_text.delta" => {
            answer.note_reasoning(delta);
        }
        // The finished item has the arguments too.
        "response.function_call_arguments.delta" => {}
        _ => return false,
    }
    true
}

/// Reads an event of a stream, or an unstreamed response.
pub(super) fn read(name: &str, mut data: Value, answer: &mut Answer) -> Result<(), serde_json::Error> {
    if Delta::deserialize(&data).is_ok_and(|delta| read_delta(name, &delta, answer)) {
        return Ok(());
    }
    let kind = data.get("type").and_then(Value::as_str).unwrap_or(name).to_owned();
    match kind.as_str() {
        "response.output_item.added" if data["item"]["type"] == "message" => {
            answer.begin_text(data["item"]["phase"].as_str());
        }
        "response.output_item.done" if data["item"].is_object() => {
            let item = data["item"].take();
            answer.items_bytes += size_of::<Value>() + item.to_string().len();
            answer.items.push(item);
        }
        "response.completed" | "response.incomplete" | "response.failed" => {
            let response = data.get_mut("response").map(Value::take).unwrap_or_default();
            answer.report(response.get("error"));
            finish(parse(response)?, answer)?;
        }
        // An unstreamed response has none of these types.
        _ if data.get("object").and_then(Value::as_str) == Some("response") => finish(parse(data)?, answer)?,
        _ => {}
    }
    Ok(())
}

fn finish(response: Response, answer: &mut Answer) -> Result<(), serde_json::Error> {
    answer.usage.update(counts(&response.usage));
    // Some servers do not repeat the items at the end of the stream.
    let streamed = std::mem::take(&mut answer.items);
    let items = response.output.filter(|output| output.len() >= streamed.len()).unwrap_or(streamed);
    let has_calls =
        items.iter().any(|item| item["type"].as_str().is_some_and(|kind| kind.ends_with("_call")));
    read_items(items, answer)?;
    let reason = response.incomplete_details.and_then(|details| details.reason).or(response.status);
    answer.finish_reason = match reason {
        Some(reason) if reason == "completed" && has_calls && !answer.has_text() => {
            Some(FinishReason::ToolCalls)
        }
        reason => reason.as_deref().map(FinishReason::parse),
    };
    answer.has_ended = true;
    Ok(())
}

/// Reads the items of a response in their order. What was streamed stands in for the texts that they lack.
fn read_items(items: Vec<Value>, answer: &mut Answer) -> Result<(), serde_json::Error> {
    let mut streamed = answer.take_texts().into_iter();
    let is_refusal_known = !answer.refusal.is_empty();
    let mut has_whole_text = false;
    for raw in items {
        // With nothing but its id, an item refers to what the vendor has not stored.
        let has_content = raw["content"].as_array().is_some_and(|parts| !parts.is_empty());
        if raw["encrypted_content"].is_string() || raw["type"] == REASONING && has_content {
            answer.add_reasoning(REASONING, raw);
            continue;
        }
        let item: Item = parse(raw)?;
        match item.kind.as_deref() {
            Some("function_call") => answer.add_call(Call {
                id: item.call_id.unwrap_or_default(),
                tool: item.name.unwrap_or_default(),
                arguments: match item.arguments {
                    Some(Value::String(text)) => text,
                    arguments => arguments.map(|whole| whole.to_string()).unwrap_or_default(),
                },
                ..Call::default()
            }),
            Some("message") | None => {
                let parts = item.content.unwrap_or_default();
                let texts = parts.iter().filter(|part| part.kind.as_deref() == Some("output_text"));
                let text: String = texts.filter_map(|part| part.text.as_deref()).collect();
                let (streamed_text, streamed_phase) = streamed.next().unwrap_or_default();
                has_whole_text |= !text.is_empty();
                answer.begin_text(item.phase.or(streamed_phase).as_deref());
                answer.add_text(if text.is_empty() { &streamed_text } else { &text });
                let refusals = parts.iter().filter_map(|part| part.refusal.as_deref());
                answer.refusal.extend(refusals.filter(|_| !is_refusal_known));
            }
            Some(_) => {}
        }
    }
    for (text, phase) in streamed.filter(|_| !has_whole_text) {
        answer.begin_text(phase.as_deref());
        answer.add_text(&text);
    }
    Ok(())
}
