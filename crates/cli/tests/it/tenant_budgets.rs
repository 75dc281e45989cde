//! The monthly budgets of tenants.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::wait_until;

use crate::{
    fixture::{Fixture, TIMEOUT},
    tools::calls,
};

const TOKENS: &str = "[[tokens]]\ntenant = \"a\"\ntoken_env = \"TOKEN_A\"\n\
    [[tokens]]\ntenant = \"ops\"\ntoken_env = \"TOKEN_OPS\"\nadmin = true\n";
const TENANT: &str = "secret-of-tenant-a";
const ADMIN: &str = "secret-of-the-admin";

/// Requests are those of tenant `a`.
async fn node() -> Fixture {
    let env = [("TOKEN_A".into(), TENANT.into()), ("TOKEN_OPS".into(), ADMIN.into())];
    let mut node = Fixture::with_env(TOKENS, &env).await;
    node.set_token(Some(TENANT));
    node
}

async fn ask(node: &Fixture) -> String {
    let steps = json!([{"id": "ask", "agent": {"role": "writer", "prompt": "About {{ session.id }}"}}]);
    node.start_inline(&json!({"name": "ask", "steps": steps}), &json!({})).await
}

fn run(node: &Fixture, token: &str, arguments: &[&str]) -> String {
    let mut command = std::process::Command::new(testkit::binary().unwrap());
    let output =
        command.args(arguments).args(["--url", &node.node.url(), "--token", token]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn balance(node: &Fixture) -> Value {
    node.get("/v1/budgets").await.1["budgets"][0].clone()
}

async fn until_paused(node: &Fixture, count: usize) -> Vec<Value> {
    let paused = wait_until("the pauses", TIMEOUT, async || {
        node.get("/v1/inbox").await.1["paused"].as_array().filter(|paused| paused.len() == count).cloned()
    });
    paused.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_pause_at_the_budget_of_their_tenant_until_an_administrator_raises_it() {
    let mut node = node().await;
    run(&node, ADMIN, &["budgets", "set", "a", "tokens=1"]);
    let ids = futures_util::future::join_all((0..5).map(|_| ask(&node))).await;
    let paused = until_paused(&node, 4).await;
    assert_eq!(calls(&node).await, 1, "the others have waited for the first call, whatever their shard");
    let spent = balance(&node).await;
    assert_eq!((&paused[0]["reason"], &spent["exceeded"]), (&json!("tenant_tokens"), &json!(true)));
    assert_eq!(paused[0]["spent"], spent["spent"]["tokens"]);
    assert!(run(&node, TENANT, &["inbox"]).contains("orchestra budgets set"));

    let path = format!("/v1/sessions/{}/resume", paused[0]["session"].as_str().unwrap());
    assert_eq!(node.post(&path, &json!({"raise": {"tokens": 9_000}})).await.1["code"], "still_exceeded");
    let raise = node.request(Method::PUT, "/v1/budgets/a").json(&json!({"tokens": 9_000}));
    assert_eq!(node.send(raise).await.0, StatusCode::FORBIDDEN);
    assert_eq!(node.get("/v1/budgets?all_tenants=true").await.0, StatusCode::FORBIDDEN);

    node.set_token(Some(ADMIN));
    node.until(&ask(&node).await, &["completed"]).await;
    let metrics = node.get("/metrics").await.1;
    assert!(metrics.as_str().unwrap().contains("orchestra_tenant_budget_tokens{tenant=\"a\"} 1\n"));
    let all = node.get("/v1/budgets?all_tenants=true").await.1;
    assert_eq!((&all["budgets"][1]["tenant"], &all["budgets"][1]["tokens"]), (&json!("ops"), &Value::Null));

    node.set_token(Some(TENANT));
    run(&node, ADMIN, &["budgets", "set", "a", "tokens=1000000", "cost_usd=50"]);
    let mut tokens = 0;
    for id in &ids {
        let usage = node.until(id, &["completed"]).await["usage"].clone();
        tokens += usage["tokens_in"].as_u64().unwrap() + usage["tokens_out"].as_u64().unwrap();
    }
    assert_eq!(balance(&node).await["spent"]["tokens"], tokens);
    assert!(run(&node, TENANT, &["budgets", "list"]).contains("$50.000000"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_that_stops_fails_paused_sessions_and_they_can_be_retried() {
    let node = Fixture::start("").await;
    let set = async |node: &Fixture, budget: Value| {
        node.send(node.request(Method::PUT, "/v1/budgets/default").json(&budget)).await.0
    };
    for wrong in [json!({}), json!({"tokens": 0}), json!({"tokens": 1, "on_exceeded": "warn"})] {
        assert_eq!(set(&node, wrong).await, StatusCode::BAD_REQUEST);
    }
    // What was spent before there was a budget counts too.
    node.until(&ask(&node).await, &["completed"]).await;
    assert_eq!(set(&node, json!({"tokens": 1})).await, StatusCode::OK);
    let id = ask(&node).await;
    until_paused(&node, 1).await;

    let node = node.killed_and_restarted().await;
    assert_eq!(set(&node, json!({"tokens": 1, "on_exceeded": "stop"})).await, StatusCode::OK);
    assert_eq!(node.until(&id, &["failed"]).await["error"]["code"], "limit_tenant_tokens");
    assert_eq!(node.send(node.request(Method::DELETE, "/v1/budgets/default")).await.0, StatusCode::OK);
    node.post(&format!("/v1/sessions/{id}/retry"), &json!({})).await;
    node.until(&id, &["completed"]).await;
    assert_eq!(calls(&node).await, 2);
}
