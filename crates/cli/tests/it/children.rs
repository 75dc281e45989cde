//! Workflows that run other workflows: as steps, and as the tools of agents.

use chaos::api::Api;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::{
    fixture::{Fixture, TIMEOUT},
    workers::{events, of_type},
};

pub(crate) async fn apply(node: &Fixture, workflow: &Value) {
    let (status, body) = node.post("/v1/workflows", workflow).await;
    assert!(status.is_success(), "{body}");
}

/// Runs a workflow for each item of the input.
pub(crate) fn for_each(workflow: &str) -> Value {
    json!({"name": "parent", "steps": [{"id": "all", "map": {"items": "input", "parallel": 8, "steps": [
        {"id": "one", "child": {"workflow": workflow, "input": "{'n': item}"}},
    ]}}]})
}

/// The ids of a session's children, once there are this many with a status.
pub(crate) async fn until_children(node: &Fixture, parent: &str, status: &str, count: usize) -> Vec<String> {
    let listed = wait_until("the children", TIMEOUT, async || {
        let (_, page) = node.get(&format!("/v1/sessions?parent={parent}&status={status}")).await;
        let ids = page["sessions"].as_array()?.iter().map(|child| child["id"].as_str().unwrap().to_owned());
        Some(ids.collect::<Vec<_>>()).filter(|ids| ids.len() == count)
    });
    listed.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_child_gets_a_checked_input_and_returns_a_composite_output() {
    let node = Fixture::start("").await;
    let inputs = json!({"n": {"type": "integer"}, "by": {"type": "integer", "default": 2}});
    let fork = json!({"n": [{"id": "a", "value": "input.n"}], "by": [{"id": "b", "value": "input.by"}]});
    apply(&node, &json!({"name": "pair", "inputs": inputs, "steps": [{"id": "both", "fork": fork}]})).await;

    let id = node.start_inline(&for_each("pair"), &json!([1, 7])).await;
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(done["output"], json!([{"n": 1, "by": 2}, {"n": 7, "by": 2}]), "{done}");
    assert_eq!((&done["children"], &done["usage"]["steps"]), (&json!(2), &json!(9)));
    for child in until_children(&node, &id, "completed", 2).await {
        assert_eq!(node.get(&format!("/v1/sessions/{child}")).await.1["parent"], id);
    }

    for (workflow, code) in [("pair", "child_input"), ("missing", "unknown_workflow")] {
        let id = node.start_inline(&for_each(workflow), &json!(["seven"])).await;
        let failed = node.until(&id, &["completed", "failed"]).await;
        assert_eq!((&failed["error"]["code"], failed.get("children")), (&json!(code), None), "{failed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_goes_up_cancellation_down_and_a_retry_keeps_what_was_done() {
    let node = Fixture::start("").await;
    let steps = json!([{"id": "paid", "value": "input.n"}, {"id": "ok", "wait": {"approval": "paid"}}]);
    apply(&node, &json!({"name": "ask", "steps": steps})).await;
    let id = node.start_inline(&for_each("ask"), &json!([1, 2])).await;
    let children = until_children(&node, &id, "waiting", 2).await;

    node.post(&format!("/v1/sessions/{}/approve", children[0]), &json!({"decision": "reject"})).await;
    let error = node.until(&id, &["failed"]).await["error"].clone();
    assert!(
        error["code"] == "child_failed" && error["message"].as_str().unwrap().contains(&children[0]),
        "{error}"
    );
    node.until(&children[1], &["canceled"]).await;
    let delete = node.request(Method::DELETE, &format!("/v1/sessions/{}", children[0]));
    assert_eq!(node.send(delete).await.1["code"], "has_parent");

    let retry = node.request(Method::POST, &format!("/v1/sessions/{id}/retry"));
    assert_eq!(node.send(retry).await.0, StatusCode::OK);
    assert_eq!(until_children(&node, &id, "waiting", 2).await, children);
    for child in &children {
        node.post(&format!("/v1/sessions/{child}/approve"), &json!({})).await;
        assert_eq!(
            of_type(&events(&node, child).await, "step_completed").len(),
            2,
            "each step completes once"
        );
    }
    assert_eq!(node.until(&id, &["completed"]).await["output"], json!([1, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_as_a_tool_takes_the_arguments_that_it_declares() {
    let rule = providers::simulated::Rule { contains: "left Oslo".into(), reply: "It is on its way.".into() };
    let options = providers::simulated::Options { latency_max_ms: 2, ..Default::default() };
    let node = Fixture::with_vendor(options, vec![rule], "").await;
    let steps = json!([{"id": "state", "value": "'left Oslo'"}]);
    apply(&node, &json!({"name": "orders", "inputs": {"id": {"type": "string"}}, "steps": steps})).await;
    let tool = json!({"name": "look", "child": {"workflow": "orders"}});
    let agent = json!({"role": "support", "prompt": "Where?", "tools": [tool]});
    let id = node
        .start_inline(&json!({"name": "desk", "steps": [{"id": "desk", "agent": agent}]}), &json!({}))
        .await;
    let done = node.until(&id, &["completed", "failed"]).await;
    assert_eq!((&done["output"], &done["children"]), (&json!("It is on its way."), &json!(1)), "{done}");
}

#[tokio::test(flavor = "multi_thread")]
async fn children_count_towards_the_capacity() {
    let node = Fixture::start("[capacity]\nsessions = 3\n").await;
    apply(&node, &json!({"name": "idle", "steps": [{"id": "a", "wait": {"signal": "go"}}]})).await;
    let id = node.start_inline(&for_each("idle"), &json!([1, 2, 3, 4, 5, 6, 7, 8])).await;
    assert_eq!(node.until(&id, &["failed"]).await["error"]["code"], "capacity_exceeded");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_child_starts_once_although_the_leader_is_killed() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    let steps = json!([{"id": "nap", "wait": {"for": "100ms"}}, {"id": "n", "value": "input.n"}]);
    api.post("/v1/workflows", &json!({"name": "slow", "steps": steps})).await.unwrap();
    let items: Vec<u32> = (0..80).collect();
    let started =
        api.post("/v1/sessions", &json!({"workflow": for_each("slow"), "input": items})).await.unwrap();
    let id: ids::SessionId = started["id"].as_str().unwrap().parse().unwrap();
    let path = format!("/v1/sessions/{id}");
    let begun = wait_until("children", TIMEOUT, async || api.get(&path).await.ok()?["children"].as_u64());
    begun.await.unwrap();

    let leader = cluster.until_leader(id.shard().0).await.unwrap();
    cluster.kill(leader).unwrap();
    let api = Api::new(&cluster.url((leader + 1) % 3)).unwrap();
    let ended = wait_until("the parent to end", TIMEOUT, async || {
        api.get(&path).await.ok().filter(|session| !session["ended_at"].is_null())
    });
    assert_eq!(ended.await.unwrap()["output"], json!(items), "{}", cluster.log_tails());
    let page = api.get(&format!("/v1/sessions?parent={id}&limit=500")).await.unwrap();
    assert_eq!(page["sessions"].as_array().unwrap().len(), items.len());
}
