//! Failed sessions that go on with a corrected workflow.

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::{
    fixture::Fixture,
    large_histories::{copy, orchestra},
};

/// Asks a model, and then asks it about each item. `check` is evaluated for each.
fn workflow(plan: &str, check: &str) -> Value {
    json!({"name": "fixable", "steps": [
        {"id": plan, "agent": {"role": "architect", "prompt": "plan"}},
        {"id": "each", "map": {"items": "[1, 2, 'three']", "parallel": 1, "steps": [
            {"id": "ask", "agent": {"role": "executor", "prompt": "write {{ item }}"}},
            {"id": if check == "item" { "echo" } else { "less" }, "value": check},
        ]}},
    ]})
}

async fn calls(node: &Fixture) -> u64 {
    chaos::crash::counts(&node.vendor).await.unwrap().calls
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrected_session_keeps_what_it_has_paid_for() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&workflow("plan", "item - 1"), &json!({})).await;
    node.until(&id, &["failed"]).await;
    assert_eq!(calls(&node).await, 4);

    let renamed = json!({"workflow_source": workflow("outline", "item").to_string()});
    let (status, refused) = node.post(&format!("/v1/sessions/{id}/retry"), &renamed).await;
    assert_eq!(status, StatusCode::CONFLICT, "{refused}");
    assert!(refused["detail"].as_str().unwrap().starts_with("step `plan` has completed"), "{refused}");

    let file = node.directory().join("corrected.yaml");
    std::fs::write(&file, workflow("plan", "item").to_string()).unwrap();
    let file = file.to_str().unwrap();
    let (_, fork) = node.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await;
    let fork = fork["id"].as_str().unwrap();
    orchestra(&node, &["sessions", "retry", &id, "--workflow", file]).unwrap();
    orchestra(&node, &["workflows", "apply", file]).unwrap();
    orchestra(&node, &["sessions", "retry", fork, "--workflow", "latest"]).unwrap();

    let expected = json!([0, 1, "three"]);
    for id in [id.as_str(), fork] {
        assert_eq!(node.until(id, &["completed"]).await["output"], expected);
    }
    for copy in copy(&node, &node, &id).await {
        assert_eq!(node.until(&copy, &["completed"]).await["output"], expected);
        assert_eq!(node.get(&format!("/v1/sessions/{copy}/audit")).await.1["intact"], true);
    }
    assert_eq!(calls(&node).await, 4, "no model was asked again");
}

/// Starts a session that fails at its only step.
async fn start_failing(url: &str) -> String {
    let workflow = json!({"name": "w", "steps": [{"id": "a", "value": "input - 1"}]});
    let request = reqwest::Client::new().post(format!("{url}/v1/sessions?wait_ms=60000"));
    let response = request.json(&json!({"workflow": workflow, "input": "x"})).send().await.unwrap();
    let ended: Value = response.json().await.unwrap();
    assert_eq!(ended["status"], "failed", "{ended}");
    ended["id"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_correction_is_held_to_the_allow_list() {
    let node = Fixture::start("[tools.tenants.default]\nqueues = ['mail-*']\n").await;
    let id = start_failing(&node.node.url()).await;
    let correction = json!({"workflow_source": "name: w\nsteps: [{id: a, task: {queue: bank}}]\n"});
    let (status, refused) = node.post(&format!("/v1/sessions/{id}/retry"), &correction).await;
    assert!(status.is_client_error() && refused.to_string().contains("may not use the queue"), "{refused}");
}
