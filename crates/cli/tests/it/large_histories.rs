//! Sessions that are exported in parts, and imported or forked in stages.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::fixture::Fixture;

/// Runs the command line against a node. Returns its output, or its error.
pub(crate) fn orchestra(node: &Fixture, arguments: &[&str]) -> Result<String, String> {
    let mut command = std::process::Command::new(testkit::binary().unwrap());
    let output = command.args(arguments).args(["--url", &node.node.url()]).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn import(node: &Fixture, lines: &str) -> Result<String, String> {
    let file = node.directory().join("exported.jsonl");
    std::fs::write(&file, lines).unwrap();
    let printed = orchestra(node, &["import", file.to_str().unwrap()])?;
    Ok(printed.trim().split_once(" -> ").unwrap().1.to_owned())
}

/// Forks a session, and imports its export into a node. Returns both copies.
pub(crate) async fn copy(from: &Fixture, to: &Fixture, id: &str) -> [String; 2] {
    let fork =
        from.request(Method::POST, &format!("/v1/sessions/{id}/fork")).header("idempotency-key", "copy");
    let (status, fork) = from.send(fork).await;
    assert_eq!(status, StatusCode::CREATED, "{fork}");
    [fork["id"].as_str().unwrap().to_owned(), import(to, &orchestra(from, &["export", id]).unwrap()).unwrap()]
}

/// Starts a session with a large input, which it returns after a signal. Returns its id and that input.
async fn start_large(node: &Fixture) -> (String, Value) {
    let input = json!((0..100_000).map(|number| format!("{number} ")).collect::<Vec<_>>().concat());
    let workflow = json!({"name": "large", "steps": [
        {"id": "go", "wait": {"signal": "go"}},
        {"id": "same", "value": "input"},
    ]});
    let id = node.start_inline(&workflow, &input).await;
    node.until(&id, &["waiting"]).await;
    (id, input)
}

async fn finish(node: &Fixture, id: &str) -> Value {
    assert_eq!(
        node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go"})).await.0,
        StatusCode::OK
    );
    node.until(id, &["completed"]).await;
    node.get(&format!("/v1/sessions/{id}/output")).await.1
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_are_forked_and_imported_with_their_chunks() {
    let (here, there) = (Fixture::start("").await, Fixture::start("").await);
    let (id, input) = start_large(&here).await;
    let [fork, imported] = copy(&here, &there, &id).await;
    assert!(finish(&here, &fork).await == input && finish(&there, &imported).await == input);

    let exported = orchestra(&here, &["export", &id]).unwrap();
    let (truncated, _) = exported.trim_end().rsplit_once('\n').unwrap();
    let error = import(&there, truncated).unwrap_err();
    assert!(error.contains("nothing was imported") && error.contains("export it again"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_is_invisible_until_its_last_part_and_survives_a_restart() {
    let node = Fixture::start("").await;
    let (id, input) = start_large(&node).await;
    let parts = node.request(Method::GET, &format!("/v1/sessions/{id}/history/parts")).send().await.unwrap();
    let text = parts.text().await.unwrap();
    // No import is taken beside an original that goes on.
    assert_eq!(node.post(&format!("/v1/sessions/{id}/cancel"), &json!({})).await.0, StatusCode::OK);
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [head, chunks @ .., last] = &lines[..] else { panic!("{} lines", lines.len()) };
    let begin = async |node: &Fixture| node.post("/v1/imports", head).await.1;
    let new = begin(&node).await["id"].as_str().unwrap().to_owned();
    let path = format!("/v1/imports/{new}");

    // The cluster has these chunks, but this import has not shown them.
    let (status, refused) = node.post(&path, last).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{refused}");
    assert!(refused["detail"].as_str().unwrap().contains("the export does not contain"), "{refused}");
    for part in chunks {
        assert_eq!(node.post(&path, part).await.1, json!({"id": new, "session": null}));
    }
    let node = node.killed_and_restarted().await;
    assert_eq!(node.get(&format!("/v1/sessions/{new}")).await.0, StatusCode::NOT_FOUND);
    assert_eq!(node.get("/v1/sessions").await.1["sessions"].as_array().unwrap().len(), 1);
    for _ in 0..2 {
        assert_eq!(node.post(&path, last).await.1["session"]["status"], "waiting");
    }
    assert_eq!(begin(&node).await["session"]["id"], new);
    assert!(finish(&node, &new).await == input);
}

#[tokio::test(flavor = "multi_thread")]
async fn more_retries_than_one_command_replays_are_copied_in_stages() {
    let node = Fixture::start("").await;
    let workflow =
        json!({"name": "stubborn", "steps": [{"id": "a", "wait": {"signal": "go", "timeout": "1ms"}}]});
    let id = node.start_inline(&workflow, &json!({})).await;
    let (path, mut retries) = (format!("/v1/sessions/{id}/retry"), 0);
    let retried = async {
        while retries <= machine::limits::IMPORT_RETRIES_MAX {
            // It is refused until the wait has timed out again.
            retries += usize::from(node.post(&path, &json!({})).await.0 == StatusCode::OK);
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), retried).await.unwrap();
    let events = node.until(&id, &["failed"]).await["events"].as_u64().unwrap();
    for copy in copy(&node, &node, &id).await {
        let (_, audit) = node.get(&format!("/v1/sessions/{copy}/audit")).await;
        assert_eq!(json!([audit["intact"], audit["events"]]), json!([true, events + 1]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_events_than_one_command_replays_are_copied_in_stages() {
    let (node, other) = (Fixture::start("").await, Fixture::start("").await);
    let items: Vec<usize> = (0..machine::limits::IMPORT_EVENTS_MAX / 2).collect();
    let workflow = json!({"name": "long", "steps": [
        {"id": "each", "map": {"items": "input", "parallel": 256, "steps": [
            {"id": "a", "value": "item"},
            {"id": "b", "value": "steps.a.output"},
        ]}},
        {"id": "go", "wait": {"signal": "go"}},
        {"id": "all", "value": "steps.each.output"},
    ]});
    let id = node.start_inline(&workflow, &json!(items)).await;
    node.until_within(std::time::Duration::from_secs(120), &id, &["waiting"]).await;
    let [fork, imported] = copy(&node, &other, &id).await;
    for (node, copy) in [(&node, fork), (&other, imported)] {
        assert!(finish(node, &copy).await == json!(items), "the output differs");
    }
}
