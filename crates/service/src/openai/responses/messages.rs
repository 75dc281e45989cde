//! The items of a request, as the messages of a chat.

use std::collections::BTreeSet;

use api::openai::Object;
use serde_json::{Value, json};

use crate::openai::{Result, unsupported, wrong};

/// The `name` that marks the message with the instructions, which a later response does not inherit.
const INSTRUCTIONS: &str = "instructions";

/// The index of the item that a message begins with; `None` if the message is not from `input`.
pub(super) type Origin = Option<usize>;

#[derive(Debug, Default)]
pub(super) struct Messages {
    list: Vec<(Origin, Value)>,
    /// The ids of the calls that have no output yet.
    open: BTreeSet<String>,
    /// Where in the list the message with those calls is.
    caller: usize,
    /// Messages that wait for those outputs, because a chat allows nothing between a call and its result.
    later: Vec<(Origin, Value)>,
}

impl Messages {
    pub(super) fn new(instructions: Option<String>) -> Self {
        let message = |text: String| (None, json!({"role": "system", "name": INSTRUCTIONS, "content": text}));
        Self {
            list: instructions.filter(|text| !text.is_empty()).map(message).into_iter().collect(),
            ..Self::default()
        }
    }

    /// Adds the messages that an earlier response has answered, and its output.
    pub(super) fn continue_from(&mut self, earlier: Vec<Value>, output: Vec<Value>) -> Result<()> {
        let is_inherited = |message: &Value| message["role"] != "system" || message["name"] != INSTRUCTIONS;
        self.list.extend(earlier.into_iter().filter(is_inherited).map(|message| (None, message)));
        output.into_iter().try_for_each(|item| self.add(None, item))
    }

    /// Adds the items of `input`, and returns all messages and their origins.
    pub(super) fn finish(mut self, items: Vec<Value>) -> Result<(Vec<Origin>, Vec<Value>)> {
        items.into_iter().enumerate().try_for_each(|(index, item)| self.add(Some(index), item))?;
        match self.open.first() {
            Some(id) => Err(wrong("input", &format!("a `function_call_output` for the call {id:.128}"))),
            None => Ok(self.list.into_iter().unzip()),
        }
    }

    fn add(&mut self, origin: Origin, item: Value) -> Result<()> {
        let Value::Object(mut item) = item else { return Err(wrong(&path(origin, ""), "an object")) };
        match field(&mut item, "type").as_str() {
            None | Some("message") => self.add_message(origin, item),
            Some("function_call") => self.add_call(origin, item)?,
            Some("function_call_output") => self.add_output(origin, item)?,
            // No response here has any. Only the vendor that has written one could read it.
            Some("reasoning") => {}
            Some(_) => return Err(unsupported(&path(origin, ".type"))),
        }
        Ok(())
    }

    fn add_message(&mut self, origin: Origin, mut item: Object) {
        let (role, content) = (field(&mut item, "role"), as_content(field(&mut item, "content")));
        if role == "assistant" && !self.open.is_empty() {
            // It was written along with the calls.
            let written = &mut self.list[self.caller].1["content"];
            let mut all = parts(written.take());
            all.extend(parts(content));
            *written = all.into();
        } else {
            let list = if self.open.is_empty() { &mut self.list } else { &mut self.later };
            list.push((origin, Value::from_iter([("role", role), ("content", content)])));
        }
    }

    fn add_call(&mut self, origin: Origin, mut item: Object) -> Result<()> {
        let mut text = |name: &str| match field(&mut item, name) {
            Value::String(text) => Ok(text),
            _ => Err(wrong(&path(origin, &format!(".{name}")), "a string")),
        };
        let (id, name, arguments) = (text("call_id")?, text("name")?, text("arguments")?);
        if self.open.is_empty() {
            if self.list.last().is_none_or(|(_, last)| last["role"] != "assistant") {
                self.list.push((origin, json!({"role": "assistant", "content": null})));
            }
            self.caller = self.list.len() - 1;
        }
        let call = json!({"id": id, "type": "function", "function": {"name": name, "arguments": arguments}});
        if !self.open.insert(id) {
            return Err(wrong(&path(origin, ".call_id"), "an id that no other call of the answer has"));
        }
        match &mut self.list[self.caller].1["tool_calls"] {
            Value::Array(calls) => calls.push(call),
            none => *none = vec![call].into(),
        }
        Ok(())
    }

