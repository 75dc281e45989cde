//! The quotas of tenants, and their suspension and deletion.

use std::process::Output;

use futures_util::future::join_all;
use proto::api::{FromWorker, Hello, from_worker, worker_service_client::WorkerServiceClient};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{Cluster, NodeProcess, free_address, wait_until};

use crate::{
    children::{apply, for_each, until_children},
    fixture::{Fixture, TIMEOUT},
    workers::Raw,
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

fn idle() -> Value {
    json!({"name": "idle", "steps": [{"id": "a", "wait": {"signal": "go"}}]})
}

async fn start(node: &Fixture) -> (StatusCode, Value) {
    node.post("/v1/sessions", &json!({"workflow": idle()})).await
}

async fn write(node: &Fixture, keys: &[&str]) -> (StatusCode, Value) {
    let records: Vec<Value> = keys.iter().map(|key| json!({"key": key, "content": "x"})).collect();
    node.post("/v1/memory/n/records", &json!({"records": records})).await
}

fn attempt(node: &Fixture, token: &str, arguments: &str) -> Output {
    let mut command = std::process::Command::new(testkit::binary().unwrap());
    command.arg("tenants").args(arguments.split(' ')).args(["--url", &node.node.url(), "--token", token]);
    command.output().unwrap()
}

/// Runs `orchestra tenants` as the administrator.
fn tenants(node: &Fixture, arguments: &str) -> String {
    let output = attempt(node, ADMIN, arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn quota(list: &Value, name: &str) -> Value {
    let quotas = list["tenants"][0]["quotas"].as_array().unwrap();
    quotas.iter().find(|quota| quota["quota"] == name).unwrap().clone()
}

#[track_caller]
fn assert_exceeded((status, problem): &(StatusCode, Value), detail: &str) {
    assert_eq!((status.as_u16(), &problem["code"]), (429, &json!("quota_exceeded")), "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_names_the_quota_its_use_and_its_reset() {
    let mut node = node().await;
    // It exists before anything is counted.
    let request = || node.request(Method::POST, "/v1/sessions").json(&json!({"workflow": idle()}));
    let keyed = || request().header("idempotency-key", "first");
    let first = node.send(keyed()).await.1["id"].as_str().unwrap().to_owned();
    tenants(&node, "set a sessions=3 cost_usd=5");

    let racing = join_all((0..20).map(|_| start(&node))).await;
    let admitted = racing.iter().filter(|(status, _)| status.is_success()).count();
    assert!((1..=2).contains(&admitted), "{racing:?}");
    for _ in admitted..2 {
        node.start_inline(&idle(), &json!({})).await;
    }
    assert_exceeded(
        &start(&node).await,
        "sessions: the tenant uses 3 of 3; there is room again when a session",
    );
    assert_eq!(node.send(keyed()).await.1["id"], first, "a repetition needs no room");
    node.post(&format!("/v1/sessions/{first}/cancel"), &json!({})).await;
    node.start_inline(&idle(), &json!({})).await;

    tenants(&node, "set a sessions=default starts_per_minute=1");
    node.start_inline(&idle(), &json!({})).await;
    let refused = start(&node).await;
    assert_exceeded(&refused, "starts_per_minute: the tenant uses 1 of 1; there is room again in ");
    assert!((1_000..=60_000).contains(&refused.1["retry_after_ms"].as_u64().unwrap()), "{refused:?}");
    let own = node.get("/v1/tenant").await.1;
    assert_eq!(
        quota(&own, "sessions"),
        json!({"quota": "sessions", "used": 4, "limit": null, "resets_at": null})
    );
    assert!(quota(&own, "starts_per_minute")["resets_at"].is_string(), "{own}");
    assert_eq!(node.get("/v1/budgets").await.1["budgets"][0]["cost_microusd"], 5_000_000);
    assert!(String::from_utf8(attempt(&node, TENANT, "show").stdout).unwrap().contains("$5.000000"));

    node.set_token(Some(ADMIN));
    assert_eq!(start(&node).await.0, StatusCode::CREATED, "another tenant has its own quotas");
    assert!(tenants(&node, "list").contains("1 of 1"));
    let metrics = node.get("/metrics").await.1;
    let sample = "orchestra_tenant_used{tenant=\"a\",quota=\"starts_per_minute\"} 1\n";
    assert!(metrics.as_str().unwrap().contains(sample));
}

#[tokio::test(flavor = "multi_thread")]
async fn records_storage_and_children_stay_within_their_quotas() {
    let node = node().await;
    tenants(&node, "set a memory_records=2 storage_mib=1 sessions=3");
    assert_exceeded(&write(&node, &["a", "b", "c"]).await, "memory_records: the tenant uses 0 of 2");
    for _ in 0..2 {
        assert!(write(&node, &["a", "b"]).await.0.is_success(), "replacing a record needs no room");
    }
    let step =
        json!({"id": "note", "memory": {"namespace": "other", "write": "x"}, "retry": {"max_attempts": 1}});
    apply(&node, &idle()).await;
    for (workflow, input) in
        [(json!({"name": "note", "steps": [step]}), json!({})), (for_each("idle"), json!([1, 2, 3]))]
    {
        let id = node.start_inline(&workflow, &input).await;
        assert_eq!(node.until(&id, &["failed"]).await["error"]["code"], "quota_exceeded");
    }

    let numbers: Vec<u32> = (0..200_000).collect();
    let large = node.start_inline(&idle(), &json!({"numbers": numbers})).await;
    assert_exceeded(&start(&node).await, "quota storage_mib");
    assert_exceeded(&write(&node, &["a"]).await, "quota storage_mib");
    node.post(&format!("/v1/sessions/{large}/cancel"), &json!({})).await;
    node.send(node.request(Method::DELETE, &format!("/v1/sessions/{large}"))).await;
    assert_eq!(start(&node).await.0, StatusCode::CREATED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_suspended_and_deleted_without_harm_to_another() {
    let mut node = node().await;
    node.set_token(Some(ADMIN));
    let other = node.start_inline(&idle(), &json!({})).await;
    node.set_token(Some(TENANT));
    apply(&node, &idle()).await;
    let parent = node.start_inline(&for_each("idle"), &json!([1, 2, 3])).await;
    until_children(&node, &parent, "waiting", 3).await;
    let schedule = json!({"cron": "0 0 1 1 *", "workflow": "idle"});
    for (path, body) in [("/v1/schedules/s", schedule), ("/v1/queues/q", json!({"limit": 1}))] {
        assert_eq!(node.send(node.request(Method::PUT, path).json(&body)).await.0, StatusCode::OK);
    }
    assert!(write(&node, &["a"]).await.0.is_success());
    let spare = node.start_inline(&idle(), &json!({})).await;
    tenants(&node, "set a tokens=9 sessions=9");

    assert!(node.get("/v1/status").await.1["suspended_at"].is_null());
    tenants(&node, "suspend a");
    assert!(node.get("/v1/status").await.1["suspended_at"].is_string());
    for (status, problem) in [start(&node).await, write(&node, &["b"]).await] {
        assert_eq!((status.as_u16(), &problem["code"]), (403, &json!("tenant_suspended")), "{problem}");
    }
    node.post(&format!("/v1/sessions/{spare}/cancel"), &json!({})).await;
    node.until(&spare, &["canceled"]).await;
    tenants(&node, "resume a");
    assert_eq!(start(&node).await.0, StatusCode::CREATED);

    assert!(tenants(&node, "delete a --yes").contains("finds none of its data"));
    assert_eq!(node.get("/v1/sessions").await.0, StatusCode::FORBIDDEN);
    tenants(&node, "resume a");
    for (path, field) in
        [("sessions", "sessions"), ("schedules", "schedules"), ("memory", "namespaces"), ("queues", "queues")]
    {
        assert_eq!(node.get(&format!("/v1/{path}")).await.1[field], json!([]), "{path}");
    }
    assert_eq!(node.get("/v1/workflows/idle").await.0, StatusCode::NOT_FOUND);
    let own = node.get("/v1/tenant").await.1;
    assert!(["sessions", "tokens"].iter().all(|name| quota(&own, name)["limit"].is_null()), "{own}");
    node.set_token(Some(ADMIN));
    node.until(&other, &["waiting"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_changes_of_tenants_are_refused_with_the_reason() {
    let mut node = node().await;
    for (token, arguments, reason) in [
        (TENANT, "set a sessions=9", "forbidden"),
        (TENANT, "show ops", "forbidden"),
        (ADMIN, "set a session=9", "expected one of sessions,"),
        (ADMIN, "set a sessions=0", "above 0"),
        (ADMIN, "set a workers=1 workers=2", "given twice"),
        (ADMIN, "delete a", "add --yes"),
        (ADMIN, "suspend ops", "use a token of another one"),
    ] {
        let output = attempt(&node, token, arguments);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
    }
    node.set_token(Some(ADMIN));
    for quotas in [json!({}), json!({"sessions": 0}), json!({"sessions": "1"}), json!({"cost_usd": 1})] {
        let (status, problem) = node.post("/v1/tenants/a/quotas", &json!({"quotas": quotas})).await;
        assert!(
            status == StatusCode::BAD_REQUEST && problem["detail"].as_str().unwrap().starts_with("quotas")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_count_all_nodes_and_are_set_through_a_router() {
    let temp = tempfile::tempdir().unwrap();
    let cluster =
        Cluster::start(temp.path(), 3, "[quotas]\nworkers = 1\n[node]\nregion = 1\n").await.unwrap();
    let (address, http) = (free_address().unwrap(), reqwest::Client::new());
    let config = format!(
        "region = \"eu\"\nlisten = \"{address}\"\n[regions.eu]\nnumber = 1\nurls = {:?}\n",
        cluster.urls()
    );
    let _router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let set = wait_until("the router to set the quota", TIMEOUT, async || {
        let request = http.post(format!("http://{address}/v1/tenants/default/quotas"));
        let response = request.json(&json!({"quotas": {"sessions": 3}})).send().await.ok()?;
        response.status().is_success().then_some(())
    });
    set.await.unwrap();
    let own = async |url: &str| -> Value {
        http.get(format!("{url}/v1/tenant")).send().await.unwrap().json().await.unwrap()
    };
    for (number, url) in (0u64..6).zip(cluster.urls().iter().cycle()) {
        // The read brings the node's replicas up to date.
        assert_eq!(quota(&own(url).await, "sessions")["used"], number.min(3));
        let started = http.post(format!("{url}/v1/sessions")).json(&json!({"workflow": idle()})).send().await;
        assert_eq!(started.unwrap().status().as_u16(), if number < 3 { 201 } else { 429 });
    }

    let _first = Raw::connect(&cluster.grpc_url(0), "instance-1", &[]).await;
    let hello = Hello {
        name: "w".into(),
        instance: "instance-2".into(),
        queues: vec!["q".into()],
        capacity: 1,
        ..Hello::default()
    };
    let hello = FromWorker { message: Some(from_worker::Message::Hello(hello)) };
    let mut client = WorkerServiceClient::connect(cluster.grpc_url(1)).await.unwrap();
    let refused = client.work(tokio_stream::iter([hello])).await.unwrap_err();
    assert!(refused.message().contains("quota workers: the tenant uses 1 of 1"), "{refused}");
    let _moved = Raw::connect(&cluster.grpc_url(2), "instance-1", &[]).await;
    let routed = own(&format!("http://{address}")).await;
    assert_eq!(
        (&routed["tenants"][0]["region"], &quota(&routed, "workers")["used"]),
        (&json!("eu"), &json!(1))
    );
}
