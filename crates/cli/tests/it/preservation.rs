//! A command replaces no file and resets no setting that it was not told to.

use std::fs;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{
    command_line::{run, text},
    fixture::Fixture,
};

/// Runs a command whose arguments have no spaces, checks its exit code, and returns what it printed.
fn orchestra(node: &Fixture, code: i32, command: &str) -> String {
    let output = run(node, &command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status.code(), Some(code), "{command}: {}", text(&output));
    text(&output)
}

fn read(node: &Fixture, path: &str) -> String {
    fs::read_to_string(node.directory().join(path)).unwrap()
}

fn write(node: &Fixture, path: &str, content: &str) {
    let path = node.directory().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

async fn put(node: &Fixture, path: &str, body: &Value) -> Value {
    let (status, answer) = node.send(node.request(Method::PUT, path).json(body)).await;
    assert_eq!(status, StatusCode::OK, "{answer}");
    answer
}

fn fields(object: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| object[name].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_replaces_only_a_file_that_the_session_has_seen() {
    let node = Fixture::start("").await;
    let files =
        ["seen.txt", ".env", "edited.txt", "same.txt"].map(|path| json!({"path": path, "content": "result"}));
    write(
        &node,
        "w.yaml",
        &format!("name: w\nsteps:\n  - id: out\n    value: '{}'\n", json!({"files": files})),
    );
    for (path, content) in [("seen.txt", "old"), (".env", "secret"), ("edited.txt", "old")] {
        write(&node, &format!("project/{path}"), content);
        write(&node, &format!("out/{path}"), content);
    }
    write(&node, "out/edited.txt", "edited");
    write(&node, "out/same.txt", "result");
    let printed = orchestra(&node, 3, "start task --file w.yaml --workdir project --out out --wait");
    let found = ["seen.txt", ".env", "edited.txt"].map(|path| read(&node, &format!("out/{path}")));
    assert_eq!(found, ["result", "secret", "edited"]);
    assert_eq!(printed.matches("kept out/").count(), 2, "{printed}");

    let save = printed.split('`').find_map(|quoted| quoted.strip_prefix("orchestra sessions save ")).unwrap();
    let save = format!("sessions save {}", save.replace("PATH", "out/.env"));
    assert!(orchestra(&node, 1, &save).contains("--force"));
    assert_eq!(read(&node, "out/.env"), "secret");
    orchestra(&node, 0, &format!("{save} --force"));
    assert_eq!(read(&node, "out/.env"), "result");
    orchestra(&node, 0, &save);
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_reports_do_not_replace_other_files() {
    let node = Fixture::start("").await;
    write(&node, "certs/node.key", "the only key");
    assert!(orchestra(&node, 1, "certs dev --out certs").contains("certs/node.key exists"));
    assert!(
        read(&node, "certs/node.key") == "the only key" && !node.directory().join("certs/ca.pem").exists()
    );
    orchestra(&node, 0, "certs dev --out certs --force");
    assert!(read(&node, "certs/node.key").contains("PRIVATE KEY"));

    write(&node, "mine/certs/node.key", "the only key");
    assert!(orchestra(&node, 1, "dev --regions 2 --data-dir mine").contains("mine/certs is not from"));
    assert_eq!(read(&node, "mine/certs/node.key"), "the only key");

    orchestra(&node, 0, "init new");
    assert!(orchestra(&node, 1, "test new --junit new/reply.test.yaml").contains("no earlier report"));
    for _ in 0..2 {
        orchestra(&node, 0, "test new --junit report.xml");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_keeps_the_settings_that_it_does_not_name() {
    let node = Fixture::start("").await;
    orchestra(&node, 0, "memory configure n --retention 30s --min-score 0.5");
    orchestra(&node, 0, "memory configure n --preset sensory");
    let names = ["retention_ms", "min_score", "long_term_ms", "limit"];
    let namespace = put(&node, "/v1/memory/n", &json!({"limit": 5})).await;
    assert_eq!(fields(&namespace, &names), json!([30_000, 0.5, 3_600_000, 5]));
    orchestra(&node, 0, "memory configure n --retention 0s");
    assert_eq!(fields(&node.get("/v1/memory/n").await.1, &names), json!([0, 0.5, 3_600_000, 5]));

    let budget = async || {
        fields(&node.get("/v1/budgets").await.1["budgets"][0], &["cost_microusd", "tokens", "on_exceeded"])
    };
    orchestra(&node, 0, "budgets set default cost_usd=1 --on-exceeded stop");
    orchestra(&node, 0, "budgets set default tokens=7");
    assert_eq!(budget().await, json!([1_000_000, 7, "stop"]));
    put(&node, "/v1/budgets/default", &json!({"cost_microusd": null, "tokens": 8})).await;
    assert_eq!(budget().await, json!([null, 8, "stop"]));

    let queue = async || fields(&node.get("/v1/queues").await.1["queues"][0], &["limit", "per_ms"]);
    for limit in ["100 --per 1m", "0"] {
        orchestra(&node, 0, &format!("workers limit q {limit}"));
    }
    assert_eq!(orchestra(&node, 0, "workers limit q 50"), "queue q runs at most 50 at once, and per 60s\n");
    assert_eq!(queue().await, json!([50, 60_000]));
    assert_eq!(orchestra(&node, 0, "workers limit q 5 --per 0s"), "queue q runs at most 5 at once\n");
    assert_eq!(queue().await, json!([5, null]));

    write(&node, "w.yaml", "name: w\nsteps:\n  - {id: a, value: '1'}\n");
    orchestra(&node, 0, "workflows apply w.yaml");
    let schedule = json!({"cron": "@yearly", "workflow": "w", "time_zone": "Europe/Oslo", "input": {"n": 1},
        "labels": {"team": "a"}, "budget": {"tokens": 9, "on_exceeded": "pause", "decide_within_ms": 60_000},
        "durability": "local", "overlap": true, "skip_missed": true, "max_runs": 3});
    let names =
        ["time_zone", "input", "labels", "budget", "durability", "overlap", "skip_missed", "max_runs"];
    let before = fields(&put(&node, "/v1/schedules/s", &schedule).await, &names);
    orchestra(&node, 0, "schedules set s --cron @monthly --workflow w");
    let after = node.get("/v1/schedules/s").await.1;
    assert_eq!((fields(&after, &names), &after["cron"]), (before, &json!("@monthly")));
    orchestra(&node, 0, "schedules set s --cron @monthly --workflow w --replace");
    let replaced = node.get("/v1/schedules/s").await.1;
    assert_eq!(fields(&replaced, &["time_zone", "labels", "max_runs"]), json!(["UTC", {}, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn edited_and_imported_records_keep_their_expiry() {
    let node = Fixture::start("").await;
    let write_record =
        async |record: Value| node.post("/v1/memory/a/records", &json!({"records": [record]})).await;
    let expiry = async |namespace: &str, key: &str| {
        let (status, record) = node.get(&format!("/v1/memory/{namespace}/record?key={key}")).await;
        assert_eq!(status, StatusCode::OK, "{record}");
        record["expires_at"].clone()
    };
    write_record(json!({"key": "forever", "content": "x"})).await;
    orchestra(&node, 0, "memory configure a --preset semantic");
    write_record(json!({"key": "long", "content": "x", "long_term": true, "reason": "user_correction"}))
        .await;
    let long = expiry("a", "long").await;
    write_record(json!({"key": "long", "content": "edited", "expires_at": long})).await;
    assert_eq!(expiry("a", "long").await, long);

    write(&node, "a.jsonl", &orchestra(&node, 0, "memory export a"));
    orchestra(&node, 0, "memory configure b --preset sensory");
    orchestra(&node, 0, "memory configure c --retention 1d");
    for namespace in ["b", "c"] {
        orchestra(&node, 0, &format!("memory import {namespace} a.jsonl"));
    }
    assert_eq!([expiry("b", "long").await, expiry("b", "forever").await], [long.clone(), Value::Null]);
    for key in ["long", "forever"] {
        assert!(expiry("c", key).await.as_str().unwrap() < long.as_str().unwrap());
    }

    for wrong in [
        json!({"content": "x", "expires_at": "soon"}),
        json!({"content": "x", "expires_at": "never", "ttl_ms": 1}),
    ] {
        let (status, problem) = write_record(wrong).await;
        assert!(status.is_client_error() && problem["detail"].as_str().unwrap().starts_with("expires_at: "));
    }
}
