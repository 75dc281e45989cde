//! A person sees the value that a decision releases, and finds everything that waits for one.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::fixture::{Fixture, TIMEOUT};

/// Asks for the approval of each item of the input. Another step ends between the value and its approval.
fn refunds() -> Value {
    json!({"name": "refunds", "steps": [{"id": "all", "map": {"items": "input", "parallel": 64, "steps": [
        {"id": "request", "value": "item"},
        {"id": "between", "value": "'something else'"},
        {"id": "decision", "wait": {"approval": "request"}},
    ]}}]})
}

async fn until_approvals(node: &Fixture, id: &str, count: usize) -> Vec<Value> {
    let waiting = wait_until("the approvals to wait", TIMEOUT, async || {
        let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
        let mut coming = described["coming"].as_array()?.clone();
        coming.retain(|step| step["approval"] == true);
        (coming.len() == count).then_some(coming)
    });
    waiting.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decision_releases_only_the_value_that_was_shown() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&refunds(), &json!([60, 9000, null])).await;
    let shown = until_approvals(&node, &id, 3).await;
    let values: Vec<_> = shown.iter().map(|step| step.get("value")).collect();
    assert_eq!(values, [Some(&json!(60)), Some(&json!(9000)), Some(&Value::Null)]);
    // The SHA-256 of each value. Only the approval that began to wait first has that as its digest.
    let plain = [
        "39fa9ec190eee7b6f4dff1100d6343e10918d044c75eac8f9e9a2596173f80c9",
        "c4fe6b6dbe94790f232013154cb80fc5dd3ec9106d433492f20f038b1ce25656",
        "74234e98afe7498fb5daf1f36ac2d78acc339464f950703b8c019892f982b90b",
    ];
    assert_eq!(shown.iter().zip(plain).filter(|(step, plain)| step["digest"] == *plain).count(), 1);
    let path = format!("/v1/sessions/{id}/approve");

    for (decision, status, code) in [
        (json!({"step": shown[1]["step"], "digest": shown[0]["digest"]}), 409, "approval_changed"),
        (json!({"step": shown[1]["ref"], "digest": shown[0]["digest"]}), 409, "approval_changed"),
        (json!({"decision": "reject", "digest": "0".repeat(64)}), 409, "approval_changed"),
        (json!({"step": shown[1]["step"], "digest": ""}), 400, "invalid_request"),
    ] {
        let (found, problem) = node.post(&path, &decision).await;
        assert_eq!((found.as_u16(), problem["code"].as_str()), (status, Some(code)), "{decision}");
    }

    let small = json!({"digest": shown[0]["digest"]});
    for _ in 0..2 {
        let request = node.request(Method::POST, &path).header("idempotency-key", "k").json(&small);
        assert_eq!(node.send(request).await.0, StatusCode::OK);
    }
    assert_eq!(node.post(&path, &small).await.1["code"], "already_decided");
    let edit = json!({"decision": "edit", "value": 20, "digest": shown[1]["digest"]});
    assert_eq!(node.post(&path, &edit).await.0, StatusCode::OK);
    // The only approval that is left is not the one that was shown.
    assert_eq!(node.post(&path, &small).await.0, StatusCode::CONFLICT);
    assert_eq!(node.post(&path, &json!({})).await.1["code"], "already_decided");
    assert_eq!(node.post(&path, &json!({"step": shown[2]["step"]})).await.0, StatusCode::OK);
    assert_eq!(node.until(&id, &["completed"]).await["output"], json!([60, 20, null]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_inbox_lists_each_approval_of_its_tenant_once() {
    let (mut node, [a, b]) = Fixture::with_tenants().await;
    node.set_token(Some(&a));
    let mut ids = Vec::new();
    for first in [0, 2, 4, 6] {
        let id = node.start_inline(&refunds(), &json!([first, first + 1])).await;
        until_approvals(&node, &id, 2).await;
        node.start_inline(
            &json!({"name": "idle", "steps": [{"id": "a", "wait": {"signal": "go"}}]}),
            &json!({}),
        )
        .await;
        ids.push(id);
    }
    node.post(&format!("/v1/sessions/{}/cancel", ids[1]), &json!({})).await;
    node.post(&format!("/v1/sessions/{}/approve", ids[2]), &json!({"step": "all[0]/decision"})).await;

    let (mut listed, mut path) = (Vec::new(), "/v1/inbox?limit=2".to_owned());
    loop {
        let (_, page) = node.get(&path).await;
        listed.extend(page["approvals"].as_array().unwrap().iter().cloned());
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        path = format!("/v1/inbox?limit=2&cursor={cursor}");
    }
    assert!(listed.is_sorted_by_key(|approval| approval["since"].as_str()), "{listed:?}");
    let mut values: Vec<_> = listed.iter().map(|approval| approval["value"].as_u64().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, [0, 1, 5, 6, 7]);
    assert_eq!(node.get("/v1/inbox?cursor=7").await.0, StatusCode::BAD_REQUEST);
    node.set_token(Some(&b));
    assert_eq!(node.get("/v1/inbox").await.1, json!({"approvals": [], "next_cursor": null}));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_too_large_for_a_response_has_a_url_and_a_digest() {
    let node = Fixture::start("").await;
    let workflow = json!({"name": "large", "steps": [
        {"id": "pages", "map": {"items": "input.pages", "steps": [{"id": "page", "value": "input.text"}]}},
        {"id": "decision", "wait": {"approval": "pages"}},
        {"id": "end", "value": "1"},
    ]});
    let text = "x".repeat(200_000);
    let id = node.start_inline(&workflow, &json!({"pages": vec![0; 45], "text": text})).await;
    let shown = until_approvals(&node, &id, 1).await.remove(0);
    let (_, inbox) = node.get("/v1/inbox").await;
    assert_eq!((shown.get("value"), &inbox["approvals"][0]["value_url"]), (None, &shown["value_url"]));
    assert!(node.get(shown["value_url"].as_str().unwrap()).await.1 == json!(vec![text; 45]));
    let decision = json!({"digest": shown["digest"]});
    assert_eq!(node.post(&format!("/v1/sessions/{id}/approve"), &decision).await.0, StatusCode::OK);
    assert_eq!(node.get(&format!("/v1/sessions/{id}/approvals/0.0")).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_that_ignores_an_edit_is_applied_with_a_warning() {
    let node = Fixture::start("").await;
    let file = node.directory().join("pay.yaml");
    let source = "name: pay\nsteps:\n  - {id: request, value: input}\n  - {id: ok, wait: {approval: request}}\n  \
                  - {id: pay, value: steps.request.output}\n";
    std::fs::write(&file, source).unwrap();
    let (file, url) = (file.to_str().unwrap(), node.node.url());
    for command in [&["validate", file][..], &["workflows", "apply", file, "--url", &url]] {
        let output = std::process::Command::new(testkit::binary().unwrap()).args(command).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.success() && said.contains("pay.yaml:5:") && said.contains("steps.ok.output"),
            "{said}"
        );
    }
}
