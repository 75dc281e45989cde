//! The events of a streamed response, from the chunks of its chat completion.

use serde_json::{Value, json};

use super::output::{self, COMPLETED, Head};
use crate::openai::Result;

const IN_PROGRESS: &str = "in_progress";

pub(super) struct Events {
    head: Head,
    /// The events of the current chunk.
    batch: Vec<Value>,
    next_number: u64,
    /// The text so far, while the message is open.
    text: Option<String>,
    /// The items that are done.
    items: Vec<Value>,
    ending: &'static str,
}

impl Events {
    pub(super) fn new(head: Head) -> Self {
        Self { head, batch: Vec::new(), next_number: 0, text: None, items: Vec::new(), ending: COMPLETED }
    }

    /// The events for the next chunk. All text comes before the first call, and the usage comes last.
    pub(super) fn read(&mut self, chunk: Result<Value>) -> Vec<Value> {
        if self.next_number == 0 {
            for kind in ["response.created", "response.in_progress"] {
                self.push_response(kind, self.head.response(IN_PROGRESS));
            }
        }
        match chunk {
            Ok(chunk) => self.read_chunk(chunk),
            Err(error) => {
                let response = self.head.failed(&error);
                // The reference has these fields in the event itself, but the official clients throw only at `error`.
                let mut event = response["error"].clone();
                event["error"] = response["error"].clone();
                self.push("error", event);
                self.push_response("response.failed", response);
            }
        }
        std::mem::take(&mut self.batch)
    }

    fn read_chunk(&mut self, chunk: Value) {
        let choice = &chunk["choices"][0];
        if let Some(delta) = choice["delta"]["content"].as_str() {
            self.open_message().push_str(delta);
            self.push_part("response.output_text.delta", json!({"delta": delta, "logprobs": []}));
        }
        for call in choice["delta"]["tool_calls"].as_array().into_iter().flatten() {
            self.close_message();
            self.add_call(call);
        }
        if !choice["finish_reason"].is_null() {
            self.ending = output::ending(&choice["finish_reason"]);
            if self.items.is_empty() {
                self.open_message();
            }
            self.close_message();
        }
        if !chunk["usage"].is_null() {
            let response = self.head.finished(self.ending, std::mem::take(&mut self.items), chunk);
            self.push_response(&format!("response.{}", self.ending), response);
        }
    }

    fn open_message(&mut self) -> &mut String {
        if self.text.is_none() {
            let mut item = output::message(self.head.session, "".into(), IN_PROGRESS);
            let part = std::mem::replace(&mut item["content"], json!([]))[0].take();
            self.push("response.output_item.added", json!({"output_index": 0, "item": item}));
            self.push_part("response.content_part.added", json!({"part": part}));
        }
        self.text.get_or_insert_default()
    }

    fn close_message(&mut self) {
        let Some(text) = self.text.take() else { return };
        self.push_part("response.output_text.done", json!({"text": text, "logprobs": []}));
        let item = output::message(self.head.session, text.into(), self.ending);
        self.push_part("response.content_part.done", json!({"part": item["content"][0]}));
        self.finish_item(item);
    }

    /// A call arrives whole, because its arguments may have to be checked.
    fn add_call(&mut self, call: &Value) {
        let index = self.items.len();
        let item = output::function_call(self.head.session, index, call);
        let mut empty = item.clone();
        (empty["status"], empty["arguments"]) = (IN_PROGRESS.into(), "".into());
        self.push("response.output_item.added", json!({"output_index": index, "item": empty}));
        let (id, arguments) = (&item["id"], &item["arguments"]);
        let delta = json!({"item_id": id, "output_index": index, "delta": arguments});
        self.push("response.function_call_arguments.delta", delta);
        let done =
            json!({"item_id": id, "output_index": index, "name": item["name"], "arguments": arguments});
        self.push("response.function_call_arguments.done", done);
        self.finish_item(item);
    }

    fn finish_item(&mut self, item: Value) {
        self.push("response.output_item.done", json!({"output_index": self.items.len(), "item": item}));
        self.items.push(item);
    }

    /// Adds an event about the only part of the message.
    fn push_part(&mut self, kind: &str, mut event: Value) {
        event["item_id"] = api::openai::item_id("msg", self.head.session, 0).into();
        (event["output_index"], event["content_index"]) = (0.into(), 0.into());
        self.push(kind, event);
    }

    fn push_response(&mut self, kind: &str, response: Value) {
        self.push(kind, Value::from_iter([("response", response)]));
    }

    fn push(&mut self, kind: &str, mut event: Value) {
        (event["type"], event["sequence_number"]) = (kind.into(), self.next_number.into());
        self.next_number += 1;
        self.batch.push(event);
    }
}

#[cfg(test)]
mod tests {
    use api::{ApiError, openai::Object};
    use ids::SessionId;

    use super::*;

    fn events(chunks: Vec<Result<Value>>) -> (String, Vec<Value>) {
        let mut events = Events::new(Head { session: SessionId::default(), fields: Object::new() });
        let events: Vec<Value> = chunks.into_iter().flat_map(|chunk| events.read(chunk)).collect();
        assert!(events.iter().enumerate().all(|(index, event)| event["sequence_number"] == index));
        let kinds: Vec<&str> = events.iter().map(|event| event["type"].as_str().unwrap()).collect();
        (kinds.join(" ").replace("response.", ""), events)
    }

    fn chunk(delta: &Value) -> Value {
        json!({"choices": [{"delta": delta}]})
    }

    fn last(reason: &str) -> Value {
        json!({"choices": [{"delta": {}, "finish_reason": reason}], "usage": {"prompt_tokens": 3}})
    }

    #[test]
    fn a_stream_ends_with_the_items_of_the_whole_response() {
        let calls = json!([{"id": "a", "function": {"name": "look", "arguments": "{}"}}]);
        let deltas =
            [json!({"content": "One "}), json!({"content": "moment."}), json!({"tool_calls": calls})];
        let (kinds, events) = events(deltas.iter().map(chunk).chain([last("tool_calls")]).map(Ok).collect());
        assert_eq!(
            kinds,
            "created in_progress output_item.added content_part.added output_text.delta output_text.delta \
             output_text.done content_part.done output_item.done output_item.added function_call_arguments.delta \
             function_call_arguments.done output_item.done completed"
        );
        let answer = json!({"content": "One moment.", "tool_calls": calls});
        let response = &events.last().unwrap()["response"];
        assert_eq!(response["output"], Value::from(output::items(SessionId::default(), answer, COMPLETED)));
        assert_eq!((&response["usage"]["input_tokens"], &events[10]["output_index"]), (&json!(3), &json!(1)));
    }

    #[test]
    fn a_stream_says_why_it_ends_early() {
        let (kinds, cut) = events(vec![Ok(last("length"))]);
        assert!(kinds.ends_with("output_item.done incomplete"), "{kinds}");
        assert_eq!(cut.last().unwrap()["response"]["incomplete_details"]["reason"], "max_output_tokens");
        let (kinds, failed) =
            events(vec![Ok(chunk(&json!({"content": "a"}))), Err(ApiError::invalid("no").into())]);
        assert!(kinds.ends_with("output_text.delta error failed"), "{kinds}");
        assert_eq!((&failed[5]["message"], &failed[5]["error"]["message"]), (&json!("no"), &json!("no")));
    }
}
