//! Tasks with large values, and with many saved results.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use sdk::worker::{self, Failure, Options, Task};
use serde_json::{Value, json};
use testkit::Cluster;

use crate::{
    fixture::Fixture,
    large_values::{document, router},
    workers::Raw,
};

fn options(url: String) -> Options {
    Options {
        endpoints: vec![url],
        name: "w".into(),
        queues: vec!["q".into()],
        capacity: 1,
        ca: None,
        token: None,
    }
}

/// Returns its input, after that has been a saved result and the input of a renewal.
async fn relay_input(task: Task) -> Result<Value, Failure> {
    let saved: Value = task.run("copy", || async { Ok(task.input.clone()) }).await?;
    task.sleep(Duration::from_millis(1)).await?;
    if saved.is_array() { Ok(saved) } else { task.renew(&json!([saved])).await }
}

async fn run_to_end(url: &str, input: &Value) -> Value {
    let request = reqwest::Client::new().post(format!("{url}/v1/sessions?wait_ms=60000"));
    request.json(&json!({"queue": "q", "input": input})).send().await.unwrap().json().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_reach_a_worker_at_another_node_than_the_leader() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "[node]\nshards = 1\n").await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let follower = cluster.members().into_iter().find(|number| *number != leader).unwrap();
    tokio::spawn(worker::run(options(cluster.grpc_url(follower)), relay_input, pending()));
    let input = json!(document(5 << 20));
    let ended = run_to_end(&cluster.url(follower), &input).await;
    assert!(ended["output"] == json!([input]), "{}\n{}", ended["status"], cluster.log_tails());
}

#[tokio::test(flavor = "multi_thread")]
async fn large_values_reach_a_worker_through_a_router() {
    let node = Fixture::start("").await;
    let router = router(&node).await;
    tokio::spawn(worker::run(options(router.url()), relay_input, pending()));
    let input = json!(document(5 << 20));
    let ended = run_to_end(&router.url(), &input).await;
    assert!(ended["output"] == json!([input]), "{}\n{}", ended["status"], node.node.log_tail());
}

#[tokio::test(flavor = "multi_thread")]
async fn another_worker_goes_on_after_megabytes_of_results() {
    const PARTS: u32 = 150;
    let (node, done) = (Fixture::start("").await, Arc::new(AtomicU32::new(0)));
    let start_worker = || {
        let done = Arc::clone(&done);
        let handler = move |task: Task| {
            let done = Arc::clone(&done);
            async move {
                for part in 0..PARTS {
                    let expected = format!("{part:20000}");
                    let work = || async {
                        done.fetch_add(1, Ordering::Relaxed);
                        Ok(expected.clone())
                    };
                    assert!(task.run("part", work).await? == expected, "part {part}");
                    if part % 50 == 0 {
                        task.sleep(Duration::from_millis(1)).await?;
                    }
                }
                Ok(json!(task.signal("go", None).await?))
            }
        };
        tokio::spawn(worker::run(options(format!("http://{}", node.grpc)), handler, pending()))
    };
    let first = start_worker();
    let (_, started) = node.post("/v1/sessions", &json!({"queue": "q"})).await;
    let url = format!("/v1/sessions/{}", started["id"].as_str().unwrap());
    let waits =
        async || (node.get(&format!("{url}/describe")).await.1["coming"][0]["signal"] == "go").then_some(());
    testkit::wait_until("the task to wait", crate::fixture::TIMEOUT, waits).await.unwrap();
    first.abort();
    let _second = start_worker();
    node.post(&format!("{url}/signal"), &json!({"name": "go", "payload": 7})).await;
    let ended = node.until(started["id"].as_str().unwrap(), &["completed", "failed"]).await;
    assert_eq!((&ended["output"], done.load(Ordering::Relaxed)), (&json!(7), PARTS), "{}", ended["error"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_an_old_worker_cannot_receive_fails() {
    let node = Fixture::start("").await;
    let mut worker = Raw::connect(&format!("http://{}", node.grpc), "instance-1", &[]).await;
    let step = json!({"id": "a", "retry": {"max_attempts": 1}, "task": {"queue": "q", "input": "input"}});
    let workflow = json!({"name": "w", "steps": [step]});
    let id = node.start_inline(&workflow, &json!(document(5 << 20))).await;
    assert_eq!(node.until(&id, &["failed"]).await["error"]["code"], "task_too_large");

    assert!(matches!(worker.next().await, proto::api::to_worker::Message::Recorded(_)));
    let input = json!(document(2 << 20));
    node.start_inline(&workflow, &input).await;
    assert!(worker.task().await.input_json.parse::<Value>().unwrap() == input);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_worker_gets_all_saved_results_with_its_task() {
    // More than a page of results, and each is stored in chunks.
    let results = || ["a", "b", "c", "d", "e"].map(|letter| letter.repeat(300 << 10));
    let node = Fixture::start("").await;
    let grpc = format!("http://{}", node.grpc);
    let handler = move |task: Task| async move {
        for result in results() {
            task.run("part", || async { Ok(result.clone()) }).await?;
        }
        Ok(json!(task.signal("go", None).await?))
    };
    let first = tokio::spawn(worker::run(options(grpc.clone()), handler, pending()));
    let (_, started) = node.post("/v1/sessions", &json!({"queue": "q"})).await;
    let id = started["id"].as_str().unwrap();
    let describe = format!("/v1/sessions/{id}/describe");
    let waits = async || (node.get(&describe).await.1["coming"][0]["signal"] == "go").then_some(());
    testkit::wait_until("the task to wait", crate::fixture::TIMEOUT, waits).await.unwrap();
    first.abort();
    let is_gone = async || (node.get("/v1/workers").await.1["workers"] == json!([])).then_some(());
    testkit::wait_until("the worker to be gone", crate::fixture::TIMEOUT, is_gone).await.unwrap();

    let mut old = Raw::connect(&grpc, "instance-1", &[]).await;
    node.post(&format!("/v1/sessions/{id}/signal"), &json!({"name": "go", "payload": 7})).await;
    let task = old.task().await;
    let long = task.saved.into_iter().filter_map(|saved| match saved.result? {
        proto::api::saved_result::Result::OutputJson(json) if json.len() > 1_000 => Some(json),
        _ => None,
    });
    assert!(task.journal.is_none() && long.eq(results().map(|result| json!(result).to_string())));
    // It sends no pieces, so its output is one long message.
    let output = json!(document(2 << 20));
    old.finish(&task.id, &output.to_string()).await;
    assert!(node.until(id, &["completed", "failed"]).await["output"] == output);
}
