//! A node that is the bottleneck refuses new starts. `engine::Backlog` has the tests of when it does.

use std::convert::Infallible;

use serde_json::{Value, json};
use testkit::{Cluster, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

/// A client with a token, which may be empty.
struct Client {
    http: reqwest::Client,
    url: String,
    token: String,
}

impl Client {
    fn new(url: &str, token: &str) -> Self {
        Self { http: reqwest::Client::new(), url: url.to_owned(), token: token.to_owned() }
    }

    async fn post(&self, path: &str, body: &Value) -> reqwest::Response {
        let request = self.http.post(format!("{}{path}", self.url)).json(body);
        let request = if self.token.is_empty() { request } else { request.bearer_auth(&self.token) };
        request.send().await.unwrap()
    }

    /// Applies `busy`, whose sessions compute until their time is up.
    async fn apply(&self) {
        self.apply_with(json!({"duration": "1s"})).await;
    }

    async fn apply_with(&self, limits: Value) {
        let step = |n| json!({"id": format!("s{n}"), "value": format!("input + {n}")});
        let steps: Value = (0..500).map(step).collect();
        let workflow = json!({"name": "busy", "limits": limits, "steps": steps});
        self.post("/v1/workflows", &workflow).await.error_for_status().unwrap();
    }

    async fn batch(&self, starts: Vec<Value>) -> Vec<Value> {
        let response = self.post("/v1/sessions/batch", &json!({"sessions": starts})).await;
        response.json::<Value>().await.unwrap()["results"].as_array().unwrap().clone()
    }

    async fn flood(&self) -> Infallible {
        loop {
            self.batch(vec![busy(); 100]).await;
        }
    }

    /// Waits until a start is refused as it should be.
    async fn until_refused(&self) {
        self.until_refused_at("/v1/sessions", &busy()).await;
    }

    async fn until_refused_at(&self, path: &str, body: &Value) {
        let refused = wait_until("a start to be refused", TIMEOUT, async || {
            Some(self.post(path, body).await).filter(|response| response.status() == 429)
        });
        let refused = refused.await.unwrap();
        assert!(refused.headers().contains_key("retry-after"));
        assert_eq!(refused.json::<Value>().await.unwrap()["code"], "overloaded");
    }
}

fn busy() -> Value {
    json!({"workflow": "busy", "input": 1})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_is_refused_while_another_tenant_and_repeats_pass() {
    let (node, tokens) = Fixture::with_tenants().await;
    let [flooding, light] = tokens.map(|token| Client::new(&node.node.url(), &token));
    flooding.apply().await;
    light.apply().await;
    let keyed = json!({"workflow": "busy", "input": 1, "idempotency_key": "first"});
    assert_eq!(flooding.batch(vec![keyed.clone()]).await[0]["status"], 201);
    let checks = async {
        for _ in 0..3 {
            flooding.until_refused().await;
            assert_eq!(light.post("/v1/sessions", &busy()).await.status(), 201);
            assert_eq!(flooding.batch(vec![keyed.clone()]).await[0]["status"], 200);
        }
    };
    tokio::select! {
        never = flooding.flood() => match never {},
        () = checks => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_refuses_the_starts_that_another_node_sends_it() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "[node]\nshards = 1\n").await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let follower = cluster.members().into_iter().find(|node| *node != leader).unwrap();
    let client = Client::new(&cluster.url(follower), "");
    client.apply().await;
    tokio::select! {
        never = client.flood() => match never {},
        () = client.until_refused() => {}
    }
    let mut counted = false;
    for url in cluster.urls() {
        let metrics = reqwest::get(format!("{url}/metrics")).await.unwrap().text().await.unwrap();
        let mut counts =
            metrics.lines().filter_map(|line| line.strip_prefix("orchestra_starts_refused_total "));
        counted |= counts.any(|count| count != "0");
    }
    assert!(counted);
}

#[tokio::test(flavor = "multi_thread")]
async fn forks_and_retries_are_refused_like_starts() {
    let node = Fixture::start("").await;
    let client = Client::new(&node.node.url(), "");
    client.apply_with(json!({"duration": "1h"})).await;
    let failing = json!({"name": "failing", "steps": [{"id": "a", "value": "input.absent"}]});
    let (forked, retried) =
        (node.start_inline(&failing, &json!({})).await, node.start_inline(&failing, &json!({})).await);
    node.until(&forked, &["failed"]).await;
    node.until(&retried, &["failed"]).await;
    let checks = async {
        client.until_refused().await;
        client.until_refused_at(&format!("/v1/sessions/{retried}/retry"), &json!({})).await;
        client.until_refused_at(&format!("/v1/sessions/{forked}/fork"), &json!({})).await;
    };
    tokio::select! {
        never = client.flood() => match never {},
        () = checks => {}
    }
}
