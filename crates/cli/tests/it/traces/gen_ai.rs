//! The attributes of OpenTelemetry's conventions for generative AI, compared with what a vendor was sent.

use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use super::{Span, receiver};
use crate::fixture::{TIMEOUT, any_port};

/// Each wire format, and where its requests have the temperature, the token limit and the level of reasoning.
const WIRES: [(&str, [&str; 3]); 5] = [
    ("openai", ["/temperature", "/max_tokens", "/reasoning_effort"]),
    ("openai-responses", ["/temperature", "/max_output_tokens", "/reasoning/effort"]),
    ("anthropic", ["/temperature", "/max_tokens", "/output_config/effort"]),
    (
        "gemini",
        [
            "/generationConfig/temperature",
            "/generationConfig/maxOutputTokens",
            "/generationConfig/thinkingConfig/thinkingLevel",
        ],
    ),
    ("ollama", ["/options/temperature", "/options/num_predict", "/think"]),
];
const SETTINGS: [&str; 3] =
    ["gen_ai.request.temperature", "gen_ai.request.max_tokens", "gen_ai.request.reasoning.level"];

/// A node that exports spans with their content, and the vendor of all its providers.
struct TracedNode {
    cluster: Cluster,
    spans: Arc<Mutex<Vec<Span>>>,
    /// The bodies that the vendor has received.
    requests: Arc<Mutex<Vec<Value>>>,
    _temp: tempfile::TempDir,
}

impl TracedNode {
    /// Its chain has a provider for each of these wire formats.
    async fn start(wires: &[&str], answer: fn(&Value) -> (StatusCode, Value)) -> Self {
        let requests: Arc<Mutex<Vec<Value>>> = Arc::default();
        let received = Arc::clone(&requests);
        let vendor = move |body: String| async move {
            let request: Value = body.parse().unwrap();
            let (status, body) = answer(&request);
            received.lock().unwrap().push(request);
            (status, body.to_string())
        };
        let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let routes: axum::Router = axum::Router::new().fallback(vendor);
        tokio::spawn(axum::serve(listener, routes).into_future());
        let (otlp, spans) = receiver().await;
        let chain: Vec<String> = wires.iter().map(|wire| format!("{wire}/m")).collect();
        let mut config = format!("[traces]\notlp = {otlp:?}\ncontent = true\n[roles]\ndefault = {chain:?}\n");
        for wire in wires {
            config.push_str(&format!(
                "[providers.{wire}]\nwire = {wire:?}\nbase_url = {url:?}\nvendor = 'openai'\n"
            ));
        }
        let temp = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(temp.path(), 1, &config).await.unwrap();
        Self { cluster, spans, requests, _temp: temp }
    }

    /// Runs a session. Returns its span, and all others since the last run.
    async fn run(&self, workflow: &Value, input: Value) -> (Span, Vec<Span>) {
        let api = Api::new(&self.cluster.url(0)).unwrap();
        api.post("/v1/sessions", &json!({"workflow": workflow, "input": input})).await.unwrap();
        let exported = wait_until("the session's span", TIMEOUT, async || {
            let mut spans = self.spans.lock().unwrap();
            let place = spans.iter().position(|span| span.name.starts_with("invoke_workflow "))?;
            let session = spans.remove(place);
            Some((session, std::mem::take(&mut *spans)))
        });
        exported.await.unwrap_or_else(|error| panic!("{error}\n{}", self.cluster.log_tails()))
    }
}

fn with_agent(agent: &Value) -> Value {
    json!({"name": "w", "steps": [{"id": "a", "agent": agent}]})
}

fn model_calls(spans: &[Span]) -> Vec<&Span> {
    spans.iter().filter(|span| span.attributes.contains_key("gen_ai.request.model")).collect()
}

/// The values of attributes, with null for a missing one.
fn values(span: &Span, names: &[&str]) -> Value {
    names.iter().map(|name| json!(span.attributes.get(*name))).collect()
}

