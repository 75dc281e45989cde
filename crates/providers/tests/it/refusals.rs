//! What a model refuses is left out or moved into the prompt, and the call says so.

use std::sync::Arc;

use axum::{http::StatusCode, response::IntoResponse as _};
use providers::{Provider as _, Request, Turn, Wire, parse_chat};
use serde_json::{Value, json};

use crate::{
    tools::{self, results, with_tool},
    wires::{Vendor, WIRES, always, events, failing, published, request, streamed},
};

/// A vendor that refuses some requests with a message, and answers the others.
async fn refusing(wire: Wire, message: &'static str, refuses: fn(&Value) -> bool) -> Vendor {
    let script = move |_: usize, body: &Value| {
        if !refuses(body) {
            return streamed(published(wire).0, false);
        }
        let error = json!({"error": {"type": "invalid_request_error", "message": message}});
        (StatusCode::BAD_REQUEST, error.to_string()).into_response()
    };
    Vendor::start(Arc::new(script)).await
}

/// Whether a request has a field with this name. Texts that quote it do not count.
fn has(body: &Value, name: &str) -> bool {
    body.to_string().contains(&format!("\"{name}\":"))
}

#[tokio::test]
async fn a_refused_temperature_is_left_out_on_every_wire() {
    for wire in WIRES {
        let vendor =
            refusing(wire, "`temperature` is deprecated for this model.", |body| has(body, "temperature"))
                .await;
        let provider = vendor.provider(wire);
        for requests in [2, 3] {
            let completion = provider.complete(&request()).await.unwrap();
            assert_eq!(completion.adjustments, ["temperature was refused, and left out"], "{wire:?}");
            assert_eq!(vendor.bodies().len(), requests, "{wire:?}");
        }
    }
}

#[tokio::test]
async fn a_refusal_inside_a_stream_counts_too() {
    let script = |_: usize, body: &Value| {
        let refusal = events(&[json!({"error": {"code": 400, "message": "temperature is not supported"}})]);
        streamed(if has(body, "temperature") { refusal } else { published(Wire::OpenAi).0 }, false)
    };
    let completion = Vendor::start(Arc::new(script)).await.ask(Wire::OpenAi, &request()).await.unwrap();
    assert_eq!(completion.adjustments.len(), 1);
}

#[tokio::test]
async fn one_refused_schema_changes_nothing_for_another() {
    for wire in WIRES {
        let vendor = refusing(wire, "The schema is too complex.", |body| has(body, "maxProperties")).await;
        let provider = vendor.provider(wire);
        let with = |schema: Value| Request { schema: Some(schema), json: true, ..request() };
        let refused = provider.complete(&with(json!({"type": "object", "maxProperties": 7}))).await.unwrap();
        assert!(refused.adjustments[0].contains("only in the prompt"), "{wire:?}: {refused:?}");
        assert!(vendor.bodies().pop().unwrap().to_string().contains("maxProperties"), "{wire:?}");
        let other = provider.complete(&with(json!({"type": "object", "minProperties": 1}))).await.unwrap();
        assert!(
            other.adjustments.is_empty() && has(&vendor.bodies().pop().unwrap(), "minProperties"),
            "{wire:?}"
        );
    }
}

#[tokio::test]
async fn a_refused_schema_of_a_tool_moves_into_the_prompt() {
    let mut asked = with_tool();
    asked.tools[0].arguments = json!({"type": "object", "anyOf": [{"required": ["number"]}, {"required": ["mail"]}],
        "properties": {"number": {"type": "string", "pattern": "^7"}, "mail": {"type": "string"}}});
    // What the vendor refuses, and what the tool still has when it accepts it.
    type Refuses = fn(&Value) -> bool;
    let steps: [(Refuses, &str); 3] = [
        (|body| has(body, "anyOf"), "pattern"),
        (|body| has(body, "pattern"), "number"),
        (|body| has(body, "number"), "properties"),
    ];
    for wire in WIRES {
        for (refuses, kept) in steps {
            let vendor = refusing(wire, "tools.0: this schema is not supported", refuses).await;
            let completion = vendor.ask(wire, &asked).await.unwrap();
            let accepted = vendor.bodies().pop().unwrap();
            assert!(
                has(&accepted["tools"], kept) && accepted.to_string().contains("anyOf"),
                "{wire:?}: {accepted}"
            );
            assert!(
                matches!(&completion.adjustments[..], [note] if note.contains("prompt")),
                "{completion:?}"
            );
        }
    }
}

