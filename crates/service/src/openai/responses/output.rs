//! A response and the items of its output, from the parts of a chat completion.

use api::openai::{Error, Object, item_id};
use ids::SessionId;
use serde_json::{Value, json};

use crate::openai::Chat;

pub(super) const COMPLETED: &str = "completed";
const INCOMPLETE: &str = "incomplete";

/// What all states of a response have in common.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) session: SessionId,
    pub(super) fields: Object,
}

impl Head {
    /// `fields` are those that it repeats of its request.
    pub(super) fn new(chat: &Chat, mut fields: Object) -> Self {
        fields.insert("created_at".to_owned(), chat.created.into());
        fields.insert("model".to_owned(), chat.model.as_str().into());
        Self { session: chat.id(), fields }
    }

    /// The response without any output.
    pub(super) fn response(&self, status: &str) -> Value {
        let mut response = json!({"id": self.session.to_string(), "object": "response", "status": status,
            "error": null, "incomplete_details": null, "output": [], "usage": null});
        for (name, value) in &self.fields {
            response[name] = value.clone();
        }
        response
    }

    /// `completion` is the chat completion, or its last chunk.
    pub(super) fn finished(&self, ending: &str, items: Vec<Value>, mut completion: Value) -> Value {
        let mut response = self.response(ending);
        if ending == INCOMPLETE {
            response["incomplete_details"] = json!({"reason": "max_output_tokens"});
        }
        let usage = &completion["usage"];
        response["usage"] = json!({
            "input_tokens": usage["prompt_tokens"],
            "input_tokens_details": usage["prompt_tokens_details"],
            "output_tokens": usage["completion_tokens"],
            "output_tokens_details": usage["completion_tokens_details"],
            "total_tokens": usage["total_tokens"],
        });
        (response["output"], response["orchestra"]) = (items.into(), completion["orchestra"].take());
        response
    }

    pub(super) fn failed(&self, error: &Error) -> Value {
        let mut response = self.response("failed");
        response["error"] = json!(error.body())["error"].take();
        response
    }
}

/// The status of a response whose chat completion has this finish reason.
pub(super) fn ending(finish_reason: &Value) -> &'static str {
    if *finish_reason == "length" { INCOMPLETE } else { COMPLETED }
}

/// The items for the message of a chat completion: its text, unless it has only calls, and then those.
pub(super) fn items(session: SessionId, mut answer: Value, ending: &str) -> Vec<Value> {
    let text = answer.get_mut("content").map(Value::take).filter(|text| text.is_string() && *text != "");
    let calls = answer["tool_calls"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut items = Vec::with_capacity(calls.len() + 1);
    if text.is_some() || calls.is_empty() {
        items.push(message(session, text.unwrap_or_else(|| "".into()), ending));
    }
    for call in calls {
        items.push(function_call(session, items.len(), call));
    }
    items
}

/// The first item of an output.
pub(super) fn message(session: SessionId, text: Value, status: &str) -> Value {
    let mut item = json!({"type": "message", "id": item_id("msg", session, 0), "status": status,
        "role": "assistant", "content": [{"type": "output_text", "annotations": [], "logprobs": []}]});
    item["content"][0]["text"] = text;
    item
}

pub(super) fn function_call(session: SessionId, index: usize, call: &Value) -> Value {
    json!({"type": "function_call", "id": item_id("fc", session, index), "status": COMPLETED,
        "call_id": call["id"], "name": call["function"]["name"], "arguments": call["function"]["arguments"]})
}
