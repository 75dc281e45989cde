//! What counts as the answer, what is kept of an unusable one, and what it has cost.

use std::{sync::Arc, time::Duration};

use machine::FailureClass;
use providers::{CallError, Provider as _, Request, Wire};
use serde_json::{Value, json};

use crate::wires::{Vendor, WIRES, always, events, published, request, streamed, usage};

/// A whole answer with this text, which ends normally or at the token limit.
fn saying(wire: Wire, text: &str, is_cut: bool) -> Vec<String> {
    let reason = |normal, cut| if is_cut { cut } else { normal };
    let body = match wire {
        Wire::OpenAi => {
            json!({"choices": [{"message": {"content": text}, "finish_reason": reason("stop", "length")}]})
        }
        Wire::Responses => json!({"object": "response", "status": reason("completed", "incomplete"),
            "incomplete_details": is_cut.then(|| json!({"reason": "max_output_tokens"})), "output": [message(text, None)]}),
        Wire::Anthropic => {
            json!({"content": [{"type": "text", "text": text}], "stop_reason": reason("end_turn", "max_tokens")})
        }
        Wire::Gemini => json!({"candidates": [{"content": {"parts": [{"text": text}]},
            "finishReason": reason("STOP", "MAX_TOKENS")}]}),
        Wire::Ollama => {
            json!({"message": {"content": text}, "done": true, "done_reason": reason("stop", "length")})
        }
    };
    vec![body.to_string()]
}

pub(crate) fn message(text: &str, phase: Option<&str>) -> Value {
    json!({"type": "message", "content": [{"type": "output_text", "text": text}], "phase": phase})
}

fn kept(error: &CallError) -> Option<&str> {
    error.details.as_ref()?.answer.as_deref()
}

#[tokio::test]
async fn an_empty_answer_is_a_transient_failure_on_every_wire() {
    for wire in WIRES {
        for text in ["", " \n", "<think>Let me see.</think>\n"] {
            let error = always(saying(wire, text, false)).await.ask(wire, &request()).await.unwrap_err();
            let found = (error.code, error.class, error.unhealthy);
            assert_eq!(found, ("empty_answer", FailureClass::Transient, false), "{wire:?} {text:?}");
            assert_eq!(kept(&error).unwrap_or_default(), text, "{wire:?}");
        }
    }
}

#[tokio::test]
async fn reasoning_in_tags_is_not_part_of_the_answer() {
    for wire in WIRES {
        let vendor = always(saying(wire, "<think>Six times seven.</think>\n\n42", false)).await;
        let completion = vendor.ask(wire, &request()).await.unwrap();
        assert_eq!((completion.text.as_str(), completion.adjustments.len()), ("42", 1), "{wire:?}");
    }
}

#[tokio::test]
async fn commentary_is_not_part_of_the_answer() {
    let items = [message("I will look.", Some("commentary")), message("42", Some("final_answer"))];
    let end = |output: &[Value]| json!({"type": "response.completed", "response": {"status": "completed", "output": output}});
    let streamed = |item: &Value| {
        [
            json!({"type": "response.output_item.added", "item": {"type": "message", "phase": item["phase"]}}),
            json!({"type": "response.output_text.delta", "delta": item["content"][0]["text"]}),
        ]
    };
    let deltas: Vec<Value> = items.iter().flat_map(streamed).collect();
    let done = items.iter().map(|item| json!({"type": "response.output_item.done", "item": item}));
    for stream in [
        vec![end(&items)],
        [deltas.clone(), vec![end(&items)]].concat(),
        [deltas, vec![end(&[])]].concat(),
        done.chain([end(&[])]).collect(),
    ] {
        let completion = always(events(&stream)).await.ask(Wire::Responses, &request()).await.unwrap();
        assert_eq!(completion.text, "42", "{stream:?}");
    }
    let error = always(events(&[end(&items[..1])])).await.ask(Wire::Responses, &request()).await.unwrap_err();
    assert_eq!((error.code, kept(&error)), ("empty_answer", Some("I will look.")));
}

