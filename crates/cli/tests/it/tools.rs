//! Agents with tools: the model calls steps of the workflow and continues with their results.

use chaos::{api::Api, crash::node_config};
use providers::simulated::{Options, Rule};
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::{Fixture, TIMEOUT, any_port},
    workers::{WorkerProcess, events, of_type},
};

fn desk(tool: &Value) -> Value {
    json!({"name": "desk", "steps": [{"id": "desk", "agent": {"role": "support", "prompt": "Where is {{ input.order }}?",
        "tools": [tool]}}]})
}

async fn with_rule(contains: &str, reply: &str) -> Fixture {
    let rule = Rule { contains: contains.into(), reply: reply.into() };
    Fixture::with_vendor(Options { latency_max_ms: 2, ..Options::default() }, vec![rule], "").await
}

pub(crate) async fn calls(node: &Fixture) -> Value {
    let counts = reqwest::get(format!("http://{}/counts", node.vendor.address())).await.unwrap();
    serde_json::from_str::<Value>(&counts.text().await.unwrap()).unwrap()["calls"].clone()
}

/// An agent continues with its tools' results after a crash.
///
/// The model's tool call is logged before the tool runs, so a crash in between neither repeats a model call
/// nor pays for it twice.
#[tokio::test(flavor = "multi_thread")]
async fn agent_continues_with_its_tool_results_after_a_crash() {
    let node = with_rule("left Oslo", "It is on its way.").await;
    let id_of_order = json!({"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}}});
    let orders = json!({"name": "orders", "description": "Looks up an order.", "arguments": id_of_order,
        "task": {"queue": "orders"}});
    let id = node.start_inline(&desk(&orders), &json!({"order": "order 7"})).await;
    let waits = wait_until("the tool to wait for a worker", TIMEOUT, async || {
        let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
        let coming = &described["coming"][0];
        (coming["step"] == "desk#1[0].orders/task").then_some(())
    });
    waits.await.unwrap();
    let node = node.killed_and_restarted().await;
    let endpoint = format!("http://{}", node.grpc);
    let _worker = WorkerProcess::start(
        &endpoint,
        "orders",
        &["sh", "-c", "cat >&2; echo '{\"state\": \"left Oslo\"}'"],
    );
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(
        (&done["status"], &done["output"]),
        (&json!("completed"), &json!("It is on its way.")),
        "{done}"
    );
    assert_eq!(calls(&node).await, 2, "one call, and one with the tool's result");

    let events = events(&node, &id).await;
    let called = &of_type(&events, "tools_called")[0]["data"];
    assert_eq!((&called["turn"], &called["calls"][0]["tool"]), (&json!(1), &json!("orders")), "{called}");
    assert!(
        called["calls"][0]["arguments"]["id"].is_string() && called["report"]["tokens_in"] != 0,
        "{called}"
    );
    let desk = done["steps"].as_array().unwrap().iter().find(|step| step["id"] == "desk").unwrap();
    assert_eq!((&desk["kind"], &desk["turns"]), (&json!("agent"), &json!(1)), "{desk}");
    assert_eq!(
        desk["usage"]["tokens_in"], done["usage"]["tokens_in"],
        "the step accounts for all tokens of the session"
    );

    // The session can be forked, and the fork replays to the same result.
    let (status, forked) = node.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await;
    assert_eq!(status, StatusCode::CREATED, "{forked}");
    let fork = node.until(forked["id"].as_str().unwrap(), &["completed"]).await;
    assert_eq!(fork["output"], done["output"]);
    assert_eq!(calls(&node).await, 2, "completed model calls are not repeated");
}

/// A person can reject a model's tool call.
///
/// The rejection is the tool's result, which the model has to handle, and does not fail the session.
#[tokio::test(flavor = "multi_thread")]
async fn rejected_tool_call_is_reported_to_the_model() {
    let node = with_rule("not today", "I am sorry.").await;
    let refund = json!({"name": "refund", "description": "Pays money back.",
        "arguments": {"type": "object", "properties": {"amount": {"type": "integer"}}},
        "steps": [{"id": "what", "value": "{'amount': arguments.amount}"}, {"id": "may", "wait": {"approval": "what"}}]});
    let id = node.start_inline(&desk(&refund), &json!({"order": "order 7"})).await;
    node.until(&id, &["waiting"]).await;
    let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
    assert_eq!(described["coming"][0]["step"], "desk#1[0].refund/may", "{described}");
    let decision = json!({"decision": "reject", "reason": "not today"});
    let (status, response) = node.post(&format!("/v1/sessions/{id}/approve"), &decision).await;
    assert!(status.is_success(), "{response}");
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(done["output"], "I am sorry.", "{done}");
}

/// A model that calls one of these tools in each turn, and then answers with their results.
async fn scripted_model(request: String) -> impl axum::response::IntoResponse {
    const CALLS: [(&str, &str); 6] = [
        ("once", r#"{"a":1,"b":2}"#),
        ("always", r#"{"a":1,"b":2}"#),
        ("once", r#"{"a":1,"b":2}"#),
        ("once", r#"{"b": 2, "a": 1}"#),
        ("once", r#"{"a":1,"b":3}"#),
        ("always", r#"{"a":1,"b":2}"#),
    ];
    let request: Value = request.parse().unwrap();
    let results = request["messages"].as_array().unwrap().iter().filter(|message| message["role"] == "tool");
    let results: Vec<&str> = results.map(|message| message["content"].as_str().unwrap()).collect();
    let (delta, reason) = match CALLS.get(results.len()) {
        Some((name, arguments)) => {
            let call = json!({"index": 0, "id": format!("call-{}", results.len()), "type": "function",
                "function": {"name": name, "arguments": arguments}});
            (json!({"tool_calls": [call]}), "tool_calls")
        }
        None => (json!({"content": results[1..].join(" ")}), "stop"),
    };
    let chunk = json!({"choices": [{"index": 0, "delta": delta, "finish_reason": reason}]});
    ([("content-type", "text/event-stream")], format!("data: {chunk}\n\ndata: [DONE]\n\n"))
}

async fn with_scripted_model(directory: &std::path::Path) -> Cluster {
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let config = node_config(&[format!("http://{}/v1", listener.local_addr().unwrap())], 30_000);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(scripted_model)).into_future());
    Cluster::start(directory, 1, &config).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_tool_call_runs_beyond_the_limit_of_its_agent() {
    let temp = tempfile::tempdir().unwrap();
    let node = with_scripted_model(temp.path()).await;
    let api = Api::new(&node.url(0)).unwrap();
    let tool = |name| json!({"name": name, "description": "d", "steps": [{"id": name, "value": "1"}]});
    for (calls, error) in [(6, json!(null)), (5, json!("calls_exhausted"))] {
        let agent = json!({"role": "support", "prompt": "p", "calls": calls, "tools": [tool("once"), tool("always")]});
        let body = json!({"workflow": {"name": "w", "steps": [{"id": "a", "agent": agent}]}});
        let ended = api.post("/v1/sessions?wait_ms=25000", &body).await.unwrap();
        let id = ended["id"].as_str().unwrap();
        assert_eq!(api.get(&format!("/v1/sessions/{id}")).await.unwrap()["error"]["code"], error, "{ended}");
        let events = api.events(id).await.unwrap();
        assert_eq!(events.iter().filter(|event| event["type"] == "tools_called").count(), calls);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tool_with_reuse_succeeds_once_for_the_same_arguments() {
    let temp = tempfile::tempdir().unwrap();
    let node = with_scripted_model(temp.path()).await;
    // Counts its runs. The first one fails for good.
    let script = format!(
        "cd {}; echo >> runs; n=$(wc -l < runs); [ $n = 1 ] && exit 65; echo $n",
        temp.path().display()
    );
    let _worker = WorkerProcess::start(&node.grpc_url(0), "q", &["sh", "-c", &script]);
    let tool =
        |name, reuse| json!({"name": name, "description": "d", "task": {"queue": "q"}, "reuse": reuse});
    let agent =
        json!({"role": "support", "prompt": "p", "tools": [tool("once", true), tool("always", false)]});
    let body = json!({"workflow": {"name": "w", "steps": [{"id": "a", "agent": agent}]}});
    let ended = Api::new(&node.url(0)).unwrap().post("/v1/sessions?wait_ms=25000", &body).await.unwrap();
    assert_eq!(ended["output"], "2 3 3 4 5", "{ended}\n{}", node.log_tails());
}
