//! Tools in every wire format.
//!
//! Calls are parsed from each vendor's published format, and sent back with their results in the next turn.

use providers::{Request, Tool, ToolCall, ToolResult, Turn, Wire};
use serde_json::{Value, json};

use crate::wires::{WIRES, always, events, request};

pub(crate) fn with_tool() -> Request {
    let arguments = json!({"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}}});
    let orders = Tool { name: "orders".into(), description: "Looks up an order.".into(), arguments };
    Request { tools: vec![orders], ..request() }
}

/// An answer with a little text and two tool calls, in each vendor's published format.
pub(crate) fn published(wire: Wire) -> Vec<String> {
    match wire {
        Wire::OpenAi => {
            let call = |index: u64, id: &str| {
                json!({"index": index, "id": id, "type": "function",
                "function": {"name": "orders", "arguments": ""}})
            };
            let more = |index: u64, text: &str| json!({"index": index, "function": {"arguments": text}});
            let chunk = |delta: Value, reason: Value| json!({"choices": [{"index": 0, "delta": delta, "finish_reason": reason}]});
            let calls = |call: Value| chunk(json!({"tool_calls": [call]}), json!(null));
            let mut pieces = events(&[
                chunk(json!({"role": "assistant", "content": null, "reasoning_content": "h"}), json!(null)),
                chunk(json!({"reasoning_content": "m"}), json!(null)),
                chunk(json!({"content": "Let me see."}), json!(null)),
                calls(call(0, "call_a")),
                calls(more(0, "{\"id\":")),
                calls(more(0, "\"7\"}")),
                calls(call(1, "call_b")),
                calls(more(1, "{\"id\":\"8\"}")),
                chunk(json!({}), json!("tool_calls")),
            ]);
            pieces.push("data: [DONE]\n\n".into());
            pieces
        }
        Wire::Responses => {
            let call = |id: &str, arguments: &str| {
                json!({"type": "function_call", "id": "fc", "call_id": id, "name": "orders",
                "arguments": arguments, "status": "completed"})
            };
            let said =
                json!({"type": "message", "content": [{"type": "output_text", "text": "Let me see."}]});
            let output = json!([{"type": "reasoning", "id": "rs", "summary": [], "encrypted_content": "x1"}, said,
                call("call_a", "{\"id\":\"7\"}"), call("call_b", "{\"id\":\"8\"}")]);
            events(&[
                json!({"type": "response.output_text.delta", "delta": "Let me see."}),
                json!({"type": "response.function_call_arguments.delta", "delta": "{\"id\""}),
                json!({"type": "response.completed", "response": {"object": "response", "status": "completed",
                    "error": null, "output": output}}),
            ])
        }
        Wire::Anthropic => {
            let start = |index: u64, block: Value| json!({"type": "content_block_start", "index": index, "content_block": block});
            let delta = |index: u64, delta: Value| json!({"type": "content_block_delta", "index": index, "delta": delta});
            let input = |text: &str| json!({"type": "input_json_delta", "partial_json": text});
            let call = |id: &str| json!({"type": "tool_use", "id": id, "name": "orders", "input": {}});
            events(&[
                start(0, json!({"type": "thinking", "thinking": "", "signature": ""})),
                delta(0, json!({"type": "thinking_delta", "thinking": "hm"})),
                delta(0, json!({"type": "signature_delta", "signature": "x1"})),
                start(1, json!({"type": "text", "text": ""})),
                delta(1, json!({"type": "text_delta", "text": "Let me see."})),
                start(2, call("call_a")),
                delta(2, input("")),
                delta(2, input("{\"id\": ")),
                delta(2, input("\"7\"}")),
                start(3, call("call_b")),
                delta(3, input("{\"id\": \"8\"}")),
                json!({"type": "message_delta", "delta": {"stop_reason": "tool_use"}}),
                json!({"type": "message_stop"}),
            ])
        }
        Wire::Gemini => {
            let piece = |parts: Value| json!({"candidates": [{"content": {"role": "model", "parts": parts}, "finishReason": "STOP"}]});
            let call = |id: &str| json!({"name": "orders", "args": {"id": id}});
            events(&[
                piece(json!([{"text": "Let me see."}])),
                piece(
                    json!([{"functionCall": call("7"), "thoughtSignature": "x1"}, {"functionCall": call("8")}]),
                ),
            ])
        }
        Wire::Ollama => {
            let call = |id: &str| json!({"function": {"name": "orders", "arguments": {"id": id}}});
            let line = |message: Value, done: bool| {
                format!("{}\n", json!({"message": message, "done": done, "done_reason": "stop"}))
            };
            vec![
                line(json!({"role": "assistant", "content": "", "thinking": "hm"}), false),
                line(json!({"role": "assistant", "content": "Let me see."}), false),
                line(
                    json!({"role": "assistant", "content": "", "tool_calls": [call("7"), call("8")]}),
                    false,
                ),
                line(json!({"role": "assistant", "content": ""}), true),
            ]
        }
    }
}

/// The vendor's own turn as sent back to it: thoughts and signatures unchanged, and both results.
fn expected_messages(wire: Wire) -> Value {
    match wire {
        Wire::OpenAi => {
            let call = |id: &str, arguments: &str| {
                json!({"id": id, "type": "function",
                "function": {"name": "orders", "arguments": arguments}})
            };
            json!([
                {"role": "assistant", "content": "Let me see.", "reasoning_content": "hm",
                    "tool_calls": [call("call_a", "{\"id\":\"7\"}"), call("call_b", "{\"id\":\"8\"}")]},
                {"role": "tool", "tool_call_id": "call_a", "content": "sent"},
                {"role": "tool", "tool_call_id": "call_b", "content": "gone"},
            ])
        }
        Wire::Responses => json!([
            {"type": "reasoning", "id": "rs", "summary": [], "encrypted_content": "x1"},
            {"role": "assistant", "content": "Let me see."},
            {"type": "function_call", "call_id": "call_a", "name": "orders", "arguments": "{\"id\":\"7\"}"},
            {"type": "function_call", "call_id": "call_b", "name": "orders", "arguments": "{\"id\":\"8\"}"},
            {"type": "function_call_output", "call_id": "call_a", "output": "sent"},
            {"type": "function_call_output", "call_id": "call_b", "output": "gone"},
        ]),
        Wire::Anthropic => json!([
            {"role": "assistant", "content": [{"type": "thinking", "thinking": "hm", "signature": "x1"},
                {"type": "text", "text": "Let me see."},
                {"type": "tool_use", "id": "call_a", "name": "orders", "input": {"id": "7"}},
                {"type": "tool_use", "id": "call_b", "name": "orders", "input": {"id": "8"}}]},
            {"role": "user", "content": [
                {"type": "tool_result", "tool_use_id": "call_a", "content": "sent", "is_error": false},
                {"type": "tool_result", "tool_use_id": "call_b", "content": "gone", "is_error": true}]},
        ]),
        Wire::Gemini => json!([
            {"role": "model", "parts": [{"text": "Let me see."},
                {"functionCall": {"name": "orders", "args": {"id": "7"}}, "thoughtSignature": "x1"},
                {"functionCall": {"name": "orders", "args": {"id": "8"}}}]},
            {"role": "user", "parts": [
                {"functionResponse": {"name": "orders", "response": {"output": "sent"}}},
                {"functionResponse": {"name": "orders", "response": {"error": "gone"}}}]},
        ]),
        Wire::Ollama => {
            let call = |id: &str, order: &str| json!({"id": id, "function": {"name": "orders", "arguments": {"id": order}}});
            json!([
                {"role": "assistant", "content": "Let me see.", "thinking": "hm",
                    "tool_calls": [call("0000c0000", "7"), call("0000c0001", "8")]},
                {"role": "tool", "tool_name": "orders", "tool_call_id": "0000c0000", "content": "sent"},
                {"role": "tool", "tool_name": "orders", "tool_call_id": "0000c0001", "content": "gone"},
            ])
        }
    }
}

pub(crate) fn results() -> Vec<ToolResult> {
    let result = |text: &str, failed| ToolResult { text: text.into(), failed, ..ToolResult::default() };
    vec![result("sent", false), result("gone", true)]
}

/// The messages after the system prompt and the first user message.
pub(crate) fn conversation(body: &Value) -> Value {
    let messages = ["messages", "input", "contents"].iter().find_map(|name| body[name].as_array()).unwrap();
    let first = messages.iter().position(|message| message["role"] == "user").unwrap();
    messages[first + 1..].iter().cloned().collect()
}

#[tokio::test]
async fn tool_calls_round_trip_in_every_wire_format() {
    for wire in WIRES {
        let vendor = always(published(wire)).await;
        let completion = vendor.ask(wire, &with_tool()).await;
        let completion = completion.unwrap_or_else(|error| panic!("{wire:?}: {error}"));
        let mut turn = completion.tool_calls.unwrap();
        assert_eq!((turn.text.as_str(), completion.text.as_str()), ("Let me see.", ""), "{wire:?}");
        let id = |arguments: &str| serde_json::from_str::<Value>(arguments).unwrap()["id"].clone();
        let calls = turn.calls.iter().map(|call| (call.tool.as_str(), id(&call.arguments)));
        assert!(calls.eq([("orders", json!("7")), ("orders", json!("8"))]), "{wire:?}: {turn:?}");
        let offered = vendor.seen(0).body["tools"].to_string();
        assert!(
            offered.contains("\"orders\"") && offered.contains("\"required\":[\"id\"]"),
            "{wire:?}: {offered}"
        );

        // Turns are stored as JSON and must survive it.
        turn = serde_json::from_value(serde_json::to_value(&turn).unwrap()).unwrap();
        turn.results = results();
        let next = Request { turns: vec![turn.into()], ..with_tool() };
        vendor.ask(wire, &next).await.unwrap();
        assert_eq!(conversation(&vendor.seen(1).body), expected_messages(wire), "{wire:?}");
    }
}

/// After a fallback, the next vendor gets the earlier turns in its own format, without the reasoning and
/// signatures that only the first vendor can read.
#[tokio::test]
async fn turns_of_another_vendor_are_sent_without_its_reasoning() {
    let call = |id: &str| ToolCall {
        id: id.into(),
        tool: "orders".into(),
        arguments: "{\"id\":\"7\"}".into(),
        vendor_data: json!({"thoughtSignature": "secret"}),
    };
    let turn = Turn {
        calls: vec![call("toolu_01-with.dots"), call("")],
        origin: "gemini other".into(),
        vendor_data: json!({"thoughts": ["secret"], "reasoning": ["secret"], "thinking": "secret"}),
        results: results(),
        ..Turn::default()
    };
    let correction = "it is not JSON";
    let next = Request { turns: vec![turn.into()], correction: correction.into(), json: true, ..with_tool() };
    for wire in WIRES {
        let vendor = always(published(wire)).await;
        vendor.ask(wire, &next).await.unwrap();
        let body = vendor.seen(0).body.to_string();
        assert!(!body.contains("secret") && !body.contains("with.dots"), "{wire:?}: {body}");
        assert!(body.contains("sent") && body.contains("gone"), "{wire:?}: {body}");
        // The correction comes last, and no forced output format keeps the model from calling tools.
        let last = conversation(&vendor.seen(0).body).as_array().unwrap().last().unwrap().to_string();
        assert!(last.contains(correction), "{wire:?}: {last}");
        assert!(!body.contains("response_format") && !body.contains("responseMimeType"), "{wire:?}: {body}");
    }
}

#[tokio::test]
async fn call_to_a_tool_that_was_not_offered_is_an_error() {
    let call = json!({"index": 0, "id": "a", "function": {"name": "orders", "arguments": "{\"id\": 7"}});
    let pieces = events(&[json!({"choices": [{"delta": {"tool_calls": [call]}, "finish_reason": "stop"}]})]);
    // Malformed arguments are not an error here: the caller checks them.
    let completion = always(pieces.clone()).await.ask(Wire::OpenAi, &with_tool()).await.unwrap();
    let turn = completion.tool_calls.unwrap();
    assert_eq!(turn.calls[0].arguments, "{\"id\": 7");
    let error = always(pieces).await.ask(Wire::OpenAi, &request()).await.unwrap_err();
    assert_eq!(error.code, "unexpected_tool_call");
}

/// Chunks of reasoning are merged before they are sent back.
///
/// Thousands of them must neither bloat the next request nor make the call fail.
#[tokio::test]
async fn reasoning_chunks_are_merged() {
    let think = |text: &str| {
        let detail = json!({"type": "reasoning.text", "index": 0, "text": text, "signature": null});
        json!({"choices": [{"delta": {"reasoning_details": [detail]}, "finish_reason": null}]})
    };
    let signed = json!({"type": "reasoning.text", "index": 0, "signature": "x1"});
    let call = json!({"index": 0, "id": "a", "function": {"name": "orders", "arguments": "{}"}});
    let end = json!({"choices": [{"delta": {"reasoning_details": [signed], "tool_calls": [call]}, "finish_reason": "tool_calls"}]});
    let vendor = always(events(&[think("h"), think("m"), end.clone()])).await;
    let turn = vendor.ask(Wire::OpenAi, &with_tool()).await.unwrap().tool_calls.unwrap();
    let whole = json!([{"type": "reasoning.text", "index": 0, "text": "hm", "signature": "x1"}]);
    assert_eq!(turn.vendor_data["reasoning_details"], whole);
    let long = vec![think(&"h".repeat(1_000)); 2_000];
    let vendor = always(events(&[long, vec![end]].concat())).await;
    let turn = vendor.ask(Wire::OpenAi, &with_tool()).await.unwrap().tool_calls.unwrap();
    assert!(turn.calls.len() == 1 && turn.vendor_data.to_string().len() < 200, "{}", turn.vendor_data);
}