#[tokio::test]
async fn an_answer_that_is_cut_off_is_kept_and_counted() {
    for wire in WIRES {
        let error = always(saying(wire, "Once upon", true)).await.ask(wire, &request()).await.unwrap_err();
        assert_eq!((error.code, kept(&error)), ("answer_cut", Some("Once upon")), "{wire:?}");
    }
    let call = json!({"index": 0, "function": {"name": "orders", "arguments": "{\"id"}});
    let mut broken = events(&[json!({"choices": [{"delta": {"content": "Well.", "tool_calls": [call]}}]})]);
    broken.push("data: {\n\n".into());
    let error = always(broken).await.ask(Wire::OpenAi, &request()).await.unwrap_err();
    assert_eq!((error.code, kept(&error)), ("malformed_stream", Some("Well.\norders({\"id)")));
    assert!(error.usage.is_some_and(|usage| usage.tokens_out > 0 && usage.estimated), "{error:?}");
    let unread =
        json!({"candidates": [{"finishReason": "MALFORMED_FUNCTION_CALL", "finishMessage": "orders(id=)"}]});
    let error = always(events(&[unread])).await.ask(Wire::Gemini, &request()).await.unwrap_err();
    assert_eq!((error.code, kept(&error)), ("malformed_output", Some("orders(id=)")));
}

#[tokio::test]
async fn an_answer_that_the_callers_timeout_ends_is_kept_and_counted() {
    let begun = events(&[json!({"message": {"usage": {"input_tokens": 9}}, "delta": {"text": "Once upon"}})]);
    let vendor = Vendor::start(Arc::new(move |_, _| streamed(begun.clone(), true))).await;
    let (provider, request) = (vendor.provider(Wire::Anthropic), request());
    let error = provider.complete_within(&request, Some(Duration::from_millis(300))).await.unwrap_err();
    assert_eq!((error.code, error.unhealthy, kept(&error)), ("timeout", false, Some("Once upon")));
    assert_eq!(error.usage.map(|usage| usage.tokens_in), Some(9));
}

#[tokio::test]
async fn a_prompt_is_never_cut_in_silence() {
    let vendor = always(published(Wire::Ollama).0).await;
    let body = json!({"options": {"num_ctx": 8192, "temperature": 2}}).as_object().unwrap().clone();
    vendor.provider(Wire::Ollama).with_body(body).complete(&request()).await.unwrap();
    let sent = vendor.seen(0).body;
    assert_eq!((&sent["truncate"], &sent["shift"]), (&json!(false), &json!(false)));
    assert_eq!(sent["options"], json!({"num_predict": 100, "temperature": 0.5, "num_ctx": 8192}));

    let long = Request { prompt: "consignment ".repeat(3_000), ..request() };
    let chunk = json!({"choices": [{"delta": {"content": "ok"}, "finish_reason": "stop"}],
        "system_fingerprint": "fp_ollama", "usage": {"prompt_tokens": 4096, "completion_tokens": 1}});
    let error = always(events(&[chunk])).await.ask(Wire::OpenAi, &long).await.unwrap_err();
    assert_eq!((error.code, error.unhealthy), ("context_exceeded", false), "{error}");
}

#[tokio::test]
async fn a_count_far_below_the_prompt_fails_on_every_wire() {
    let long = Request { prompt: "a b ".repeat(3_000), ..request() };
    for wire in WIRES {
        let error = always(published(wire).0).await.ask(wire, &long).await.unwrap_err();
        assert_eq!((error.code, error.class), ("context_exceeded", FailureClass::Permanent), "{wire:?}");
        let uncounted = always(saying(wire, "Yes.", false)).await.ask(wire, &long).await;
        assert_eq!(uncounted.unwrap().text, "Yes.", "{wire:?}");
    }
    let ask = async |usage: Value| {
        let chunk =
            json!({"choices": [{"delta": {"content": "ok"}, "finish_reason": "stop"}], "usage": usage});
        always(events(&[chunk])).await.ask(Wire::OpenAi, &long).await
    };
    assert_eq!(ask(json!({"prompt_tokens": 9})).await.unwrap_err().code, "context_exceeded");
    ask(json!({"prompt_tokens": 9, "cache_read_input_tokens": 6_000})).await.unwrap();
}

