//! What a workflow file says about locks, priorities and failures, and what the built-in workflow does about them.

use providers::simulated::{Options, Rule};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::fixture::{Fixture, TIMEOUT};

/// Applies the workflow `gate`, which waits for a signal, with these further fields.
async fn apply(node: &Fixture, mut fields: Value) {
    fields["name"] = json!("gate");
    fields["inputs"] = json!({"customer": {"type": "string", "default": "Nobody"}});
    fields["steps"] = json!([{"id": "a", "wait": {"signal": "go"}}]);
    let (status, applied) = node.post("/v1/workflows", &fields).await;
    assert!(status.is_success(), "{applied}");
}

async fn start(node: &Fixture, key: &str, mut body: Value) -> (StatusCode, Value) {
    body["workflow"] = json!("gate");
    node.send(node.request(Method::POST, "/v1/sessions").header("Idempotency-Key", key).json(&body)).await
}

async fn queued(node: &Fixture, started: &Value) -> String {
    let (_, described) =
        node.get(&format!("/v1/sessions/{}/describe", started["id"].as_str().unwrap())).await;
    described["queued"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_declares_its_lock_and_priority_unless_a_start_does() {
    let node = Fixture::start("").await;
    let customer = |name: &str| json!({"input": {"customer": name}});
    apply(&node, json!({})).await;
    let (_, before) = start(&node, "before", customer("Ada")).await;
    apply(&node, json!({"lock": {"key": "{{ input.customer | lower }}"}, "priority": "low"})).await;
    let (_, repeated) = start(&node, "before", customer("Ada")).await;
    assert_eq!(repeated["id"], before["id"], "{repeated}");

    let (_, first) = start(&node, "1", customer("Ada")).await;
    let (_, second) = start(&node, "2", customer("ADA")).await;
    let (_, urgent) = start(&node, "3", json!({"input": {"customer": "ada"}, "priority": "normal"})).await;
    let (_, other) = start(&node, "4", json!({})).await;
    let (_, own) = start(&node, "5", json!({"input": {"customer": "Ada"}, "lock_key": "own"})).await;
    let held = format!("lock \"ada\", held by session {}", first["id"].as_str().unwrap());
    assert_eq!(queued(&node, &urgent).await, format!("{held}: number 1 in line"));
    assert_eq!(queued(&node, &second).await, format!("{held}: number 2 in line"));
    assert_eq!([queued(&node, &other).await, queued(&node, &own).await], ["", ""]);

    assert_eq!(start(&node, "2", customer("ADA")).await.1["id"], second["id"]);
    assert_eq!(start(&node, "2", customer("Bob")).await.1["code"], "idempotency_key_reused");
    let (status, refused) = start(&node, "6", customer("")).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{refused}");
    assert!(refused["detail"].as_str().unwrap().contains("lock.key: expected 1 to 128 bytes"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scheduled_session_waits_for_the_lock_of_its_workflow() {
    let node = Fixture::start("").await;
    apply(&node, json!({"lock": {"key": "only"}})).await;
    let (_, holder) = start(&node, "holder", json!({})).await;
    let schedule = json!({"cron": "* * * * * *", "workflow": "gate"});
    let (status, set) = node.send(node.request(Method::PUT, "/v1/schedules/tick").json(&schedule)).await;
    assert_eq!(status, StatusCode::OK, "{set}");
    let skipped = wait_until("a slot to be skipped for its waiting predecessor", TIMEOUT, async || {
        let (_, schedule) = node.get("/v1/schedules/tick").await;
        (schedule["skipped"].as_u64()? > 0).then_some(schedule)
    });
    let schedule = skipped.await.unwrap();
    assert_eq!(schedule["started"], 1, "{schedule}");
    let waits_for = queued(&node, &json!({"id": schedule["session"]})).await;
    assert!(waits_for.contains(holder["id"].as_str().unwrap()), "{waits_for}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_steps_of_a_recovery_see_the_error() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "w", "steps": [{"id": "each",
        "map": {"items": "[1]", "steps": [{"id": "inner", "value": "input.absent"}]},
        "recover": {"steps": [{"id": "why", "value": "error.recovery < 2 ? input.absent : error"}]}}]});
    let id = node.start_inline(&workflow, &json!({})).await;
    let done = node.until(&id, &["completed", "failed"]).await;
    let seen = ["code", "step", "attempt", "recovery"].map(|field| &done["output"][field]);
    assert_eq!(json!(seen), json!(["evaluation_failed", "each[0]/inner", 1, 2]), "{done}");
    assert!(done["output"]["message"].as_str().unwrap().contains("`input.absent` does not exist"), "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_built_in_workflow_reverts_what_it_could_not_repair() {
    let plan = json!({"files": [{"path": "old.txt", "purpose": "p"}, {"path": "new.txt", "purpose": "p"}]});
    let rules = vec![
        Rule { contains: "At most 100 files".into(), reply: plan.to_string() },
        Rule {
            contains: "true or false".into(),
            reply: json!({"approved": false, "issues": ["bad"]}).to_string(),
        },
    ];
    let options = Options { latency_min_ms: 0, latency_max_ms: 2, ..Options::default() };
    let node = Fixture::with_vendor(options, rules, "").await;
    let input = json!({"task": "t", "files": [{"path": "old.txt", "content": "as it was"}]});
    let id = node.start_inline(&json!("code"), &input).await;
    let done = node.until(&id, &["completed", "failed"]).await;
    for (position, content) in [(0_usize, json!("as it was")), (1, Value::Null)] {
        let file = &done["output"][position];
        assert_eq!((&file["reverted"], &file["content"]), (&json!(true), &content), "{}", done["output"]);
        assert!(file["rejected"].is_string(), "{file}");
    }
}