fn completion(request: &Value) -> (StatusCode, Value) {
    let choice = if request["tools"].is_array() {
        let call = json!({"id": "c", "type": "function", "function": {"name": "t", "arguments": "{}"}});
        json!({"message": {"tool_calls": [call]}, "finish_reason": "tool_calls"})
    } else {
        json!({"message": {"content": "{}"}, "finish_reason": "stop"})
    };
    (StatusCode::OK, json!({"choices": [choice]}))
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_those_that_each_wire_format_has_sent() {
    let node = TracedNode::start(&WIRES.map(|(wire, _)| wire), |_| (StatusCode::NOT_FOUND, json!({}))).await;
    for effort in ["none", "minimal", "low", "medium", "high", "xhigh", "max"] {
        let agent =
            json!({"role": "r", "prompt": "Hi", "temperature": 0.5, "max_tokens": 99, "effort": effort});
        let (_, spans) = node.run(&with_agent(&agent), Value::Null).await;
        let (calls, requests) = (model_calls(&spans), std::mem::take(&mut *node.requests.lock().unwrap()));
        assert_eq!((calls.len(), requests.len()), (WIRES.len(), WIRES.len()));
        for ((call, request), (wire, places)) in calls.into_iter().zip(requests).zip(WIRES) {
            let [temperature, max_tokens, level] = places.map(|place| request.pointer(place));
            let level = level.and_then(Value::as_str).filter(|level| level.eq_ignore_ascii_case(effort));
            let sent = json!([temperature.unwrap().to_string(), max_tokens.unwrap().to_string(), level]);
            assert_eq!(values(call, &SETTINGS), sent, "{wire} with effort {effort}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_a_vendor_has_refused_are_left_out() {
    fn refuse(request: &Value) -> (StatusCode, Value) {
        let refusals = [
            ("temperature", "temperature is not supported"),
            ("reasoning_effort", "reasoning_effort is not supported"),
            ("max_tokens", "use max_completion_tokens"),
        ];
        match refusals.into_iter().find(|(field, _)| request.get(*field).is_some()) {
            Some((_, message)) => (StatusCode::BAD_REQUEST, json!({"error": {"message": message}})),
            None => completion(request),
        }
    }
    let node = TracedNode::start(&["openai"], refuse).await;
    let agent = json!({"role": "r", "prompt": "Hi", "temperature": 0.5, "max_tokens": 99, "effort": "low"});
    // The second request is sent in the form that the first one has found.
    for _ in 0..2 {
        let (session, spans) = node.run(&with_agent(&agent), Value::Null).await;
        let call = model_calls(&spans)[0];
        assert_eq!(values(call, &SETTINGS), json!([null, "99", null]));
        assert_eq!(call.attributes["openai.api.type"], "chat_completions");
        for span in [&session, call] {
            assert_eq!(values(span, &["error.type", "gen_ai.conversation.id"]), json!([null, null]));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_has_its_code_in_the_spans_of_the_call_the_step_and_the_session() {
    let node = TracedNode::start(&["openai"], |_| (StatusCode::NOT_FOUND, json!({}))).await;
    let (session, spans) = node.run(&with_agent(&json!({"role": "r", "prompt": "Hi"})), Value::Null).await;
    let all = spans.iter().chain([&session]);
    let failed =
        all.filter_map(|span| Some((span.name.as_str(), span.attributes.get("error.type")?.as_str())));
    let expected = ["step a", "chat m", "invoke_workflow w"].map(|name| (name, "refused"));
    assert_eq!(failed.collect::<Vec<_>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_name_their_conversation_and_tell_a_summary_from_an_answer() {
    let node = TracedNode::start(&["openai"], completion).await;
    let agent = json!({"role": "r", "prompt": "{{ input }}", "conversation": true, "temperature": 0, "output": "json"});
    let mut workflow = with_agent(&agent);
    workflow["conversation"] = json!({"name": "ada", "context_tokens": 2_000});
    let names = [
        "gen_ai.conversation.id",
        "gen_ai.conversation.compacted",
        "gen_ai.request.temperature",
        "gen_ai.output.type",
    ];
    let first = json!([["ada", null, "0.0", "json"]]);
    let second = json!([["ada", null, null, null], ["ada", "true", "0.0", "json"]]);
    // Each message is longer than the context.
    for (word, expected) in [("one ", first), ("two ", second)] {
        let (session, spans) = node.run(&workflow, word.repeat(2_500).into()).await;
        assert_eq!(session.attributes["gen_ai.conversation.id"], "ada");
        let calls = model_calls(&spans);
        assert_eq!(calls.iter().map(|call| values(call, &names)).collect::<Value>(), expected);
        let with_prompt = calls.iter().filter(|call| call.attributes.contains_key("gen_ai.input.messages"));
        assert_eq!(with_prompt.count(), 1, "{calls:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clients_own_request_has_the_finish_reason_of_its_answer() {
    let node = TracedNode::start(&["openai"], completion).await;
    let workflow = with_agent(&json!({"role": "r", "request": "input"}));
    let messages = json!([{"role": "user", "content": "Hi"}]);
    let tools = json!([{"type": "function", "function": {"name": "t", "parameters": {"type": "object"}}}]);
    for (request, reason) in [
        (json!({"messages": messages}), "stop"),
        (json!({"messages": messages, "tools": tools}), "tool_call"),
    ] {
        let (_, spans) = node.run(&workflow, request).await;
        assert_eq!(model_calls(&spans)[0].attributes["gen_ai.response.finish_reasons"], reason);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_has_the_description_of_its_workflow() {
    let node = TracedNode::start(&["openai"], completion).await;
    let workflow = json!({"name": "w", "description": "Counts.", "steps": [{"id": "a", "value": "1"}]});
    // A session may end before the source is parsed.
    let description = wait_until("a description", TIMEOUT, async || {
        node.run(&workflow, Value::Null).await.0.attributes.remove("gen_ai.agent.description")
    });
    assert_eq!(description.await.unwrap(), "Counts.");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_call_of_a_tool_is_not_reported_as_a_stop() {
    let node = TracedNode::start(&["openai"], completion).await;
    let tools = json!([{"name": "other", "description": "d", "task": {"queue": "q"}}]);
    let mut workflow = with_agent(&json!({"role": "r", "prompt": "Hi", "tools": tools}));
    workflow["steps"][0]["retry"] = json!({"max_attempts": 1});
    let (session, spans) = node.run(&workflow, Value::Null).await;
    assert_eq!(values(&session, &["error.type"]), json!(["malformed_output"]));
    assert_eq!(values(model_calls(&spans)[0], &["gen_ai.response.finish_reasons"]), json!([null]));
}
