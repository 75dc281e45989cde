//! Every wire format: what is sent, and how answers are read, as documented and as vendors really send them.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes},
    http::{HeaderMap, Uri, header},
    response::Response,
};
use futures_util::{StreamExt as _, stream};
use machine::FailureClass;
use providers::{
    BreakerOptions, CacheOptions, CallError, Completion, HttpOptions, HttpProvider, Link, Prices,
    Provider as _, ProviderOptions, Redactor, Request, RouterOptions, Secret, Usage, Wire,
};
use serde_json::{Value, json};

/// A request as received.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Value,
}

/// The vendor's answer to its n-th request.
type Script = Arc<dyn Fn(usize, &Value) -> Response + Send + Sync>;

pub(crate) struct Vendor {
    pub(crate) url: String,
    seen: Arc<Mutex<Vec<Seen>>>,
}

impl Vendor {
    pub(crate) async fn start(script: Script) -> Self {
        let seen = Arc::<Mutex<Vec<Seen>>>::default();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/base/?key=of-the-url", listener.local_addr().unwrap());
        let received = Arc::clone(&seen);
        let answer = move |uri: Uri, headers: HeaderMap, body: Bytes| async move {
            let body: Value = serde_json::from_slice(&body).unwrap();
            let mut received = received.lock().unwrap();
            received.push(Seen { uri, headers, body: body.clone() });
            script(received.len(), &body)
        };
        tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
        Self { url, seen }
    }

    pub(crate) fn seen(&self, number: usize) -> Seen {
        self.seen.lock().unwrap()[number].clone()
    }

    pub(crate) fn bodies(&self) -> Vec<Value> {
        self.seen.lock().unwrap().iter().map(|seen| seen.body.clone()).collect()
    }

    pub(crate) async fn ask(&self, wire: Wire, request: &Request) -> Result<Completion, CallError> {
        self.provider(wire).complete(request).await
    }

    /// A router whose only model, `p/m`, is at this vendor.
    pub(crate) fn router(&self, wire: Wire) -> providers::Router {
        let provider = Arc::new(self.provider(wire));
        let provider = ProviderOptions { provider, concurrency: 8, breaker: BreakerOptions::default() };
        let options = RouterOptions {
            roles: [("default".to_owned(), vec![link()])].into(),
            prices: Prices::default(),
            redactor: Redactor::default(),
            cache: CacheOptions::default(),
            shared: None,
            observer: None,
        };
        providers::Router::new([("p".to_owned(), provider)].into(), options).unwrap()
    }

    pub(crate) fn provider(&self, wire: Wire) -> HttpProvider {
        let options = HttpOptions {
            wire,
            base_url: self.url.clone(),
            // Any variable that is set.
            api_key: Some(Secret::from_env("CARGO_MANIFEST_DIR")),
            connect_timeout: Duration::from_secs(5),
            first_token_timeout: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(30),
            simulated: false,
        };
        HttpProvider::new(options, Redactor::default()).unwrap()
    }
}

pub(crate) fn link() -> Link {
    Link { provider: "p".into(), model: "m".into() }
}

pub(crate) fn failing(status: u16, message: &str) -> Response {
    let body = json!({"error": {"message": message}}).to_string();
    Response::builder().status(status).body(Body::from(body)).unwrap()
}

pub(crate) fn streamed(pieces: Vec<String>, stays_open: bool) -> Response {
    let pieces = stream::iter(pieces).map(Ok::<_, std::convert::Infallible>);
    let body = if stays_open {
        Body::from_stream(pieces.chain(stream::pending()))
    } else {
        Body::from_stream(pieces)
    };
    Response::builder().header(header::CONTENT_TYPE, "text/event-stream").body(body).unwrap()
}

/// A vendor that sends the first piece of its answer at once and the rest after a pause.
async fn pausing(mut pieces: Vec<String>, pause: Duration) -> Vendor {
    let rest = pieces.split_off(1);
    let script = move |_: usize, _: &Value| {
        let rest = rest.clone();
        let rest = stream::once(async move {
            tokio::time::sleep(pause).await;
            rest.concat()
        });
        let all = stream::iter(pieces.clone()).chain(rest).map(Ok::<_, std::convert::Infallible>);
        Response::new(Body::from_stream(all))
    };
    Vendor::start(Arc::new(script)).await
}

