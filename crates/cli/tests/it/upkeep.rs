//! Scheduled checks of backups and replicas, and the sessions that a restore or a recovery affects.

use std::{
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    http::{HeaderMap, StatusCode},
};
use chaos::api::Api;
use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};

use crate::{
    archive::{orchestra, until_reported},
    fixture::TIMEOUT,
};

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_verification_notices_a_damaged_backup() {
    let temp = tempfile::tempdir().unwrap();
    let store = temp.path().join("store");
    let config = |every: &str| {
        let to = store.display().to_string();
        format!(
            "[backup]\nto = {to:?}\nevery_minutes = 1\nverify_every = {every:?}\n[scrub]\nevery = {every:?}\n"
        )
    };
    let mut cluster = Cluster::start(&temp.path().join("nodes"), 1, &config("1s")).await.unwrap();
    let is_sound = |check: &Value| check["last"]["problems"] == json!([]);
    let sound = until_reported(&cluster, (0, "verification"), is_sound).await;
    until_reported(&cluster, (0, "scrub"), |scrub| is_sound(scrub) && scrub["last"]["rows"].is_u64()).await;

    let backup = store.join("backups").join(sound["last"]["backup"].as_str().unwrap());
    std::fs::write(backup.join("CURRENT"), "something else").unwrap();
    let is_damaged =
        |check: &Value| check["last"]["problems"][0].as_str().is_some_and(|text| text.contains("CURRENT"));
    until_reported(&cluster, (0, "verification"), is_damaged).await;

    // No check is due after this restart, so the results are those from before it.
    cluster.stop(0).await.unwrap();
    let recorded = std::fs::read_dir(store.join("verified")).unwrap().next().unwrap().unwrap().path();
    let recorded: Value = serde_json::from_slice(&std::fs::read(recorded).unwrap()).unwrap();
    cluster.set_config(0, &config("7d"));
    cluster.restart(0).await.unwrap();
    assert_eq!(until_reported(&cluster, (0, "verification"), is_damaged).await["last"], recorded);
    until_reported(&cluster, (0, "scrub"), is_sound).await;
    let metrics = reqwest::get(format!("{}/metrics", cluster.url(0))).await.unwrap().text().await.unwrap();
    assert!(metrics.contains("orchestra_backup_verification_problems 1\n"), "{metrics}");
}

type Received = Arc<Mutex<Vec<(HeaderMap, Value)>>>;

/// Starts a webhook that refuses its first requests. Returns its URL, and all that it receives.
async fn webhook(refusals: usize) -> (String, Received) {
    let received = Received::default();
    let kept = Arc::clone(&received);
    let receive = move |headers: HeaderMap, body: String| {
        let mut kept = kept.lock().unwrap();
        kept.push((headers, serde_json::from_str(&body).unwrap()));
        std::future::ready(if kept.len() > refusals {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        })
    };
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let url = format!("http://{}/affected", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(receive)).await });
    (url, received)
}

/// Leaves a backup and a killed node, with one session that has ended and one that waits. Returns the id of the latter.
async fn lose_cluster(nodes: &Path, store: &str) -> String {
    let mut cluster = Cluster::start(nodes, 1, "").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    api.apply("name: ends\nsteps: [{id: one, value: '1'}]\n").await.unwrap();
    api.apply("name: waits\nsteps: [{id: gate, wait: {signal: go}}]\n").await.unwrap();
    let ended = api.start("ends", "a", &Value::Null).await.unwrap();
    let waiting = api.start("waits", "b", &Value::Null).await.unwrap();
    for (id, status) in [(&ended, "completed"), (&waiting, "waiting")] {
        let path = format!("/v1/sessions/{id}");
        let is_reached = async || (api.get(&path).await.ok()?["status"] == status).then_some(());
        wait_until(status, TIMEOUT, is_reached).await.unwrap();
    }
    orchestra(&["backup", "create", "--to", store, "--url", &cluster.url(0)]);
    cluster.kill(0).unwrap();
    waiting
}

#[tokio::test(flavor = "multi_thread")]
async fn affected_sessions_are_listed_and_sent_to_a_webhook() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name).display().to_string();
    let (store, restored) = (path("store"), path("restored"));
    let waiting = lose_cluster(&temp.path().join("nodes"), &store).await;
    let expected = json!([{"id": waiting, "tenant": "default", "workflow": "waits", "status": "waiting",
        "labels": {}, "undecided": false}]);

    // It refuses all five attempts of the restore, and the first of the repetition.
    let (url, received) = webhook(6).await;
    let mut restore = Command::new(binary().unwrap());
    restore.args(["backup", "restore", "--from", &store, "--data-dir", &restored, "--webhook", &url]);
    restore.args(["--webhook-secret-env", "HOOK_SECRET"]).env("HOOK_SECRET", "a secret for tests");
    let output = restore.output().unwrap();
    let (text, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{text}{error}");
    assert!(text.contains(&waiting), "{text}");
    assert!(error.contains("the restore is complete") && error.contains("503"), "{error}");

    let again =
        orchestra(&["backup", "affected", "--data-dir", &restored, "--webhook", &url, "--output", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&again).unwrap()["sessions"], expected);
    let requests = received.lock().unwrap().clone();
    assert_eq!(requests.len(), 7);
    assert!(requests[0].0.contains_key("webhook-signature"));
    for (headers, body) in &requests {
        assert_eq!(headers["webhook-id"], requests[0].0["webhook-id"]);
        assert_eq!(json!([body["cause"], body["sessions"]]), json!(["restore", expected]));
    }

    let survivor = path("nodes/node-0/data");
    let recover = ["cluster", "recover", "--data-dir", &survivor, "--i-accept-loss", "--webhook", &url];
    let report: Value =
        serde_json::from_str(&orchestra(&[&recover[..], &["--output", "json"]].concat())).unwrap();
    let affected = report["affected_sessions"].as_array().unwrap();
    assert!(affected.iter().any(|session| session["id"] == waiting.as_str()), "{report}");
    let (_, body) = received.lock().unwrap().pop().unwrap();
    assert_eq!(json!([body["cause"], body["sessions"]]), json!(["recovery", affected]));
}
