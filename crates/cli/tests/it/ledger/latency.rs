//! Which requests count for `api_latency`, and with what time.

use axum::{extract::Request, response::Response};
use serde_json::{Value, json};
use testkit::{NodeProcess, free_address};
use tokio::time::Instant;

use super::support::{Client, Dev, ROUTER_SECRET, asks, columns};
use crate::fixture::any_port;

const ELAPSED: &str = "orchestra-elapsed";
/// The most that [`ELAPSED`] can add, in microseconds.
const MINUTE: &str = "60000000";

/// The figures of a tenant, once they have this many requests.
async fn latency(client: &Client, requests: u64) -> Value {
    let has_all = |trend: &Value| trend["total"]["n"].as_u64() >= Some(requests);
    client.until("/v1/sla/series?indicator=api_latency&window=24h", has_all).await["total"].take()
}

/// Checks that no request counts as longer than all of them have taken.
fn assert_within(figures: &Value, began: Instant) {
    assert!(figures["max"].as_f64().unwrap() <= began.elapsed().as_secs_f64() * 1_010.0, "{figures}");
}

/// Passes requests on to a node. One with the header `slow` looks as if it had been at its router for a minute.
async fn start_link(node: String) -> String {
    let pass_on = async move |request: Request| {
        let (mut parts, _) = request.into_parts();
        if parts.headers.contains_key("slow") {
            parts.headers.insert(ELAPSED, MINUTE.parse().unwrap());
        }
        let request = reqwest::Client::new().get(format!("{node}{}", parts.uri)).headers(parts.headers);
        Response::from(request.send().await.unwrap())
    };
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(pass_on)).into_future());
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_neither_add_time_nor_hide_a_request() {
    let node = Dev::start("").await;
    let (client, began) = (node.client("a", "tenant-admin"), Instant::now());
    let claims = client.with_header(ELAPSED, MINUTE);
    for sender in
        [&claims, &claims.with_header("orchestra-router-key", "0"), &client.with_header(ELAPSED, "uncounted")]
    {
        sender.get("/v1/sessions").await;
    }
    assert_within(&latency(&client, 3).await, began);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_router_with_the_secret_adds_its_own_time_and_not_that_of_its_client() {
    let node = Dev::start("[auth]\nrouter_secret_env = 'ROUTER_SECRET'\n").await;
    let (temp, address) = (tempfile::tempdir().unwrap(), free_address().unwrap());
    let config = format!(
        "region = 'eu'\nlisten = '{address}'\nsecret_env = 'ROUTER_SECRET'\n[regions.eu]\nnumber = 0\nurls = [{:?}]\n",
        start_link(node.admin.url.clone()).await
    );
    let prefix = ["env".to_owned(), format!("ROUTER_SECRET={ROUTER_SECRET}")];
    let router = NodeProcess::spawn_router(temp.path(), address, &prefix, &config).unwrap();
    let (direct, began) = (node.client("a", "tenant-admin"), Instant::now());
    let routed = direct.at(router.url());
    routed.with_header(ELAPSED, MINUTE).until("/v1/sessions", Value::is_object).await;
    assert_within(&latency(&direct, 1).await, began);

    routed.with_header("slow", "yes").get("/v1/sessions").await;
    let is_slow = |trend: &Value| trend["total"]["max"].as_f64() > Some(59_000.0);
    direct.until("/v1/sla/series?indicator=api_latency&window=24h", is_slow).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_start_of_a_batch_counts_as_a_request() {
    let node = Dev::start("").await;
    let (client, began) = (node.client("a", "tenant-admin"), Instant::now());
    let starts =
        [asks("w", "silent"), json!("unknown"), asks("w", "silent")].map(|of| json!({"workflow": of}));
    let batch = client.post("/v1/sessions/batch", &json!({"sessions": starts})).await;
    assert_eq!(columns(&batch["results"], &["status"]), json!([[201], [404], [201]]), "{batch}");
    let figures = latency(&client, 3).await;
    assert_eq!((&figures["n"], &figures["failed"]), (&json!(3), &json!(0)));
    assert_within(&figures, began);
}