pub(crate) fn events(data: &[Value]) -> Vec<String> {
    data.iter().map(|data| format!("data: {data}\n\n")).collect()
}

/// A vendor that gives every request the same answer.
pub(crate) async fn always(pieces: Vec<String>) -> Vendor {
    Vendor::start(Arc::new(move |_, _| streamed(pieces.clone(), false))).await
}

pub(crate) fn request() -> Request {
    Request {
        model: "acme::coder-max".into(),
        system: "Be brief.".into(),
        prompt: "Say it.".into(),
        max_tokens: 100,
        temperature: Some(0.5),
        idempotency_key: "k".into(),
        ..Request::default()
    }
}

pub(crate) fn usage(
    tokens_in: u64,
    tokens_out: u64,
    cached: u64,
    cache_written: u64,
    reasoning: u64,
) -> Usage {
    Usage { tokens_in, tokens_out, cached, cache_written, reasoning, estimated: false }
}

pub(crate) const WIRES: [Wire; 5] =
    [Wire::OpenAi, Wire::Responses, Wire::Anthropic, Wire::Gemini, Wire::Ollama];

/// The same answer, preceded by a thought, in each vendor's published format.
pub(crate) fn published(wire: Wire) -> (Vec<String>, Usage) {
    match wire {
        Wire::OpenAi => {
            let chunk = |delta: Value, reason: Value| {
                json!({"id": "c", "object": "chat.completion.chunk", "model": "m",
                "choices": [{"index": 0, "delta": delta, "logprobs": null, "finish_reason": reason}], "usage": null})
            };
            let mut pieces = events(&[
                chunk(json!({"role": "assistant", "content": "", "refusal": null}), json!(null)),
                chunk(json!({"reasoning_content": "hm"}), json!(null)),
                chunk(json!({"content": "Hello, "}), json!(null)),
                chunk(json!({"content": "world"}), json!(null)),
                chunk(json!({}), json!("stop")),
                json!({"id": "c", "object": "chat.completion.chunk", "choices": [], "usage": {"prompt_tokens": 9,
                    "completion_tokens": 12, "total_tokens": 21, "prompt_tokens_details": {"cached_tokens": 4},
                    "completion_tokens_details": {"reasoning_tokens": 8}}}),
            ]);
            pieces.push("data: [DONE]\n\n".into());
            (pieces, usage(9, 12, 4, 0, 8))
        }
        Wire::Responses => {
            let event = |kind: &str, more: Value| {
                let mut data = json!({"type": kind, "sequence_number": 1});
                data.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
                format!("event: {kind}\ndata: {data}\n\n")
            };
            let response = json!({"id": "r", "object": "response", "status": "completed", "error": null,
                "incomplete_details": null, "output": [{"type": "reasoning", "summary": []}, {"type": "message",
                "content": [{"type": "output_text", "text": "Hello, world", "annotations": []}]}],
                "usage": {"input_tokens": 9, "input_tokens_details": {"cached_tokens": 4}, "output_tokens": 12,
                "output_tokens_details": {"reasoning_tokens": 8}, "total_tokens": 21}});
            let pieces = vec![
                event("response.created", json!({"response": {"status": "in_progress", "error": null}})),
                event("response.reasoning_summary_text.delta", json!({"delta": "hm"})),
                event("response.output_text.delta", json!({"delta": "Hello, "})),
                event("response.output_text.delta", json!({"delta": "world"})),
                event("response.output_text.done", json!({"text": "Hello, world"})),
                event("response.completed", json!({"response": response})),
            ];
            (pieces, usage(9, 12, 4, 0, 8))
        }
        Wire::Anthropic => {
            let pieces = events(&[
                json!({"type": "message_start", "message": {"id": "m", "type": "message", "role": "assistant", "content": [],
                    "stop_reason": null, "usage": {"input_tokens": 3, "cache_creation_input_tokens": 2,
                    "cache_read_input_tokens": 4, "output_tokens": 1}}}),
                json!({"type": "content_block_start", "index": 0, "content_block": {"type": "thinking", "thinking": ""}}),
                json!({"type": "ping"}),
                json!({"type": "content_block_delta", "index": 0, "delta": {"type": "thinking_delta", "thinking": "hm"}}),
                json!({"type": "content_block_stop", "index": 0}),
                json!({"type": "content_block_start", "index": 1, "content_block": {"type": "text", "text": ""}}),
                json!({"type": "content_block_delta", "index": 1, "delta": {"type": "text_delta", "text": "Hello, "}}),
                json!({"type": "content_block_delta", "index": 1, "delta": {"type": "text_delta", "text": "world"}}),
                json!({"type": "content_block_stop", "index": 1}),
                json!({"type": "message_delta", "delta": {"stop_reason": "end_turn", "stop_sequence": null},
                    "usage": {"output_tokens": 12}}),
                json!({"type": "message_stop"}),
            ]);
            (pieces, usage(9, 12, 4, 2, 0))
        }
        Wire::Gemini => {
            let piece = |part: Value, reason: Value| {
                json!({"candidates": [{"index": 0, "content": {"role": "model",
                "parts": [part]}, "finishReason": reason}], "modelVersion": "m", "usageMetadata": {"promptTokenCount": 9,
                "candidatesTokenCount": 4, "thoughtsTokenCount": 8, "cachedContentTokenCount": 4, "totalTokenCount": 21}})
            };
            // Some models send the finish reason with every piece.
            let pieces = events(&[
                piece(json!({"text": "hm", "thought": true}), json!(null)),
                piece(json!({"text": "Hello, "}), json!("STOP")),
                piece(json!({"text": "world"}), json!("STOP")),
            ]);
            (pieces, usage(9, 12, 4, 0, 8))
        }
        Wire::Ollama => {
            let line = |message: Value, done: bool| {
                let mut line = json!({"model": "m", "created_at": "t", "message": message, "done": done});
                if done {
                    line["done_reason"] = "stop".into();
                    line["prompt_eval_count"] = 9.into();
                    line["eval_count"] = 12.into();
                }
                format!("{line}\n")
            };
            let pieces = vec![
                line(json!({"role": "assistant", "content": "", "thinking": "hm"}), false),
                line(json!({"role": "assistant", "content": "Hello, "}), false),
                line(json!({"role": "assistant", "content": "world"}), false),
                line(json!({"role": "assistant", "content": ""}), true),
            ];
            (pieces, usage(9, 12, 0, 0, 0))
        }
    }
}

