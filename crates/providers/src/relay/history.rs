//! Reads a client's messages. Its earlier tool calls become turns, which every wire format writes in its own way.

use serde_json::Value;

use super::{InvalidParameter, parse::Parsed};
use crate::{
    Content, Message, Request, Role, SharedTurn, ToolCall, ToolResult, Turn, message::parse_message,
};

/// Adds the messages to a request that has its tools.
pub(super) fn read(messages: Value, request: &mut Request) -> Parsed<()> {
    let Value::Array(messages) = messages else {
        return Err(InvalidParameter::wrong("messages", "expected a list of {role, content}"));
    };
    // Vendors refuse earlier calls in a request without tools. There they stay in the messages, as text.
    let has_tools = !request.tools.is_empty();
    for (index, mut given) in messages.into_iter().enumerate() {
        let path = format!("messages[{index}]");
        check_effects(&given, &path)?;
        if has_tools && given["role"] == "tool" {
            add_result(given, &path, request.turns.last_mut().map(SharedTurn::to_mut))?;
        } else if has_tools && given["role"] == "assistant" && given["tool_calls"].get(0).is_some() {
            let calls = calls(&given["tool_calls"].take(), &path)?;
            let text = if given["content"].is_null() {
                String::new()
            } else {
                joined(&message(given, &path)?.content)
            };
            // A call whose result is missing has failed.
            let results = vec![ToolResult { failed: true, ..ToolResult::default() }; calls.len()];
            request.turns.push(Turn { text, calls, results, ..Turn::default() }.into());
        } else {
            let message = message(given, &path)?;
            match request.turns.last_mut() {
                _ if message.content.is_empty() => {}
                Some(turn) if message.role != Role::System => turn.to_mut().later.push(message),
                _ => request.messages.push(message),
            }
        }
    }
    if request.messages.iter().all(|message| message.role == Role::System) {
        return Err(InvalidParameter::wrong("messages", "expected a message of the user that is not empty"));
    }
    if request.turns.iter().flat_map(|turn| &turn.results).any(|result| result.failed) {
        let reason = "expected a message with the role `tool` for each of the assistant's `tool_calls`";
        return Err(InvalidParameter::wrong("messages", reason));
    }
    Ok(())
}

/// Refuses the parts of a message that no model would see.
fn check_effects(message: &Value, path: &str) -> Parsed<()> {
    let found = ["audio", "function_call"].into_iter().find(|name| !message[name].is_null());
    found.map_or(Ok(()), |name| Err(InvalidParameter::unsupported(&format!("{path}.{name}"))))
}

fn message(given: Value, path: &str) -> Parsed<Message> {
    // Only one wire format has a field for the name of a participant.
    let name =
        given["name"].as_str().filter(|_| given["role"] == "user").map(|name| format!("[from {name}]"));
    let mut message = parse_message(given)
        .map_err(|error| InvalidParameter::wrong(&format!("{path}{}", error.path), error.reason))?;
    message.content.splice(..0, name.map(Content::Text));
    Ok(message)
}

fn joined(content: &[Content]) -> String {
    content.iter().filter_map(Content::text).collect::<Vec<_>>().join("\n\n")
}

fn calls(given: &Value, path: &str) -> Parsed<Vec<ToolCall>> {
    let call = |(index, call): (usize, &Value)| {
        let text = |pointer: &str| {
            call.pointer(pointer).and_then(Value::as_str).map(str::to_owned).ok_or_else(|| {
                let path = format!("{path}.tool_calls[{index}]{}", pointer.replace('/', "."));
                InvalidParameter::wrong(&path, "expected a string")
            })
        };
        let (id, tool, arguments) = (text("/id")?, text("/function/name")?, text("/function/arguments")?);
        Ok(ToolCall { id, tool, arguments, vendor_data: Value::Null })
    };
    given.as_array().into_iter().flatten().enumerate().map(call).collect()
}

fn add_result(mut given: Value, path: &str, turn: Option<&mut Turn>) -> Parsed<()> {
    let result = turn.filter(|turn| turn.later.is_empty()).and_then(|turn| {
        let mut pairs = turn.calls.iter().zip(&mut turn.results);
        pairs.find(|(call, result)| result.failed && given["tool_call_id"] == call.id)
    });
    let Some((_, result)) = result else {
        let reason = "expected the id of a call without a result in the assistant's last message";
        return Err(InvalidParameter::wrong(&format!("{path}.tool_call_id"), reason));
    };
    // Only the user's messages may have files. `name` is the tool's here.
    (given["role"], given["name"]) = ("user".into(), Value::Null);
    let mut content = message(given, path)?.content;
    let rest = content.split_off(content.iter().take_while(|part| part.text().is_some()).count());
    *result = ToolResult { text: joined(&content), rest, failed: false };
    Ok(())
}
