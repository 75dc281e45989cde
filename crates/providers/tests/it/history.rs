//! Earlier turns go back as the model wrote them, and stay as they were sent.

use std::collections::HashSet;

use providers::{Request, Turn, Wire};
use serde_json::{Value, json};

use crate::{
    answers::message,
    tools::{conversation, published, results, with_tool},
    wires::{Vendor, WIRES, always, events},
};

/// Asks, and returns the turn as the next request has it: stored, read again, and with results.
async fn next_turn(vendor: &Vendor, wire: Wire, request: &Request) -> Turn {
    let turn = vendor.ask(wire, request).await.unwrap().tool_calls.unwrap();
    Turn { results: results(), ..serde_json::from_value(serde_json::to_value(&turn).unwrap()).unwrap() }
}

/// The messages with which an answer is sent back.
async fn sent_back(wire: Wire, answer: Vec<String>) -> Value {
    let vendor = always(answer).await;
    let turn = next_turn(&vendor, wire, &with_tool()).await;
    vendor.ask(wire, &Request { turns: vec![turn.into()], ..with_tool() }).await.unwrap();
    conversation(&vendor.seen(1).body)
}

#[tokio::test]
async fn blocks_go_back_unchanged_and_in_order() {
    let call = |id: &str| json!({"type": "tool_use", "id": id, "name": "orders", "input": {"id": "7"}});
    let text = |text: &str| json!({"type": "text", "text": text});
    let long = json!({"type": "thinking", "thinking": "é".repeat(200 << 10), "signature": "x2"});
    let blocks = json!([text("Fírst."), {"type": "thinking", "thinking": "", "signature": "x1"}, call("a"),
        {"type": "redacted_thinking", "data": "x"}, text("Second."), text("Third."), long, call("b")]);
    let answer = json!({"content": blocks, "stop_reason": "tool_use"});
    assert!(sent_back(Wire::Anthropic, events(&[answer])).await[0]["content"] == blocks);

    let thought = |id: &str| json!({"type": "reasoning", "id": id, "summary": [], "encrypted_content": id});
    let call =
        |id: &str| json!({"type": "function_call", "call_id": id, "name": "orders", "arguments": "{}"});
    let items = |said| json!([thought("r1"), call("a"), said, thought("r2"), call("b")]);
    let answer = json!({"object": "response", "status": "completed", "output": items(message("Also.", Some("commentary")))});
    let back = sent_back(Wire::Responses, events(&[answer])).await;
    let expected = items(json!({"role": "assistant", "content": "Also.", "phase": "commentary"}));
    assert_eq!(json!(back.as_array().unwrap()[..5]), expected);

    let call = json!({"name": "orders", "args": {}});
    let parts = json!([{"text": "hm", "thought": true, "thoughtSignature": "x0"}, {"text": "First."},
        {"functionCall": call, "thoughtSignature": "x1"}, {"text": "Then.", "thoughtSignature": "x2"},
        {"functionCall": call}, {"text": "", "thoughtSignature": "x3"}]);
    let answer = json!({"candidates": [{"content": {"parts": parts}, "finishReason": "STOP"}]});
    assert_eq!(sent_back(Wire::Gemini, events(&[answer])).await[0]["parts"], parts);

    let details = json!([{"type": "reasoning.encrypted", "index": 0, "data": "x1"},
        {"type": "reasoning.encrypted", "index": 0, "data": "x2"}]);
    let content = json!([{"type": "thinking", "thinking": [text("hm")]}, text("First.")]);
    let delta = json!({"content": content, "reasoning": "hm", "reasoning_details": details,
        "tool_calls": [{"id": "a", "type": "function", "function": {"name": "orders", "arguments": "{}"}}]});
    let answer = json!({"choices": [{"delta": delta, "finish_reason": "tool_calls"}]});
    let back = sent_back(Wire::OpenAi, events(&[answer])).await;
    assert!(delta.as_object().unwrap().iter().all(|(name, value)| back[0][name] == *value), "{back}");
}