#[tokio::test]
async fn answers_are_parsed_in_every_published_format() {
    for wire in WIRES {
        let (pieces, used) = published(wire);
        let completion = always(pieces).await.ask(wire, &request()).await.unwrap();
        assert_eq!((completion.text.as_str(), completion.usage), ("Hello, world", used), "{wire:?}");
        assert!(completion.first_chunk.is_some(), "{wire:?}");
    }
}

/// A vendor that sends reasoning or keep-alives is working, so the first-token timeout must not end the call.
#[tokio::test]
async fn reasoning_and_keep_alives_satisfy_the_first_token_timeout() {
    let asks = WIRES.map(|wire| async move {
        let mut pieces = published(wire).0;
        if wire == Wire::OpenAi {
            pieces.insert(0, ": keep-alive\n\n".into());
        }
        // Longer than the timeout for the first token, which is two seconds.
        let vendor = pausing(pieces, Duration::from_millis(2_500)).await;
        let completion =
            vendor.ask(wire, &request()).await.unwrap_or_else(|error| panic!("{wire:?}: {error}"));
        assert_eq!(completion.text, "Hello, world", "{wire:?}");
    });
    futures_util::future::join_all(asks).await;
}

#[tokio::test]
async fn requests_are_written_in_every_wire_format() {
    let schema = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"},
        "nick": {"type": "string"}, "extra": {"type": "object"}}});
    let asked = Request { schema: Some(schema.clone()), json: true, ..request() };
    for (wire, path, model, place) in [
        (Wire::OpenAi, "/base/chat/completions", "/model", "/response_format/json_schema/schema"),
        (Wire::Responses, "/base/responses", "/model", "/text/format/schema"),
        (Wire::Anthropic, "/base/messages", "/model", "/output_config/format/schema"),
        (
            Wire::Gemini,
            "/base/models/acme::coder-max:streamGenerateContent",
            "",
            "/generationConfig/responseJsonSchema",
        ),
        (Wire::Ollama, "/base/api/chat", "/model", "/format"),
    ] {
        let vendor = always(published(wire).0).await;
        vendor.ask(wire, &asked).await.unwrap();
        let Seen { uri, headers, body } = vendor.seen(0);
        assert_eq!(uri.path(), path, "{wire:?}");
        assert!(uri.query().unwrap().contains("key=of-the-url"), "{wire:?}: {uri}");
        assert_eq!(body.pointer(place), Some(&schema), "{wire:?}: {body}");
        assert!(!body.to_string().contains("reasoning"), "{wire:?}: {body}");
        // A server may accept the field and ignore it.
        let in_prompt = json!(format!("JSON Schema:\n{schema}")).to_string();
        assert!(body.to_string().contains(&in_prompt[1..]), "{wire:?}: {body}");
        assert_eq!(headers["content-length"], body.to_string().len().to_string(), "{wire:?}");
        if !model.is_empty() {
            assert_eq!(body.pointer(model), Some(&json!("acme::coder-max")), "{wire:?}");
        }
        let key = std::env::var("CARGO_MANIFEST_DIR").unwrap();
        let keys = ["authorization", "x-api-key", "x-goog-api-key"].map(|name| headers.get(name));
        let keys: Vec<&str> = keys.into_iter().flatten().map(|value| value.to_str().unwrap()).collect();
        assert!(keys.len() == 1 && keys[0].trim_start_matches("Bearer ") == key, "{wire:?}: {keys:?}");
    }
}

