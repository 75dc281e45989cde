//! What a node reports after the cluster has lost its quorum.

use std::sync::{Arc, Mutex};

use axum::{Router, routing::post};
use serde_json::Value;
use testkit::{Cluster, free_address, wait_until};

use crate::fixture::TIMEOUT;

/// Starts a webhook receiver; returns its URL and the requests that it receives.
async fn receiver() -> (String, Arc<Mutex<Vec<(String, Value)>>>) {
    let received = Arc::new(Mutex::new(Vec::new()));
    let take = |path: &'static str, received: Arc<Mutex<Vec<(String, Value)>>>| {
        post(move |body: String| async move {
            let value = serde_json::from_str(&body).unwrap_or(Value::Null);
            received.lock().unwrap().push((path.to_owned(), value));
        })
    };
    let routes = Router::new()
        .route("/alerts", take("alerts", Arc::clone(&received)))
        .route("/heartbeat", take("heartbeat", Arc::clone(&received)));
    let address = free_address().unwrap();
    let listener = tokio::net::TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
    (format!("http://{address}"), received)
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_quorum_is_not_ready_and_sends_its_own_alert() {
    let (url, received) = receiver().await;
    let temp = tempfile::tempdir().unwrap();
    let config = format!(
        "[alerts]\nevery_seconds = 1\n[alerts.webhook]\nurl = \"{url}/alerts\"\n[alerts.heartbeat]\nurl = \
         \"{url}/heartbeat\"\nevery_seconds = 5\n"
    );
    let mut cluster = Cluster::start(temp.path(), 3, &config).await.unwrap();
    let count = |path: &str| received.lock().unwrap().iter().filter(|(to, _)| to == path).count();
    let beats = wait_until("a heartbeat", TIMEOUT, async || (count("heartbeat") > 0).then_some(()));
    beats.await.unwrap();
    for node in 0..2 {
        cluster.kill(node).unwrap();
    }
    let ready = format!("{}/health/ready", cluster.url(2));
    let body = wait_until("the node not to be ready", TIMEOUT, async || {
        let response = reqwest::get(&ready).await.ok()?;
        (response.status() == 503).then_some(response.json::<Value>().await.ok()?)
    });
    let body = body.await.unwrap();
    assert_eq!((&body["readable"], &body["writable"]), (&Value::Bool(false), &Value::Bool(false)), "{body}");
    assert!(body["errors"].to_string().contains("shard 0"), "{body}");
    let status = format!("{}/v1/status", cluster.url(2));
    let says_quorum_lost = async |expected: bool| {
        let said = wait_until("the status to tell of the quorum", TIMEOUT, async || {
            let status: Value = reqwest::get(&status).await.ok()?.json().await.ok()?;
            (status["quorum_lost"] == expected).then_some(())
        });
        said.await.unwrap();
    };
    says_quorum_lost(true).await;
    let notified = async |status: &str| {
        let what = format!("the node's own alert to be {status}");
        let notified = wait_until(&what, TIMEOUT, async || {
            let received = received.lock().unwrap();
            let alerts =
                received.iter().flat_map(|(_, body)| body["alerts"].as_array().cloned().unwrap_or_default());
            let own = |labels: &Value| labels["alertname"] == "quorum lost" && labels["unrecorded"] == "true";
            alerts.into_iter().find(|alert| own(&alert["labels"]) && alert["status"] == status)
        });
        notified.await.unwrap()
    };
    let alert = notified("firing").await;
    // The node sends no more heartbeats: whoever monitors them raises the alarm.
    let before = count("heartbeat");
    for node in 0..2 {
        cluster.restart(node).await.unwrap();
    }
    let ready_again = wait_until("the node to be ready", TIMEOUT, async || {
        reqwest::get(&ready).await.ok().filter(|response| response.status().is_success())
    });
    ready_again.await.unwrap();
    says_quorum_lost(false).await;
    let beats =
        wait_until("another heartbeat", TIMEOUT, async || (count("heartbeat") > before).then_some(()));
    beats.await.unwrap();
    assert_eq!(notified("resolved").await["fingerprint"], alert["fingerprint"]);
}
