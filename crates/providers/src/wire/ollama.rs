//! Ollama's chat (<https://docs.ollama.com/api/chat>): lines of JSON.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{add, fields, functions};
use crate::{
    Effort, File,
    answer::{Answer, Call, Counts, Cutting, FinishReason, tokens},
    dialect::{Change, PastTurn, VendorMessage, VendorPart, VendorRequest},
    relay::Parameter,
};

pub(super) fn body(request: &VendorRequest<'_>) -> Value {
    let system = (!request.system.is_empty()).then(|| json!({"role": "system", "content": request.system}));
    let opening = request.messages.iter().map(opening_message);
    let messages: Vec<Value> = system.into_iter().chain(opening).collect();
    fields([
        ("model", Some(request.model.into())),
        ("messages", Some(messages.into())),
        ("tools", functions(&request.tools)),
        ("format", request.schema.as_deref().cloned().or_else(|| request.object.then(|| "json".into()))),
        (
            "options",
            Some(fields([
                ("num_predict", request.max_tokens.map(Value::from)),
                ("temperature", request.temperature.map(Value::from)),
            ])),
        ),
        ("think", request.effort.map(|effort| think(effort, request))),
        // By default, Ollama drops what does not fit into the context, before and while the model answers.
        ("truncate", Some(false.into())),
        ("shift", Some(false.into())),
        ("stream", Some(true.into())),
    ])
}

pub(super) fn set_parameter(body: &mut Value, parameter: Parameter<'_>) -> bool {
    match parameter {
        Parameter::TopP(_)
        | Parameter::Stop(_)
        | Parameter::Seed(_)
        | Parameter::PresencePenalty(_)
        | Parameter::FrequencyPenalty(_) => body["options"][parameter.name()] = parameter.value(),
        Parameter::ToolChoice(_) | Parameter::SerialCalls(_) => return false,
    }
    true
}

fn think(effort: Effort, request: &VendorRequest<'_>) -> Value {
    match effort {
        Effort::None => false.into(),
        _ if request.dialect.has(Change::EffortAsBudget) => true.into(),
        Effort::Minimal | Effort::Low => "low".into(),
        Effort::Medium => "medium".into(),
        Effort::High | Effort::Xhigh | Effort::Max => "high".into(),
    }
}

/// Pictures have no place within the text. Requests with other files do not get here.
fn opening_message(message: &VendorMessage<'_>) -> Value {
    let (mut texts, mut images) = (Vec::<&str>::new(), Vec::new());
    for part in &message.parts {
        match part {
            VendorPart::Text(text) => texts.push(text),
            VendorPart::File(file) => images.push(Value::String(file.placeholder())),
        }
    }
    fields([
        ("role", Some(message.role().into())),
        ("content", Some(texts.join("\n\n").into())),
        ("images", (!images.is_empty()).then(|| images.into())),
    ])
}

pub(super) fn turn(turn: &PastTurn<'_>) -> Vec<Value> {
    let calls = turn.calls.iter();
    let calls =
        calls.map(|call| json!({"id": call.id, "function": {"name": call.tool, "arguments": call.object()}}));
    let calls: Vec<Value> = calls.collect();
    let mut message = json!({"role": "assistant", "content": turn.text, "tool_calls": calls});
    add(&mut message, turn.vendor_data);
    let results = turn.calls.iter();
    let results = results.map(|call| {
        let images: Vec<String> = call.result.files().map(File::placeholder).collect();
        let mut result = json!({"role": "tool", "tool_name": call.tool, "tool_call_id": call.id,
             "content": call.result.text()});
        if !images.is_empty() {
            result["images"] = images.into();
        }
        result
    });
    [message].into_iter().chain(results).chain(turn.later.iter().map(opening_message)).collect()
}

#[derive(Debug, Deserialize)]
pub(super) struct Line {
    message: Option<Message>,
    done: Option<bool>,
    done_reason: Option<String>,
    #[serde(default, deserialize_with = "tokens")]
    prompt_eval_count: Option<u64>,
    #[serde(default, deserialize_with = "tokens")]
    eval_count: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Message {
    content: Option<String>,
    thinking: Option<String>,
    tool_calls: Option<Vec<ToolCall>>,
}

#[derive(Debug, Deserialize)]
struct ToolCall {
    id: Option<String>,
    function: Option<Function>,
}

#[derive(Debug, Deserialize)]
struct Function {
    name: Option<String>,
    arguments: Option<Value>,
}

pub(super) fn read(line: Line, answer: &mut Answer) {
    if answer.cutting == Cutting::Unknown {
        answer.cutting = Cutting::Forbidden;
    }
    if let Some(message) = line.message {
        answer.add_text(&message.content.unwrap_or_default());
        if let Some(thought) = message.thinking {
            answer.note_reasoning(&thought);
            answer.keep_text("thinking", &thought);
        }
        // Calls are never split across lines.
        for ToolCall { id, function } in message.tool_calls.into_iter().flatten() {
            let Some(function) = function else { continue };
            answer.add_call(Call {
                id: id.unwrap_or_default(),
                tool: function.name.unwrap_or_default(),
                arguments: function.arguments.map(|of| of.to_string()).unwrap_or_default(),
                ..Call::default()
            });
        }
    }
    answer.usage.update(Counts {
        sent: line.prompt_eval_count,
        received: line.eval_count,
        ..Counts::default()
    });
    if line.done == Some(true) {
        answer.has_ended = true;
        // Older servers do not send a reason.
        let reason = line.done_reason.as_deref().unwrap_or("stop");
        answer.finish_reason.get_or_insert_with(|| FinishReason::parse(reason));
    }
}
