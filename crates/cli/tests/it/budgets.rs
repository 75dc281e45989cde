//! Budgets that cover a tree of sessions, and that pause and ask.

use proto::api::{Raise, ResumeSessionRequest, session_service_client::SessionServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    children::{apply, for_each, until_children},
    fixture::{Fixture, TIMEOUT},
    tools::calls,
};

fn ask(prompt: &str) -> Value {
    json!([{"id": "ask", "agent": {"role": "writer", "prompt": prompt}}])
}

async fn start(node: &Fixture, workflow: &Value, budget: &Value) -> String {
    let body = json!({"workflow": workflow, "input": [1, 2, 3, 4], "budget": budget});
    let (status, started) = node.post("/v1/sessions", &body).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    started["id"].as_str().unwrap().to_owned()
}

/// The only paused session in the inbox.
async fn until_paused(node: &Fixture) -> Value {
    let paused =
        wait_until("a pause", TIMEOUT, async || node.get("/v1/inbox").await.1.get("paused").cloned());
    let paused = paused.await.unwrap();
    assert_eq!(paused.as_array().unwrap().len(), 1, "{paused}");
    paused[0].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tree_pauses_after_one_call_too_many_and_a_decision_counts_once() {
    let node = Fixture::start("").await;
    apply(&node, &json!({"name": "write", "steps": ask("Chapter {{ input.n }}")})).await;
    let id = start(&node, &for_each("write"), &json!({"tokens": 1, "on_exceeded": "pause"})).await;
    until_paused(&node).await;
    let node = node.killed_and_restarted().await;
    let paused = until_paused(&node).await;
    assert_eq!(
        (&paused["session"], &paused["reason"], &paused["limit"]),
        (&json!(id), &json!("tokens"), &json!(1))
    );
    assert_eq!(node.get(&format!("/v1/sessions/{id}")).await.1["status"], "waiting");
    assert_eq!(calls(&node).await, 1, "the siblings have waited for the first call");

    let path = format!("/v1/sessions/{id}/resume");
    assert_eq!(node.post(&path, &json!({})).await.1["code"], "still_exceeded");
    assert_eq!(node.post(&path, &json!({"raise": {"steps": 1}})).await.1["code"], "invalid_request");
    // Room for one more token, and so for one more call.
    let decision = json!({"raise": {"tokens": paused["spent"]}, "pause": paused["pause"]});
    for _ in 0..2 {
        let request = node.request(Method::POST, &path).header("idempotency-key", "k").json(&decision);
        assert_eq!(node.send(request).await.0, StatusCode::OK);
    }
    let again = until_paused(&node).await;
    assert_eq!(again["limit"], paused["spent"].as_u64().unwrap() + 1);
    assert_eq!(node.post(&path, &decision).await.1["code"], "already_decided");

    let raise = Some(Raise { tokens: 1_000_000, ..Raise::default() });
    let mut client = SessionServiceClient::new(crate::grpc::connect(node.grpc).await);
    let unnumbered = ResumeSessionRequest { id: id.clone(), raise, ..Default::default() };
    let refused = client.resume_session(unnumbered.clone()).await.unwrap_err();
    assert!(refused.message().contains("have been raised before"), "{refused}");
    let pause = again["pause"].as_u64().unwrap();
    client.resume_session(ResumeSessionRequest { pause, ..unnumbered }).await.unwrap();
    node.until(&id, &["completed"]).await;
    assert_eq!(calls(&node).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn resuming_the_child_of_a_paused_session_names_the_parent() {
    let node = Fixture::start("").await;
    let steps = json!([{"id": "one", "agent": {"role": "writer", "prompt": "One"}},
        {"id": "two", "agent": {"role": "writer", "prompt": "Two"}}]);
    apply(&node, &json!({"name": "write", "steps": steps})).await;
    let book = json!({"name": "book", "steps": [{"id": "all", "child": {"workflow": "write"}}]});
    let id = start(&node, &book, &json!({"tokens": 1, "on_exceeded": "pause"})).await;
    until_paused(&node).await;
    let child = until_children(&node, &id, "waiting", 1).await.remove(0);
    let (path, raise) = (format!("/v1/sessions/{child}/resume"), json!({"raise": {"tokens": 9_000}}));
    let (_, refused) = node.post(&path, &raise).await;
    assert_eq!(refused["code"], "has_parent", "{refused}");
    assert!(refused["detail"].as_str().unwrap().contains(&id), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_budget_holds_back_parallel_calls() {
    let node = Fixture::start("").await;
    let map =
        json!({"items": "input", "parallel": 4, "steps": ask("Chapter {{ item }} of {{ session.id }}")});
    let workflow = json!({"name": "book", "steps": [{"id": "all", "map": map}]});
    for (budget, error, total) in [
        (json!({"tokens": 1}), json!("limit_tokens"), 1),
        (json!({"tokens": 1, "on_exceeded": "stop"}), json!("limit_tokens"), 2),
        (json!({"tokens": 1, "on_exceeded": "pause", "decide_within_ms": 50}), json!("budget_undecided"), 3),
    ] {
        let id = start(&node, &workflow, &budget).await;
        assert_eq!(node.until(&id, &["completed", "failed"]).await["error"]["code"], error, "{budget}");
        assert_eq!(calls(&node).await, total, "{budget}");
    }
    assert_eq!(node.get("/v1/inbox").await.1.get("paused"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_shows_and_resumes_a_pause() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "two", "limits": {"steps": 1, "on_exceeded": "pause"},
        "steps": [{"id": "a", "value": "1"}, {"id": "b", "value": "2"}]});
    let id = node.start_inline(&workflow, &json!({})).await;
    until_paused(&node).await;
    let run = |arguments: &[&str]| {
        let mut command = std::process::Command::new(testkit::binary().unwrap());
        let output = command.args(arguments).args(["--url", &node.node.url()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(run(&["inbox"]).contains(&id));
    assert!(run(&["sessions", "describe", &id]).contains("--raise steps=AMOUNT"));
    run(&["sessions", "resume", &id, "--raise", "steps=1"]);
    assert_eq!(node.until(&id, &["completed"]).await["output"], 2);
}
