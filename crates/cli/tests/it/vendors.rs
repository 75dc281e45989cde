//! What a session keeps of a vendor's refusals and of unusable answers, and how a node reaches vendors.

use axum::{http::StatusCode, response::IntoResponse as _};
use chaos::{api::Api, crash::node_config};
use serde_json::{Value, json};
use testkit::Cluster;

use crate::fixture::{Fixture, any_port};

/// A model that refuses a temperature, and otherwise answers with the choice that its system message has.
async fn obedient_model(request: String) -> axum::response::Response {
    let request: Value = request.parse().unwrap();
    if request.get("temperature").is_some() {
        return (StatusCode::BAD_REQUEST, r#"{"error": {"message": "temperature is not supported"}}"#)
            .into_response();
    }
    let mut choice: Value = request["messages"][0]["content"].as_str().unwrap().parse().unwrap();
    if let Some(length) = choice["reasons_for"].as_u64() {
        choice["message"]["reasoning_content"] = "x".repeat(usize::try_from(length).unwrap()).into();
    }
    if let Some(reasoning) = request["messages"][2]["reasoning_content"].as_str() {
        choice = json!({"message": {"content": reasoning.len().to_string()}, "finish_reason": "stop"});
    }
    json!({"choices": [choice]}).to_string().into_response()
}

async fn with_obedient_model(directory: &std::path::Path) -> (Cluster, Api) {
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let config = node_config(&[format!("http://{}/v1", listener.local_addr().unwrap())], 30_000);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(obedient_model)).into_future());
    let node = Cluster::start(directory, 1, &config).await.unwrap();
    let api = Api::new(&node.url(0)).unwrap();
    (node, api)
}

/// Runs an agent with these further fields, whose model answers with `choice`. Returns the session's id.
async fn run(api: &Api, mut agent: Value, choice: &Value) -> String {
    for (name, value) in [("role", "r"), ("prompt", "p"), ("system", "{{ input }}")] {
        agent[name] = value.into();
    }
    let workflow = json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [{"id": "a", "agent": agent}]});
    let body = json!({"workflow": workflow, "input": choice.to_string()});
    api.post("/v1/sessions?wait_ms=25000", &body).await.unwrap()["id"].as_str().unwrap().to_owned()
}

async fn copy_of(api: &Api, id: &str) -> String {
    let exported = api.get(&format!("/v1/sessions/{id}/history")).await.unwrap();
    api.post("/v1/sessions/import", &exported).await.unwrap()["id"].as_str().unwrap().to_owned()
}

fn tools() -> Value {
    let arguments = json!({"type": "object", "properties": {"id": {"type": "string"}}});
    json!([{"name": "orders", "description": "d", "arguments": arguments, "steps": [{"id": "found", "value": "1"}]}])
}

fn calling(arguments: &str) -> Value {
    let call = json!({"id": "a", "function": {"name": "orders", "arguments": arguments}});
    json!({"message": {"tool_calls": [call]}, "finish_reason": "tool_calls"})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_providers_makes_up_answers_only_on_request() {
    let temp = tempfile::tempdir().unwrap();
    let mut node = Cluster::start(temp.path(), 1, "node.shards = 1").await.unwrap();
    let api = Api::new(&node.url(0)).unwrap();
    let id = run(&api, json!({}), &json!("Hi.")).await;
    let session = api.get(&format!("/v1/sessions/{id}")).await.unwrap();
    assert_eq!(session["error"]["code"], "no_provider", "{session}");
    assert!(session["error"]["message"].as_str().unwrap().contains("`[providers]`"), "{session}");
    let chat = json!({"model": "default", "messages": [{"role": "user", "content": "Hi."}]});
    let refusal = format!("{:#}", api.post("/v1/chat/completions", &chat).await.unwrap_err());
    assert!(refusal.contains("`[providers]`"), "{refusal}");

    node.kill(0).unwrap();
    node.set_config(0, "node.shards = 1\nsimulated.enabled = true");
    node.restart(0).await.unwrap();
    let api = Api::new(&node.url(0)).unwrap();
    let id = run(&api, json!({}), &json!("Hi.")).await;
    let session = api.get(&format!("/v1/sessions/{id}")).await.unwrap();
    assert_eq!(session["steps"][0]["simulated"], true, "{session}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_answer_and_what_was_left_out_are_kept_with_the_failure() {
    let temp = tempfile::tempdir().unwrap();
    let (_node, api) = with_obedient_model(temp.path()).await;
    let saying = |text: &str, reason: &str| json!({"message": {"content": text}, "finish_reason": reason});
    for (mut agent, choice, code, answer) in [
        (
            json!({"output": "json"}),
            saying("Regrettably not.", "stop"),
            "malformed_output",
            "Regrettably not.",
        ),
        (json!({"output": {"schema": {"type": "object"}}}), saying("[1]", "stop"), "malformed_output", "[1]"),
        (json!({}), saying("Once upon", "length"), "answer_cut", "Once upon"),
        (json!({}), saying(" \n", "stop"), "empty_answer", " \n"),
        (json!({"tools": tools()}), calling(r#"{"id":7}"#), "malformed_output", r#"orders({"id":7})"#),
        (json!({"tools": tools(), "turns": 2}), calling("{}"), "turns_exhausted", "orders({})"),
    ] {
        agent["temperature"] = 1.into();
        let id = run(&api, agent, &choice).await;
        for id in [copy_of(&api, &id).await, id] {
            let error = &api.get(&format!("/v1/sessions/{id}/describe")).await.unwrap()["error"];
            assert_eq!((&error["code"], &error["answer"]), (&json!(code), &json!(answer)), "{error}");
            let session = api.get(&format!("/v1/sessions/{id}")).await.unwrap();
            assert_eq!(session["steps"][0]["error"]["answer"], answer, "{session}");
            let events = api.events(&id).await.unwrap();
            let failed = events.iter().find(|event| event["type"] == "step_failed").unwrap();
            let call = &failed["data"]["report"]["calls"][0];
            assert_eq!(call["answer"], answer, "{failed}");
            assert_eq!(call["adjustments"], json!(["temperature was refused, and left out"]), "{failed}");
            assert_eq!(api.get(&format!("/v1/sessions/{id}/audit")).await.unwrap()["intact"], true);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reasoning_that_is_larger_than_a_value_goes_back_whole() {
    let temp = tempfile::tempdir().unwrap();
    let (_node, api) = with_obedient_model(temp.path()).await;
    let mut choice = calling("{}");
    choice["reasons_for"] = 600_000.into();
    let id = run(&api, json!({"tools": tools()}), &choice).await;
    // Its turn is a large value, which only an export in parts can have.
    let fork = api.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await.unwrap();
    for id in [fork["id"].as_str().unwrap().to_owned(), id] {
        let session = api.get(&format!("/v1/sessions/{id}")).await.unwrap();
        assert_eq!(session["output"], "600000", "{session}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vendor_on_this_machine_is_reached_without_the_proxy() {
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    let refuse = axum::Router::new().fallback(async || StatusCode::SERVICE_UNAVAILABLE);
    tokio::spawn(axum::serve(listener, refuse).into_future());
    let env = [("HTTP_PROXY".to_owned(), proxy), ("NO_PROXY".to_owned(), String::new())];
    let node = Fixture::with_env("", &env).await;
    let step = json!({"id": "a", "agent": {"role": "r", "prompt": "p"}});
    let id = node
        .start_inline(&json!({"name": "w", "retry": {"max_attempts": 1}, "steps": [step]}), &json!({}))
        .await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["status"], "completed", "{session}");
}