#[tokio::test]
async fn answers_without_streaming_are_parsed() {
    let message = json!({"role": "assistant", "content": "Hello, world"});
    for (wire, body) in [
        (
            Wire::OpenAi,
            json!({"choices": [{"index": 0, "message": message, "finish_reason": "stop"}],
            "usage": {"prompt_tokens": 9.0, "completion_tokens": 12.0}}),
        ),
        (
            Wire::Responses,
            json!({"object": "response", "status": "completed", "output": [{"type": "message",
            "content": [{"type": "output_text", "text": "Hello, world"}]}], "usage": {"input_tokens": 9, "output_tokens": 12}}),
        ),
        (
            Wire::Anthropic,
            json!({"type": "message", "content": [{"type": "text", "text": "Hello, world"}],
            "stop_reason": "end_turn", "usage": {"input_tokens": 9, "output_tokens": 12}}),
        ),
        (
            Wire::Gemini,
            json!([{"candidates": [{"content": {"parts": [{"text": "Hello, "}]}}]},
            {"candidates": [{"content": {"parts": [{"text": "world"}]}, "finishReason": "STOP"}],
            "usageMetadata": {"promptTokenCount": 9, "candidatesTokenCount": 12}}]),
        ),
        (Wire::Ollama, json!({"message": message, "done": true, "prompt_eval_count": 9, "eval_count": 12})),
    ] {
        let pretty = serde_json::to_string_pretty(&body).unwrap();
        let text = if wire == Wire::Ollama { body.to_string() } else { pretty };
        let completion = always(vec![text]).await.ask(wire, &request()).await.unwrap();
        let used = usage(9, 12, 0, 0, 0);
        assert_eq!((completion.text.as_str(), completion.usage), ("Hello, world", used), "{wire:?}");
        // Ollama streams lines, so an answer in one piece looks like a stream with a first chunk.
        assert_eq!(completion.first_chunk.is_some(), wire == Wire::Ollama, "{wire:?}");
    }
}