#[tokio::test]
async fn every_billed_token_is_counted_wherever_it_is_reported() {
    let chat =
        |more: Value| vec![json!({"choices": [{"delta": {"content": "ok"}, "finish_reason": "stop"}]}), more];
    let counted = |usage: Value| chat(json!({"usage": usage}));
    let details = json!({"cached_tokens": 4, "cache_write_tokens": 3});
    let response = json!({"object": "response", "status": "completed", "output": [message("ok", None)],
        "usage": {"input_tokens": 9, "output_tokens": 2, "input_tokens_details": details}});
    let messages = vec![
        json!({"message": {"usage": {"input_tokens": 2, "cache_read_input_tokens": 4, "cache_creation_input_tokens": 3}}}),
        json!({"delta": {"text": "ok", "stop_reason": "end_turn"},
            "usage": {"input_tokens": 2, "output_tokens": 12, "output_tokens_details": {"thinking_tokens": 10}}}),
    ];
    let gemini = json!({"candidates": [{"content": {"parts": [{"text": "ok"}]}, "finishReason": "STOP"}],
        "usageMetadata": {"promptTokenCount": 5, "toolUsePromptTokenCount": 4, "thoughtsTokenCount": 10, "totalTokenCount": 21}});
    let with =
        |name: &str, value: Value| counted(json!({"prompt_tokens": 9, "completion_tokens": 2, name: value}));
    let groq = json!({"x_groq": {"usage": {"prompt_tokens": 9, "completion_tokens": 2}}});
    for (wire, stream, expected) in [
        (Wire::OpenAi, with("prompt_tokens_details", details.clone()), usage(9, 2, 4, 3, 0)),
        (Wire::OpenAi, with("total_tokens", 21.into()), usage(9, 12, 0, 0, 10)),
        (
            Wire::OpenAi,
            with("completion_tokens_details", json!({"reasoning_tokens": 10})),
            usage(9, 12, 0, 0, 10),
        ),
        (Wire::OpenAi, with("cache_read_input_tokens", 100.into()), usage(109, 2, 100, 0, 0)),
        (Wire::OpenAi, chat(groq), usage(9, 2, 0, 0, 0)),
        (Wire::Responses, vec![response], usage(9, 2, 4, 3, 0)),
        (Wire::Anthropic, messages, usage(9, 12, 4, 3, 10)),
        (Wire::Gemini, vec![gemini], usage(9, 12, 0, 0, 10)),
    ] {
        let completion = always(events(&stream)).await.ask(wire, &request()).await.unwrap();
        assert_eq!(completion.usage, expected, "{stream:?}");
    }
    let failed = json!({"error": {"code": 502}, "usage": {"prompt_tokens": 9, "completion_tokens": 2}});
    let error = always(events(&[failed])).await.ask(Wire::OpenAi, &request()).await.unwrap_err();
    assert_eq!(error.usage, Some(usage(9, 2, 0, 0, 0)));
}

#[tokio::test]
async fn endless_reasoning_and_keep_alives_are_broken_off() {
    let long = "x".repeat(1 << 20);
    let reasoning = events(&[json!({"choices": [{"delta": {"reasoning_content": long}}]})]).concat();
    for (piece, count, reason) in [(reasoning, 9, "reasoning"), (format!(": {long}\n\n"), 33, "no part of")] {
        let vendor = always([vec![piece; count], published(Wire::OpenAi).0].concat()).await;
        let error = vendor.ask(Wire::OpenAi, &request()).await.unwrap_err();
        assert!(error.code == "answer_too_large" && error.message.contains(reason), "{}", error.message);
    }
}

#[tokio::test]
async fn a_long_answer_counts_as_memory() {
    let pool = headroom::Headroom::new(1 << 30).pool(headroom::Use::Results);
    for (len, counts) in [(100 << 10, false), (900 << 10, true)] {
        let vendor = always(saying(Wire::OpenAi, &"x".repeat(len), false)).await;
        let (provider, intake) = (vendor.provider(Wire::OpenAi), headroom::Intake::new(pool.clone(), "a"));
        provider.complete_streaming(&request(), None, None, Some(&intake)).await.unwrap();
        assert_eq!(pool.usage().held > len, counts);
    }
}
