//! Sessions that wait before they begin: for a lock, for their time, for others with a higher priority.

use std::{process::Command, time::Duration};

use ids::{SessionId, ShardId};
use proto::api::{self, session_service_client::SessionServiceClient};
use reqwest::StatusCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::fixture::Fixture;

/// Starts a session that waits for the signal `go`. Returns its id.
async fn start(node: &Fixture, options: Value) -> String {
    let (status, started) = try_start(node, options).await;
    assert_eq!(status, StatusCode::CREATED, "{started}");
    started["id"].as_str().unwrap().to_owned()
}

async fn try_start(node: &Fixture, options: Value) -> (StatusCode, Value) {
    let mut body = json!({"workflow": {"name": "w", "steps": [{"id": "a", "wait": {"signal": "go"}}]}});
    for (name, value) in options.as_object().unwrap() {
        body[name] = value.clone();
    }
    node.post("/v1/sessions", &body).await
}

async fn go(node: &Fixture, id: &str) {
    let (status, response) = node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go"})).await;
    assert_eq!(status, StatusCode::OK, "{response}");
    node.until(id, &["completed"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_with_the_same_lock_key_run_one_at_a_time() {
    let node = Fixture::start("").await;
    let locked = json!({"lock_key": "customer 7"});
    let first = start(&node, locked.clone()).await;
    let second = start(&node, locked.clone()).await;
    let urgent = start(&node, json!({"lock_key": "customer 7", "priority": "high"})).await;
    let other = start(&node, json!({"lock_key": "customer 8"})).await;
    node.until(&other, &["waiting"]).await;
    let (_, described) = node.get(&format!("/v1/sessions/{second}/describe")).await;
    let expected = format!("lock \"customer 7\", held by session {first}: number 2 in line");
    assert_eq!((&described["status"], &described["queued"]), (&json!("queued"), &json!(expected)));

    let (status, refused) = try_start(&node, json!({"lock_key": "customer 7", "if_locked": "refuse"})).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("locked")), "{refused}");
    assert!(refused["detail"].as_str().unwrap().contains(&first), "{refused}");

    // A lock is in one shard, so an id of another shard cannot take it.
    let id: SessionId = first.parse().unwrap();
    let elsewhere = SessionId::new(id.region(), ShardId((id.shard().0 + 1) % 4), 7);
    let (status, refused) =
        try_start(&node, json!({"lock_key": "customer 7", "id": elsewhere.to_string()})).await;
    assert_eq!((status, &refused["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("invalid_start")));

    // The locks are part of the replicated state.
    let node = node.killed_and_restarted().await;
    go(&node, &first).await;
    node.until(&urgent, &["waiting"]).await;
    node.post(&format!("/v1/sessions/{urgent}/cancel"), &json!({})).await;
    let session = node.until(&second, &["waiting"]).await;
    go(&node, &second).await;
    let (_, events) = node.get(&format!("/v1/sessions/{second}/events")).await;
    let kinds: Vec<&str> =
        events["events"].as_array().unwrap().iter().map(|event| event["type"].as_str().unwrap()).collect();
    let expected = ["session_started", "session_queued", "session_admitted", "wait_started"];
    assert_eq!(kinds[..4], expected, "{session}");
    start(&node, json!({"lock_key": "customer 7", "if_locked": "refuse"})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_limits_how_many_sessions_begin_within_its_time() {
    let node = Fixture::start("").await;
    let options = json!({"lock_key": "vendor", "lock_limit": 2, "lock_hold_ms": 700});
    let began = Instant::now();
    let mut sessions = Vec::new();
    for _ in 0..5 {
        sessions.push(start(&node, options.clone()).await);
    }
    // Each ends at once, and the next two begin when the time of the last two is over.
    for (number, id) in (0..).zip(&sessions) {
        go(&node, id).await;
        assert!(began.elapsed() >= Duration::from_millis(700) * (number / 2), "session {number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_can_start_later() {
    let node = Fixture::start("").await;
    let id = start(&node, json!({"delay_ms": 1_500})).await;
    let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
    assert_eq!(described["status"], "queued", "{described}");
    assert!(described["queued"].as_str().unwrap().starts_with("its start time, 2"), "{described}");
    let far = start(&node, json!({"start_at": "2100-01-01T00:00:00+01:00"})).await;
    let past = start(&node, json!({"start_at": "2000-01-01T00:00:00Z"})).await;
    node.until(&past, &["waiting"]).await;
    node.until(&id, &["waiting"]).await;
    let (_, list) = node.get("/v1/sessions?status=queued").await;
    assert_eq!((list["sessions"].as_array().unwrap().len(), &list["sessions"][0]["id"]), (1, &json!(far)));
    let (status, _) = node.post(&format!("/v1/sessions/{far}/cancel"), &json!({})).await;
    assert_eq!(status, StatusCode::OK);
    let (status, problem) =
        try_start(&node, json!({"delay_ms": 1, "start_at": "2100-01-01T00:00:00Z"})).await;
    assert_eq!((status, &problem["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("invalid_start")));
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_work_at_the_command_line_and_over_grpc() {
    let node = Fixture::start("").await;
    let source = "name: w\nsteps:\n  - {id: a, wait: {signal: go}}\n";
    let (address, url) = (format!("http://{}", node.grpc), node.node.url());
    let mut client = SessionServiceClient::connect(address).await.unwrap();
    client.apply_workflow(api::ApplyWorkflowRequest { source: source.into() }).await.unwrap();
    let request = api::StartSessionRequest {
        workflow: "w".into(),
        lock_key: "k".into(),
        lock_limit: 2,
        priority: "low".into(),
        ..api::StartSessionRequest::default()
    };
    let started = client.start_session(request.clone()).await.unwrap().into_inner();
    assert_ne!(started.status, "queued");
    client.start_session(request.clone()).await.unwrap();
    let run = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        let output = command.args(args).args(["--url", &url]).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    let args = ["start", "--workflow", "w", "--input", "{}", "--lock-key", "k", "--lock-limit", "2"];
    let (is_started, id) = run(&args);
    assert!(is_started);
    let (_, described) = run(&["sessions", "describe", id.trim()]);
    assert!(described.contains("waiting for lock \"k\", held by session"), "{described}");
    assert!(!run(&[&args[..], &["--if-locked", "refuse"]].concat()).0);
    let refused =
        client.start_session(api::StartSessionRequest { if_locked: "refuse".into(), ..request }).await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::FailedPrecondition);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_replaces_its_predecessor() {
    let node = Fixture::start("").await;
    let later =
        start(&node, json!({"lock_key": "k", "if_locked": "replace_queued", "delay_ms": 600_000})).await;
    let node = node.killed_and_restarted().await;
    let running = start(&node, json!({"lock_key": "k", "if_locked": "replace_queued"})).await;
    let last = start(&node, json!({"lock_key": "k", "if_locked": "replace"})).await;
    for (id, by) in [(&later, &running), (&running, &last)] {
        assert_eq!(
            node.until(id, &["canceled"]).await["error"]["message"],
            format!("replaced by session {by}")
        );
    }
    go(&node, &last).await;
}