    fn add_output(&mut self, origin: Origin, mut item: Object) -> Result<()> {
        let (id, content) = (field(&mut item, "call_id"), as_content(field(&mut item, "output")));
        if !id.as_str().is_some_and(|id| self.open.remove(id)) {
            return Err(wrong(
                &path(origin, ".call_id"),
                "the id of an earlier `function_call` without an output",
            ));
        }
        if content.is_null() {
            return Err(wrong(&path(origin, ".output"), "a string or a list of parts"));
        }
        let message = Value::from_iter([("role", json!("tool")), ("tool_call_id", id), ("content", content)]);
        self.list.push((origin, message));
        if self.open.is_empty() {
            self.list.append(&mut self.later);
        }
        Ok(())
    }
}

/// Where a part of an item is, for an error.
pub(super) fn path(origin: Origin, within: &str) -> String {
    origin.map_or_else(|| "input".to_owned(), |index| format!("input[{index}]{within}"))
}

fn field(item: &mut Object, name: &str) -> Value {
    item.get_mut(name).map(Value::take).unwrap_or_default()
}

/// Gives texts the shape that they have in a chat, which workflows expect. Files are read in either shape.
fn as_content(mut content: Value) -> Value {
    for part in content.as_array_mut().into_iter().flatten() {
        if matches!(part["type"].as_str(), Some("input_text" | "output_text")) {
            *part = text_part(part["text"].take());
        }
    }
    content
}

fn parts(content: Value) -> Vec<Value> {
    match content {
        Value::Null => Vec::new(),
        Value::Array(parts) => parts,
        text => vec![text_part(text)],
    }
}

fn text_part(text: Value) -> Value {
    Value::from_iter([("type", json!("text")), ("text", text)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(id: &str) -> Value {
        json!({"type": "function_call", "call_id": id, "name": "look", "arguments": "{}"})
    }

    fn output(id: &str) -> Value {
        json!({"type": "function_call_output", "call_id": id, "output": id})
    }

    fn said(role: &str, text: &str) -> Value {
        json!({"role": role, "content": text})
    }

    #[test]
    fn results_follow_their_calls_whatever_is_between_them() {
        let reasoning = json!({"type": "reasoning", "summary": []});
        let (before, after) = (said("assistant", "before"), said("assistant", "after"));
        let items = vec![
            said("user", "1"),
            reasoning,
            before,
            call("a"),
            after,
            call("b"),
            output("b"),
            said("user", "2"),
            output("a"),
        ];
        let (origins, messages) = Messages::default().finish(items).unwrap();
        assert_eq!(origins, [0, 2, 6, 8, 7].map(Some));
        assert_eq!(messages[1]["content"], json!([text_part("before".into()), text_part("after".into())]));
        assert_eq!(messages[1]["tool_calls"][1]["id"], "b");
        assert_eq!(messages[3], json!({"role": "tool", "tool_call_id": "a", "content": "a"}));
    }

    #[test]
    fn a_continuation_has_open_calls_and_only_its_own_instructions() {
        let first =
            Messages::new(Some("old".to_owned())).finish(vec![said("system", "kept"), said("user", "1")]);
        let mut next = Messages::new(Some("new".to_owned()));
        next.continue_from(first.unwrap().1, vec![call("a")]).unwrap();
        let (_, messages) = next.finish(vec![output("a")]).unwrap();
        let contents: Value = messages.iter().map(|message| message["content"].clone()).collect();
        assert_eq!(contents, json!(["new", "kept", "1", null, "a"]));
    }

    #[test]
    fn a_wrong_item_is_named() {
        for (items, parameter) in [
            (vec![json!("hello")], "input[0]"),
            (vec![call("a")], "input"),
            (vec![call("a"), call("a")], "input[1].call_id"),
            (vec![call("a"), output("b")], "input[1].call_id"),
            (vec![json!({"type": "function_call", "call_id": "a"})], "input[0].name"),
            (vec![json!({"type": "web_search_call"})], "input[0].type"),
        ] {
            assert_eq!(Messages::default().finish(items).unwrap_err().param.as_deref(), Some(parameter));
        }
    }
}
