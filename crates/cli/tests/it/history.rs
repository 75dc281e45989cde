//! Sessions that are forked at an event, exported and imported.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use machine::EventData;
use record::{decode_history, encode_history};
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::fixture::Fixture;

/// Calls a model twice, with a map, an approval and a signal in between.
fn workflow() -> Value {
    json!({"name": "portable", "steps": [
        {"id": "plan", "agent": {"role": "architect", "prompt": "plan {{ input.x }}"}},
        {"id": "items", "map": {"items": "[1, 2, 3]", "steps": [{"id": "double", "value": "item * 2"}]}},
        {"id": "ok", "wait": {"approval": "plan"}},
        {"id": "go", "wait": {"signal": "go"}},
        {"id": "write", "agent": {"role": "executor", "prompt": "write {{ steps.go.output }} of {{ steps.plan.output }}"}},
    ]})
}

async fn events(node: &Fixture, id: &str) -> Vec<Value> {
    node.get(&format!("/v1/sessions/{id}/events")).await.1["events"].as_array().unwrap().clone()
}

async fn calls(node: &Fixture) -> u64 {
    chaos::crash::counts(&node.vendor).await.unwrap().calls
}

async fn decide(node: &Fixture, id: &str, signal: &str) -> Value {
    node.until(id, &["waiting"]).await;
    assert_eq!(node.post(&format!("/v1/sessions/{id}/approve"), &json!({})).await.0, StatusCode::OK);
    let signal = json!({"name": "go", "payload": signal});
    assert_eq!(node.post(&format!("/v1/sessions/{id}/signal"), &signal).await.0, StatusCode::OK);
    node.until(id, &["completed"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_at_any_event_repeat_no_completed_work() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&workflow(), &json!({"x": 1})).await;
    let first = decide(&node, &id, "one").await;
    assert_eq!(calls(&node).await, 2);
    let original = events(&node, &id).await;

    // Forked before the decision: the fork waits for it too, and does not repeat completed work.
    let waits = original.iter().position(|event| event["type"] == "wait_started").unwrap();
    let fork = async |at: Value| node.post(&format!("/v1/sessions/{id}/fork"), &json!({"at": at})).await;
    let (status, forked) = fork(json!(waits)).await;
    assert_eq!(status, StatusCode::CREATED, "{forked}");
    let other = forked["id"].as_str().unwrap().to_owned();
    assert_ne!(other, id);
    let second = decide(&node, &other, "two").await;
    assert_eq!(calls(&node).await, 3, "only steps after the fork call the model");
    assert_ne!(second["output"], first["output"]);
    let again = events(&node, &other).await;
    assert_eq!(again[..=waits], original[..=waits], "the same events with the same hashes");
    let marked = again.iter().find(|event| event["type"] == "session_imported").unwrap();
    assert_eq!(marked["data"], json!({"origin": id, "events": waits + 1}));
    assert_eq!(node.get(&format!("/v1/sessions/{other}/audit")).await.1["intact"], true);
    // The original session is unchanged.
    assert_eq!(events(&node, &id).await, original);

    // A fork of the fork at every event: each continues until it ends or waits.
    for at in 0..again.len() {
        let (status, forked) = node.post(&format!("/v1/sessions/{other}/fork"), &json!({"at": at})).await;
        assert_eq!(status, StatusCode::CREATED, "at {at}: {forked}");
        node.until(forked["id"].as_str().unwrap(), &["waiting", "completed"]).await;
    }
    // Without a position, the fork continues from the original's last event.
    let (_, complete) = fork(Value::Null).await;
    assert_eq!(node.until(complete["id"].as_str().unwrap(), &["completed"]).await["output"], first["output"]);

    let (status, refused) = fork(json!(original.len())).await;
    assert_eq!((status, &refused["code"]), (StatusCode::NOT_FOUND, &json!("not_found")));
    assert!(refused["detail"].as_str().unwrap().contains("has events 0 to"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn exported_session_continues_in_another_cluster() {
    let (here, there) = (Fixture::start("").await, Fixture::start("").await);
    let id = here.start_inline(&workflow(), &json!({"x": 7})).await;
    here.until(&id, &["waiting"]).await;
    let command = |node: &Fixture, arguments: &[&str]| {
        let mut command = std::process::Command::new(testkit::binary().unwrap());
        let output = command.args(arguments).args(["--url", &node.node.url()]).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let exported = command(&here, &["export", &id]);
    let file = here.directory().join("exported.jsonl");
    std::fs::write(&file, &exported).unwrap();
    let imported = command(&there, &["import", file.to_str().unwrap()]);
    let (from, to) = imported.trim().split_once(" -> ").unwrap();
    assert_eq!(from, id);
    decide(&there, to, "elsewhere").await;
    assert_eq!((calls(&here).await, calls(&there).await), (1, 1), "the plan was imported");
    assert_eq!(events(&there, to).await[..3], events(&here, &id).await[..3]);

    // A modified export is refused, and the error says where.
    let line: Value = serde_json::from_str(exported.trim()).unwrap();
    let mut export = line["export"].clone();
    export["workflow"] = "name: other\nsteps:\n  - {id: a, value: '1'}\n".into();
    let (status, refused) = there.post("/v1/sessions/import", &export).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(refused["detail"].as_str().unwrap().contains("pinned to"), "{refused}");
    let mut history = line["export"]["history"].as_str().unwrap().to_owned();
    history.replace_range(60..64, "AAAA");
    let mut export = line["export"].clone();
    export["history"] = history.into();
    let (status, refused) = there.post("/v1/sessions/import", &export).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(refused["detail"].as_str().unwrap().starts_with("history: "), "{refused}");
    // Anybody can compute the hash chain.
    let history = STANDARD.decode(line["export"]["history"].as_str().unwrap()).unwrap();
    let mut history = decode_history(&history).unwrap();
    let EventData::SessionStarted { input, .. } = &mut history.events[0].data else { panic!("no start") };
    *input = "{x".into();
    export["history"] = STANDARD.encode(encode_history(&history)).into();
    let (_, refused) = there.post("/v1/sessions/import", &export).await;
    assert_eq!(refused["detail"], "history: the value of event 0 is not JSON");
    let (status, refused) =
        there.post("/v1/sessions/import", &json!({"format": "x/1", "workflow": "", "history": ""})).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(refused["detail"].as_str().unwrap().contains("orchestra-history/1"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_cannot_postpone_its_removal() {
    let (node, other) = (Fixture::start("").await, Fixture::start("").await);
    let workflow = json!({"name": "short", "steps": [{"id": "a", "value": "1"}]});
    let id = node.start_inline(&workflow, &json!({})).await;
    node.until(&id, &["completed"]).await;
    let (_, export) = node.get(&format!("/v1/sessions/{id}/history")).await;
    let import_hours_ahead = async |hours: u64| {
        let mut history =
            decode_history(&STANDARD.decode(export["history"].as_str().unwrap()).unwrap()).unwrap();
        for event in &mut history.events[1..] {
            event.at = event.at.plus_millis(hours * 3_600_000);
        }
        let history = STANDARD.encode(encode_history(&history));
        let body = json!({"format": export["format"], "workflow": export["workflow"], "history": history});
        other.post("/v1/sessions/import", &body).await
    };
    let (status, imported) = import_hours_ahead(23).await;
    assert!(status.is_success(), "{imported}");
    let (status, refused) = import_hours_ahead(25).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert_eq!(
        refused["detail"],
        "history: event 1 is more than a day in the future; check the clocks of both clusters"
    );
}
