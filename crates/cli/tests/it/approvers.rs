//! Approvals by a role, by somebody other than the starter, and by several people.

use proto::api::{ApproveStepRequest, session_service_client::SessionServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    fixture::{Fixture, TIMEOUT},
    roles::{Holder, channel, node_with, token, with_token},
};

const PEOPLE: [Holder<'static>; 4] = [
    ("a", "ann", &["developer", "approver", "finance"]),
    ("a", "bob", &["approver", "finance"]),
    ("a", "cy", &["approver", "finance"]),
    ("a", "root", &["cluster-admin"]),
];

fn payment(by: &Value) -> Value {
    json!({"name": "payment", "steps": [
        {"id": "amount", "value": "900"},
        {"id": "release", "wait": {"approval": "amount", "by": by}},
    ]})
}

/// A node on which Ann is the caller.
async fn node() -> Fixture {
    let mut node = node_with(&PEOPLE).await;
    node.set_token(Some(&token("a", "ann")));
    node
}

/// Returns the status and the detail of the answer.
async fn decide(node: &Fixture, name: &str, id: &str, decision: Value) -> (u16, String) {
    let url = format!("{}/v1/sessions/{id}/approve", node.node.url());
    let request = reqwest::Client::new().post(url).bearer_auth(token("a", name));
    let (status, body) = node.send(request.json(&decision)).await;
    (status.as_u16(), body["detail"].as_str().unwrap_or_default().to_owned())
}

/// The type, subject and role of each event about an approval.
async fn recorded(node: &Fixture, id: &str) -> Vec<String> {
    let (_, page) = node.get(&format!("/v1/sessions/{id}/events")).await;
    let events = page["events"].as_array().unwrap().iter();
    let events = events.filter(|event| event["data"]["credential"].is_string());
    let texts = events.map(|event| [&event["type"], &event["data"]["subject"], &event["data"]["role"]]);
    texts.map(|texts| texts.map(|text| text.as_str().unwrap()).join(" ")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_people_with_the_role_approve_and_neither_is_the_starter() {
    let node = node().await;
    let by = json!({"role": "finance", "not": "starter", "count": 2});
    let id = node.start_inline(&payment(&by), &json!({})).await;
    node.until(&id, &["waiting"]).await;
    for (name, decision, status, reason) in [
        ("ann", json!({}), 403, "other than ann"),
        ("root", json!({}), 403, "needs the role finance"),
        ("root", json!({"decision": "reject"}), 403, "needs the role finance"),
        ("bob", json!({"decision": "edit", "value": 1}), 400, "cannot be edited"),
    ] {
        let (found, detail) = decide(&node, name, &id, decision).await;
        assert!(found == status && detail.contains(reason), "{name}: {found} {detail}");
    }

    tokio::join!(decide(&node, "bob", &id, json!({})), decide(&node, "bob", &id, json!({})));
    assert_eq!(decide(&node, "bob", &id, json!({})).await.0, 409);
    let (_, inbox) = node.get("/v1/inbox").await;
    let shown = json!({"role": "finance", "not_starter": true, "count": 2, "approved": ["bob"]});
    assert_eq!(inbox["approvals"][0]["by"], shown);

    // A fork is rebuilt from the events, and keeps both the starter and the first approval.
    let (status, fork) = node.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await;
    assert_eq!(status, StatusCode::CREATED, "{fork}");
    let fork = fork["id"].as_str().unwrap();
    assert_eq!(decide(&node, "ann", fork, json!({})).await.0, 403);
    assert_eq!(decide(&node, "bob", fork, json!({})).await.0, 409);

    let request = ApproveStepRequest { id: id.clone(), decision: "approve".into(), ..Default::default() };
    let mut client = SessionServiceClient::new(channel(&node).await);
    client.approve_step(with_token(request, &token("a", "cy"))).await.unwrap();
    assert_eq!(node.until(&id, &["completed"]).await["output"], 900);
    assert_eq!(recorded(&node, &id).await, ["approval_given bob finance", "approval_decided cy finance"]);
    assert_eq!(node.get(&format!("/v1/sessions/{id}/audit")).await.1["intact"], true);

    // One rejection is enough, and a retry needs both approvals anew.
    assert_eq!(decide(&node, "ann", fork, json!({"decision": "reject"})).await.0, 200);
    node.until(fork, &["failed"]).await;
    assert_eq!(node.post(&format!("/v1/sessions/{fork}/retry"), &json!({})).await.0, StatusCode::OK);
    node.until(fork, &["waiting"]).await;
    assert_eq!(decide(&node, "cy", fork, json!({})).await.0, 200);
    assert_eq!(node.get("/v1/inbox").await.1["approvals"][0]["by"]["approved"], json!(["cy"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_starter_cannot_hide_behind_a_label_a_child_or_a_schedule() {
    let node = node().await;
    let workflow = payment(&json!({"not": "starter"}));
    let apply = node.request(Method::POST, "/v1/workflows").header("content-type", "application/yaml");
    assert!(node.send(apply.body(workflow.to_string())).await.0.is_success());

    let labelled = json!({"workflow": "payment", "labels": {"orchestra.starter": "bob"}});
    assert_eq!(node.post("/v1/sessions", &labelled).await.0, StatusCode::BAD_REQUEST);
    let parent = json!({"name": "parent", "steps": [{"id": "pay", "child": {"workflow": "payment"}}]});
    node.start_inline(&parent, &json!({})).await;
    let schedule = json!({"cron": "* * * * * *", "workflow": "payment", "max_runs": 1});
    let (status, body) = node.send(node.request(Method::PUT, "/v1/schedules/pay").json(&schedule)).await;
    assert_eq!(status, StatusCode::OK, "{body}");

    let waiting = wait_until("two approvals", TIMEOUT, async || {
        node.get("/v1/inbox").await.1["approvals"].as_array().filter(|all| all.len() == 2).cloned()
    });
    for approval in waiting.await.unwrap() {
        let id = approval["session"].as_str().unwrap();
        let (status, detail) = decide(&node, "ann", id, json!({})).await;
        assert!(status == 403 && detail.contains("other than ann"), "{status} {detail}");
        assert_eq!(decide(&node, "bob", id, json!({})).await.0, 200);
        assert_eq!(recorded(&node, id).await, ["approval_decided bob approver"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_tokens_does_not_waive_a_rule() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&payment(&json!({"count": 2})), &json!({})).await;
    node.until(&id, &["waiting"]).await;
    let (status, detail) = decide(&node, "anybody", &id, json!({})).await;
    assert!(status == 403 && detail.contains("authenticates nobody"), "{status} {detail}");
}