#[tokio::test]
async fn finish_reasons_are_mapped_to_errors() {
    let chat = |reason: &str| {
        events(&[json!({"choices": [{"delta": {"content": "half"}, "finish_reason": reason}]})])
    };
    let messages =
        |reason: &str| events(&[json!({"type": "message_delta", "delta": {"stop_reason": reason}})]);
    let gemini = |reason: &str| events(&[json!({"candidates": [{"finishReason": reason}]})]);
    let incomplete = |reason: &str| {
        events(&[json!({"type": "response.incomplete", "response": {"status": "incomplete",
        "incomplete_details": {"reason": reason}}})])
    };
    for (wire, pieces, code) in [
        (Wire::OpenAi, chat("length"), "answer_cut"),
        (Wire::OpenAi, chat("content_filter"), "answer_withheld"),
        (Wire::OpenAi, chat("tool_calls"), "unexpected_tool_call"),
        (
            Wire::OpenAi,
            events(&[json!({"choices": [{"delta": {"refusal": "no"}, "finish_reason": "stop"}]})]),
            "model_refused",
        ),
        (Wire::OpenAi, events(&[json!({"choices": [{"delta": {"content": "half"}}]})]), "truncated"),
        (Wire::Anthropic, messages("max_tokens"), "answer_cut"),
        (Wire::Anthropic, messages("refusal"), "model_refused"),
        (Wire::Anthropic, messages("pause_turn"), "paused"),
        (Wire::Anthropic, messages("model_context_window_exceeded"), "context_exceeded"),
        (Wire::Gemini, gemini("MAX_TOKENS"), "answer_cut"),
        (Wire::Gemini, gemini("SAFETY"), "answer_withheld"),
        (Wire::Gemini, events(&[json!({"promptFeedback": {"blockReason": "SAFETY"}})]), "answer_withheld"),
        (Wire::Responses, incomplete("max_output_tokens"), "answer_cut"),
        (Wire::Responses, incomplete("content_filter"), "answer_withheld"),
        (
            Wire::Ollama,
            vec![json!({"message": {"content": "half"}, "done": true, "done_reason": "length"}).to_string()],
            "answer_cut",
        ),
    ] {
        let error = always(pieces.clone()).await.ask(wire, &request()).await.unwrap_err();
        assert_eq!(error.code, code, "{wire:?} {pieces:?}");
        assert!(error.usage.is_some(), "failed answers are billed too: {wire:?} {pieces:?}");
    }
}

#[tokio::test]
async fn errors_in_a_stream_are_classified() {
    let (transient, permanent) = (FailureClass::Transient, FailureClass::Permanent);
    let text = json!({"choices": [{"delta": {"content": "par"}}]});
    for (wire, error, code, class) in [
        (
            Wire::OpenAi,
            json!({"error": {"code": 502, "message": "gone"}, "choices": []}),
            "unavailable",
            transient,
        ),
        (Wire::OpenAi, json!({"error": {"code": "rate_limit_exceeded"}}), "rate_limited", transient),
        (
            Wire::OpenAi,
            json!({"error": {"type": "invalid_request_error", "message": "bad"}}),
            "refused",
            permanent,
        ),
        (
            Wire::Anthropic,
            json!({"type": "error", "error": {"type": "overloaded_error"}}),
            "unavailable",
            transient,
        ),
        (
            Wire::Responses,
            json!({"type": "error", "code": "server_error", "message": "gone"}),
            "unavailable",
            transient,
        ),
        (Wire::Gemini, json!({"error": {"code": 503, "status": "UNAVAILABLE"}}), "unavailable", transient),
    ] {
        let first = if wire == Wire::OpenAi { events(std::slice::from_ref(&text)) } else { Vec::new() };
        let pieces = [first, events(std::slice::from_ref(&error))].concat();
        let found = always(pieces).await.ask(wire, &request()).await.unwrap_err();
        assert_eq!((found.code, found.class), (code, class), "{wire:?} {error}");
    }
    let line = vec![format!("{}\n", json!({"error": "model runner has unexpectedly stopped"}))];
    let found = always(line).await.ask(Wire::Ollama, &request()).await.unwrap_err();
    assert_eq!((found.code, found.class), ("unavailable", transient));
    let page = vec!["<html><head><title>Just a moment</title></head></html>".to_owned()];
    let found = always(page).await.ask(Wire::OpenAi, &request()).await.unwrap_err();
    assert!(found.code == "no_answer" && found.message.contains("Just a moment"), "{found}");
}

#[tokio::test]
async fn finished_answer_does_not_wait_for_the_connection_to_close() {
    let script: Script = Arc::new(|_, _| {
        let end = json!({"choices": [{"delta": {"content": "done"}, "finish_reason": "stop"}]});
        streamed(events(&[end]), true)
    });
    let vendor = Vendor::start(script).await;
    let request = request();
    let completion = vendor.ask(Wire::OpenAi, &request);
    let completion = tokio::time::timeout(Duration::from_secs(20), completion).await.unwrap().unwrap();
    assert_eq!((completion.text.as_str(), completion.usage.estimated), ("done", true));
}
