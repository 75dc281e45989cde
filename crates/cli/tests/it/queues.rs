//! Queues as operators see and steer them.

use std::sync::Arc;

use chaos::api::Api;
use sdk::worker;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};
use tokio::sync::{Semaphore, watch};

use crate::{
    command_line::{run, text},
    fixture::{Fixture, TIMEOUT},
    workers::{WorkerProcess, one_task},
};

/// Tasks that run now, and the most that ever ran at once.
#[derive(Clone, Copy, Default)]
pub(crate) struct Running {
    now: usize,
    pub(crate) most: usize,
}

/// Starts a worker whose tasks each take a permit of `gate` before they end.
pub(crate) fn start_worker(
    endpoint: String,
    token: Option<&str>,
    running: &watch::Sender<Running>,
    gate: &Arc<Semaphore>,
) {
    let (endpoints, queues, token) = (vec![endpoint], vec!["q".to_owned()], token.map(Into::into));
    let options = worker::Options { endpoints, name: "w".into(), queues, capacity: 8, ca: None, token };
    let shared = (running.clone(), Arc::clone(gate));
    let handler = move |_| {
        let (running, gate) = shared.clone();
        async move {
            running.send_modify(|of| *of = Running { now: of.now + 1, most: of.most.max(of.now + 1) });
            gate.acquire().await.unwrap().forget();
            running.send_modify(|of| of.now -= 1);
            Ok(Value::Null)
        }
    };
    tokio::spawn(worker::run(options, handler, std::future::pending()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_runs_no_more_tasks_than_its_limit_on_all_nodes() {
    const TASKS: usize = 30;
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "[node]\nworker_reconnect_ms = 8000\n").await.unwrap();
    let api = Api::new(&cluster.url(0)).unwrap();
    let limit = async |limit: Option<u32>| {
        let request = reqwest::Client::new().put(api.url("/v1/queues/q")).json(&json!({"limit": limit}));
        request.send().await.unwrap().error_for_status().unwrap();
    };
    let until_queue = async |field: &str, value: usize| {
        let has_it = async || (api.get("/v1/queues").await.ok()?["queues"][0][field] == value).then_some(());
        wait_until(&format!("{field} to be {value}"), TIMEOUT, has_it).await.unwrap();
    };
    let (running, gate) = (watch::Sender::new(Running::default()), Arc::new(Semaphore::new(0)));
    let until_running = async |count: usize| {
        let runs = async || (running.borrow().now == count).then_some(());
        wait_until(&format!("{count} running tasks"), TIMEOUT, runs).await.unwrap();
    };
    limit(Some(0)).await;
    let mut last = Value::Null;
    for _ in 0..TASKS {
        last = api.post("/v1/sessions", &json!({"queue": "q"})).await.unwrap();
    }
    (0..3).for_each(|node| start_worker(cluster.grpc_url(node), None, &running, &gate));
    let path = format!("/v1/sessions/{}/describe", last["id"].as_str().unwrap());
    let is_paused =
        async || api.get(&path).await.ok()?["coming"][0]["waits_for"].as_str()?.find("limit allows 0");
    wait_until("a task to wait for the limit", TIMEOUT, is_paused).await.unwrap();
    assert_eq!(running.borrow().most, 0);

    limit(Some(4)).await;
    until_running(4).await;
    // Its worker takes its tasks to another node, and the others divide its share.
    cluster.kill(2).unwrap();
    until_queue("workers", 3).await;
    gate.add_permits(10);
    until_queue("waiting", TASKS - 10 - 4).await;
    until_running(4).await;
    assert_eq!(running.borrow().most, 4);

    limit(None).await;
    until_running(TASKS - 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_no_worker_serves_is_reported_and_kept() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&one_task(), &json!(7)).await;
    let until_stranded = async |sessions: &[&str]| {
        let are_listed = async || {
            (node.get("/v1/queues").await.1["queues"][0]["stranded"] == json!(sessions)).then_some(())
        };
        wait_until("the list of stranded sessions", TIMEOUT, are_listed).await.unwrap();
        let gauge = format!("orchestra_stranded_tasks {}", sessions.len());
        assert!(node.get("/metrics").await.1.as_str().unwrap().contains(&gauge), "{gauge}");
    };
    until_stranded(&[&id]).await;
    // A task that waits for the limit is not stranded.
    let limit =
        |limit: u32| node.request(reqwest::Method::PUT, "/v1/queues/q").json(&json!({"limit": limit}));
    node.send(limit(0)).await;
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "q", &["cat"]);
    until_stranded(&[]).await;
    node.send(limit(1)).await;
    assert_eq!(node.until(&id, &["completed"]).await["output"], 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_list_after_a_restart_has_every_stranded_task() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 2, "[node]\nshards = 8\n").await.unwrap();
    let (api, mut ids) = (Api::new(&cluster.url(0)).unwrap(), Vec::new());
    for _ in 0..20 {
        let started = api.post("/v1/sessions", &json!({"queue": "q"})).await.unwrap();
        ids.push(started["id"].as_str().unwrap().to_owned());
    }
    ids.sort_unstable();
    (0..2).for_each(|node| cluster.kill(node).unwrap());
    (0..2).for_each(|node| cluster.spawn(node).unwrap());
    let whole = async || api.get("/v1/queues").await.ok().filter(|list| list["nodes_missing"][0].is_null());
    let queue = wait_until("a list from both nodes", TIMEOUT, whole).await.unwrap()["queues"][0].clone();
    assert_eq!((&queue["waiting"], &queue["stranded"]), (&json!(20), &json!(ids)));
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_the_progress_of_running_tasks() {
    let node = Fixture::start("").await;
    let id = node.start_inline(&one_task(), &json!(7)).await;
    // The command ends when its worker stops reading.
    let script = "echo 0% >&2; sleep 0.1; echo '40% indexing' >&2; while echo; do sleep 0.1; done";
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "q", &["sh", "-c", script]);
    let expected = json!({"percent": 40, "message": "indexing"});
    let is_listed = async || {
        (node.get("/v1/sessions?progress=true").await.1["sessions"][0]["progress"] == expected).then_some(())
    };
    wait_until("the progress", TIMEOUT, is_listed).await.unwrap();
    assert_eq!(node.until(&id, &["running"]).await["progress"], expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_hands_out_no_more_tasks_than_its_rate() {
    let node = Fixture::with_node("worker_reconnect_ms = 300\n").await;
    let limited = run(&node, &["workers", "limit", "q", "2", "--per", "1s"]);
    assert_eq!(text(&limited).trim(), "queue q runs at most 2 at once, and per 1s");
    let _worker = WorkerProcess::start(&format!("http://{}", node.grpc), "q", &["cat"]);
    let began = tokio::time::Instant::now();
    for number in 0..7 {
        let (_, ended) =
            node.post("/v1/sessions?wait_ms=60000", &json!({"queue": "q", "input": number})).await;
        assert_eq!(ended["output"], number, "{ended}");
        assert!(began.elapsed().as_secs() >= number / 2, "task {number} after {:?}", began.elapsed());
    }
}
