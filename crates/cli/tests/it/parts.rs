//! Tasks whose handlers save results on the way, and wait without a worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use sdk::worker::{self, Failure, Options, Task};
use serde_json::{Value, json};
use testkit::wait_until;
use tokio::task::JoinHandle;

use crate::{
    fixture::{Fixture, TIMEOUT},
    workers::{events, of_type},
};

/// How often each part was done, by all workers.
#[derive(Debug, Default)]
struct Done {
    charged: AtomicU32,
    mailed: AtomicU32,
    packed: AtomicU32,
}

fn count(counter: &AtomicU32) -> u32 {
    counter.fetch_add(1, Ordering::Relaxed) + 1
}

pub(crate) fn failure(code: &str) -> Failure {
    Failure { code: code.into(), message: "as the test wants it".into(), permanent: false }
}

/// Ships an order. The first worker never finishes packing, and the first attempt to go on after the nap fails.
async fn ship(task: Task, done: Arc<Done>) -> Result<Value, Failure> {
    let charge = || async { Ok(json!({"receipt": count(&done.charged)})) };
    let receipt: Value = task.run("charge", charge).await?;
    let mail = || async {
        count(&done.mailed);
        Err::<Value, _>(failure("no_such_address"))
    };
    let mailed = task.run("mail", mail).await.map_err(|failure| failure.code);
    let pack = || async {
        if count(&done.packed) == 1 {
            std::future::pending::<()>().await;
        }
        Ok(())
    };
    task.run("pack", pack).await?;
    task.sleep(Duration::from_millis(20)).await?;
    if task.attempt == 1 {
        return Err(failure("unlucky"));
    }
    let picked = task.signal("picked up", None).await?;
    let complained = task.signal("complaint", Some(Duration::from_millis(20))).await?;
    Ok(json!([receipt, mailed, picked, complained]))
}

pub(crate) fn options(node: &Fixture, queue: &str) -> Options {
    let (endpoints, queues) = (vec![format!("http://{}", node.grpc)], vec![queue.into()]);
    Options { endpoints, name: "w".into(), queues, capacity: 1, ca: None, token: None }
}

fn start_worker(node: &Fixture, done: &Arc<Done>) -> JoinHandle<Result<(), worker::Error>> {
    let done = Arc::clone(done);
    let handler = move |task| ship(task, Arc::clone(&done));
    tokio::spawn(worker::run(options(node, "orders"), handler, std::future::pending()))
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_go_on_with_what_they_have_saved() {
    let node = Fixture::with_node("worker_lease_ms = 1000\nworker_reconnect_ms = 300\n").await;
    let retry = json!({"max_attempts": 2, "delay": "10ms"});
    let step = json!({"id": "ship", "retry": retry, "task": {"queue": "orders", "input": "input"}});
    let workflow = json!({"name": "order", "steps": [step]});
    let id = &node.start_inline(&workflow, &json!(17)).await;

    let done = Arc::new(Done::default());
    let first = start_worker(&node, &done);
    let is_packing = async || (done.packed.load(Ordering::Relaxed) == 1).then_some(());
    wait_until("the first worker to pack", TIMEOUT, is_packing).await.unwrap();
    first.abort();
    let second = start_worker(&node, &done);
    let waits_for = async || {
        let (_, described) = node.get(&format!("/v1/sessions/{id}/describe")).await;
        let step = described["coming"][0].clone();
        (step["signal"] == "picked up").then_some(step)
    };
    let waiting = wait_until("the task to wait", TIMEOUT, waits_for).await.unwrap();
    assert_eq!(waiting["waits_for"], "signal `picked up`");
    assert_eq!(waiting["status"], "waiting");
    // Nobody has the task now, so any worker can go on with it.
    second.abort();
    let _third = start_worker(&node, &done);
    let signal = json!({"name": "picked up", "payload": "at noon"});
    node.post(&format!("/v1/sessions/{id}/signal"), &signal).await;
    let ended = node.until(id, &["completed", "failed"]).await;
    let expected = json!([{"receipt": 1}, {"Err": "no_such_address"}, "at noon", null]);
    assert_eq!((&ended["status"], &ended["output"]), (&json!("completed"), &expected), "{ended}");
    let counts = [&done.charged, &done.mailed, &done.packed].map(|counter| counter.load(Ordering::Relaxed));
    assert_eq!(counts, [1, 1, 2], "charged, mailed, packed");
    let events = events(&node, id).await;
    let names = |kind| of_type(&events, kind).iter().map(|of| of["data"]["name"].clone()).collect::<Vec<_>>();
    assert_eq!(names("result_saved"), ["charge", "mail", "pack"]);
    assert_eq!(names("task_resumed"), ["sleep", "picked up", "complaint"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_renews_itself_outgrows_the_limit_of_its_results() {
    let node = Fixture::start("").await;
    let handler = async |task: Task| {
        task.run("page", async || Ok("x".repeat(200_000))).await?;
        let mut keys = task.input.as_array().unwrap().clone();
        assert!(!keys.contains(&json!(task.idempotency_key)), "{keys:?}");
        keys.push(json!(task.idempotency_key));
        if keys.len() < 8 { task.renew(&json!(keys)).await } else { Ok(json!(keys.len())) }
    };
    tokio::spawn(worker::run(options(&node, "q"), handler, std::future::pending()));
    let (_, ended) = node.post("/v1/sessions?wait_ms=60000", &json!({"queue": "q", "input": []})).await;
    assert_eq!(ended["output"], 8, "{ended}");
}