#[tokio::test]
async fn a_history_with_corrections_only_grows() {
    for wire in WIRES {
        let vendor = always(published(wire)).await;
        let mut request = Request { json: true, ..with_tool() };
        for correction in ["no such tool", "", "no such argument", ""] {
            request.correction = correction.into();
            let turn = next_turn(&vendor, wire, &request).await;
            request.turns.push(turn.into());
        }
        let messages = |body: &Value| {
            ["messages", "input", "contents"].iter().find_map(|name| body[name].as_array().cloned())
        };
        let sent: Vec<Vec<Value>> = vendor.bodies().iter().filter_map(messages).collect();
        assert!(sent.windows(2).all(|pair| pair[1].starts_with(&pair[0])), "{wire:?}: {sent:#?}");
        let last = json!(sent[3]).to_string();
        assert!(last.contains("no such tool") && last.contains("no such argument"), "{wire:?}: {last}");
    }
}

#[tokio::test]
async fn every_call_has_an_id_of_its_own_whatever_the_vendor_sent() {
    /// All values of the fields in which wire formats have the id of a call or of its result.
    fn ids<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
        let names = ["id", "call_id", "tool_call_id", "tool_use_id"];
        found.extend(names.iter().filter_map(|name| value[*name].as_str()));
        let inner = value
            .as_array()
            .into_iter()
            .flatten()
            .chain(value.as_object().into_iter().flat_map(|of| of.values()));
        inner.for_each(|value| ids(value, found));
    }
    for (wire, id) in WIRES.into_iter().flat_map(|wire| ["", "same", "0000c0001"].map(|id| (wire, id))) {
        let two = |call: &dyn Fn(Value) -> Value| json!([call(json!({"n": 1})), call(json!({"n": 2}))]);
        let functions =
            two(&|arguments| json!({"id": id, "function": {"name": "orders", "arguments": arguments}}));
        let answer = match wire {
            Wire::OpenAi => {
                json!({"choices": [{"message": {"tool_calls": functions}, "finish_reason": "tool_calls"}]})
            }
            Wire::Ollama => json!({"message": {"tool_calls": functions}, "done": true}),
            Wire::Responses => {
                json!({"object": "response", "status": "completed", "output": two(&|arguments| {
                    json!({"type": "function_call", "call_id": id, "name": "orders", "arguments": arguments.to_string()})
                })})
            }
            Wire::Anthropic => json!({"stop_reason": "tool_use",
                "content": two(&|input| json!({"type": "tool_use", "id": id, "name": "orders", "input": input}))}),
            Wire::Gemini => json!({"candidates": [{"finishReason": "STOP", "content": {
                "parts": two(&|args| json!({"functionCall": {"id": id, "name": "orders", "args": args}}))}}]}),
        };
        let vendor = always(vec![answer.to_string()]).await;
        let turn = next_turn(&vendor, wire, &with_tool()).await;
        vendor.ask(wire, &Request { turns: vec![turn.into(); 2], ..with_tool() }).await.unwrap();
        let (back, mut found) = (conversation(&vendor.seen(1).body), Vec::new());
        ids(&back, &mut found);
        let distinct: HashSet<_> = found.iter().filter(|id| !id.is_empty()).collect();
        assert_eq!((found.len(), distinct.len()), (8, 4), "{wire:?}: {back}");
    }
}

#[tokio::test]
async fn a_turn_that_release_0_3_stored_is_sent_back() {
    let stored = r#"{"text":"Let me see.","calls":[{"id":"a","tool":"orders","arguments":"{}"}],
        "by":"anthropic  acme::coder-max","besides":{"thoughts":[{"type":"thinking","thinking":"hm","signature":"x1"}]}}"#;
    let turn = Turn { results: results(), ..serde_json::from_str(stored).unwrap() };
    let vendor = always(published(Wire::Anthropic)).await;
    vendor.ask(Wire::Anthropic, &Request { turns: vec![turn.into()], ..with_tool() }).await.unwrap();
    let expected = json!([{"type": "thinking", "thinking": "hm", "signature": "x1"}, {"type": "text", "text": "Let me see."},
        {"type": "tool_use", "id": "a", "name": "orders", "input": {}}]);
    assert_eq!(conversation(&vendor.seen(0).body)[0]["content"], expected);
}
