//! A node that is the bottleneck refuses new starts. `engine::Backlog` has the tests of when it does.

use std::convert::Infallible;

use reqwest::Method;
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

    /// Checks that one of these requests is refused. Each can pass only once, which it does if there is room by chance.
    async fn assert_one_refused(&self, requests: &[(String, Value)]) {
        for (path, body) in requests {
            self.until_refused().await;
            let response = self.post(path, body).await;
            if response.status() == 429 {
                assert!(response.headers().contains_key("retry-after"));
                return;
            }
            assert!(response.status().is_success(), "{path}: {:?}", response.text().await);
        }
        panic!("none is refused");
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

/// Starts a session that reaches its limit of steps, and waits until it has this status.
async fn at_limit(node: &Fixture, on_exceeded: &str, status: &str) -> String {
    let steps = json!([{"id": "a", "value": "1"}, {"id": "b", "value": "steps.a.output + 1"}]);
    let workflow = json!({"name": "two", "limits": {"steps": 1, "on_exceeded": on_exceeded}, "steps": steps});
    let id = node.start_inline(&workflow, &json!({})).await;
    node.until(&id, &[status]).await;
    id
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
async fn forks_imports_retries_and_resumes_are_refused_unless_they_are_accepted_work() {
    let node = Fixture::start("").await;
    let client = Client::new(&node.node.url(), "");
    client.apply_with(json!({"duration": "1h"})).await;
    let failing = json!({"name": "failing", "steps": [{"id": "a", "value": "input.absent"}]});
    let (forked, retried) =
        (node.start_inline(&failing, &json!({})).await, node.start_inline(&failing, &json!({})).await);
    node.until(&forked, &["failed"]).await;
    node.until(&retried, &["failed"]).await;
    let (raise, mut imports, mut resumes) = (json!({"raise": {"steps": 9}}), Vec::new(), Vec::new());
    for _ in 0..8 {
        let id = at_limit(&node, "stop", "failed").await;
        let history = node.get(&format!("/v1/sessions/{id}/history")).await.1;
        imports.push(("/v1/sessions/import".to_owned(), history));
        resumes.push((format!("/v1/sessions/{id}/resume"), raise.clone()));
    }
    let paused = at_limit(&node, "pause", "waiting").await;
    let history = node.get(&format!("/v1/sessions/{forked}/history")).await.1;
    let repeatable = async || {
        let fork = node.request(Method::POST, &format!("/v1/sessions/{forked}/fork"));
        let fork = node.send(fork.header("idempotency-key", "k").json(&json!({}))).await;
        [fork.0.as_u16(), node.post("/v1/sessions/import", &history).await.0.as_u16()]
    };
    assert_eq!(repeatable().await, [201, 201]);
    let checks = async {
        client.assert_one_refused(&imports).await;
        client.assert_one_refused(&resumes).await;
        assert_eq!(repeatable().await, [200, 200]);
        assert_eq!(client.post(&format!("/v1/sessions/{paused}/resume"), &raise).await.status(), 200);
        client.until_refused().await;
        client.until_refused_at(&format!("/v1/sessions/{retried}/retry"), &json!({})).await;
        client.until_refused_at(&format!("/v1/sessions/{forked}/fork"), &json!({})).await;
    };
    tokio::select! {
        never = client.flood() => match never {},
        () = checks => {}
    }
}