#[tokio::test]
async fn tool_loops_go_on_with_models_that_insist_on_their_reasoning() {
    let own =
        always(tools::published(Wire::Anthropic)).await.ask(Wire::Anthropic, &with_tool()).await.unwrap();
    let turn = Turn { results: results(), ..own.tool_calls.unwrap() };
    let next = Request { turns: vec![turn.into()], ..with_tool() };
    type Refuses = fn(&Value) -> bool;
    let refusals: [(Wire, &str, Refuses, &str); 5] = [
        (
            Wire::OpenAi,
            "reasoning_content must be passed back",
            |body| !has(body, "reasoning_content"),
            "blank",
        ),
        (
            Wire::OpenAi,
            "a call is missing a thought_signature",
            |body| !has(body, "thought_signature"),
            "placeholder",
        ),
        (
            Wire::OpenAi,
            "Function tools with reasoning_effort are not supported in /v1/chat/completions.",
            |body| body["reasoning_effort"] != "none",
            "reasoning_effort is none",
        ),
        (
            Wire::Anthropic,
            "Invalid `signature` in `thinking` block.",
            |body| has(body, "signature"),
            "left out",
        ),
        (
            Wire::Anthropic,
            "cache_control: Extra inputs are not permitted",
            |body| has(body, "cache_control"),
            "left out",
        ),
    ];
    for (wire, message, refuses, expected) in refusals {
        let completion = refusing(wire, message, refuses).await.ask(wire, &next).await.unwrap();
        assert!(
            matches!(&completion.adjustments[..], [note] if note.contains(expected)),
            "{message}: {completion:?}"
        );
    }
}

#[tokio::test]
async fn a_refusal_that_no_change_cures_fails_and_teaches_nothing() {
    let vendor = refusing(Wire::OpenAi, "The temperature in Oslo is none of your business.", |_| true).await;
    let provider = vendor.provider(Wire::OpenAi);
    for requests in [2, 4] {
        let error = provider.complete(&request()).await.unwrap_err();
        assert!(error.code == "refused" && error.message.contains("Oslo") && !error.unhealthy, "{error}");
        assert_eq!((error.details.unwrap().adjustments.len(), vendor.bodies().len()), (1, requests));
    }
}

#[tokio::test]
async fn a_schema_is_strict_unless_the_vendor_refuses_that() {
    let schema = json!({"type": "object", "required": ["ok"], "properties": {"ok": {"type": "boolean"}}});
    let asked = Request { schema: Some(schema), json: true, ..request() };
    for (wire, pointer) in [(Wire::OpenAi, "/response_format/json_schema"), (Wire::Responses, "/text/format")]
    {
        let refuses = |body: &Value| body.to_string().contains("\"strict\":true");
        let vendor = refusing(wire, "strict is not supported", refuses).await;
        assert_eq!(vendor.ask(wire, &asked).await.unwrap().adjustments.len(), 1, "{wire:?}");
        let sent = |number| vendor.seen(number).body.pointer(pointer).unwrap()["schema"].clone();
        assert_eq!(sent(0)["additionalProperties"], false, "{wire:?}");
        assert_eq!(Some(sent(1)), asked.schema, "{wire:?}");
    }
}

#[tokio::test]
async fn only_the_hint_that_is_refused_is_left_out() {
    let chat = json!({"messages": [{"role": "user", "content": "Hi"}], "reasoning_effort": "none",
        "verbosity": "low", "top_p": 0.5, "stop": "END"});
    let asked = parse_chat(chat).unwrap();
    type Refuses = fn(&Value) -> bool;
    let refusals: [(&str, Refuses, &[&str]); 3] = [
        ("unknown: reasoning_effort", |body| has(body, "reasoning_effort"), &["verbosity", "top_p", "stop"]),
        ("unknown: verbosity", |body| has(body, "verbosity"), &["reasoning_effort", "top_p", "stop"]),
        ("no", |body| has(body, "verbosity"), &["stop"]),
    ];
    for (message, refuses, kept) in refusals {
        let vendor = refusing(Wire::OpenAi, message, refuses).await;
        vendor.ask(Wire::OpenAi, &asked).await.unwrap();
        assert!(kept.iter().all(|name| has(&vendor.seen(1).body, name)), "{message}");
    }
}

#[tokio::test]
async fn a_blocked_prompt_is_not_called_an_answer() {
    let vendor = always(events(&[json!({"promptFeedback": {"blockReason": "BLOCKLIST"}})])).await;
    let error = vendor.ask(Wire::Gemini, &request()).await.unwrap_err();
    assert!(error.message.ends_with("blocked the prompt: BLOCKLIST"), "{error}");
}

#[tokio::test]
async fn status_404_says_what_to_check() {
    let vendor = Vendor::start(Arc::new(|_, _| failing(404, "no such thing"))).await;
    let error = vendor.ask(Wire::OpenAi, &request()).await.unwrap_err();
    let expected = "404 Not Found: no such thing; check the model's name and the provider's base_url";
    assert_eq!((error.code, error.message.as_str()), ("refused", expected));
}
