//! Workers while nodes fail and leaders change.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use proto::api::to_worker::Message;
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};
use tokio::sync::Semaphore;

use crate::{
    fixture::TIMEOUT,
    workers::{Raw, WorkerProcess, of_type, one_task},
};

/// A worker connected to every node, whose tasks finish only once the test opens the gate.
struct Gated {
    begun: Arc<AtomicU64>,
    gate: Arc<Semaphore>,
    _stop: tokio::sync::oneshot::Sender<()>,
}

impl Gated {
    fn start(cluster: &Cluster, capacity: u32) -> Self {
        let (begun, gate) = (Arc::new(AtomicU64::new(0)), Arc::new(Semaphore::new(0)));
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let options = sdk::worker::Options {
            endpoints: cluster.members().into_iter().map(|number| cluster.grpc_url(number)).collect(),
            name: "gated".into(),
            queues: vec!["q".into()],
            capacity,
            ca: None,
            token: None,
        };
        let (count, open) = (Arc::clone(&begun), Arc::clone(&gate));
        let handler = move |task: sdk::worker::Task| {
            let (count, open) = (Arc::clone(&count), Arc::clone(&open));
            async move {
                count.fetch_add(1, Ordering::SeqCst);
                let _open = open.acquire().await;
                Ok(task.input)
            }
        };
        tokio::spawn(sdk::worker::run(options, handler, async {
            let _ = stopped.await;
        }));
        Self { begun, gate, _stop: stop }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_tasks_survive_leader_changes() {
    const SESSIONS: u64 = 12;
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let http = reqwest::Client::new();
    let start = |url: String, number: u64| {
        let body = json!({"workflow": one_task(), "input": number});
        http.post(format!("{url}/v1/sessions")).json(&body).send()
    };
    let mut ids = Vec::new();
    for number in 0..SESSIONS {
        let response = start(cluster.url(0), number).await.unwrap();
        let started: Value = response.json().await.unwrap();
        ids.push(started["id"].as_str().unwrap().to_owned());
    }
    let workers = Gated::start(&cluster, 64);
    let all = || {
        wait_until("all tasks to be running", TIMEOUT, async || {
            (workers.begun.load(Ordering::SeqCst) >= SESSIONS).then_some(())
        })
    };
    all().await.unwrap();
    // Every shard changes its leader by transfer; then a leader is killed.
    for shard in 0..4 {
        cluster.transfer(shard).await.unwrap();
    }
    let victim = cluster.until_leader(0).await.unwrap();
    cluster.kill(victim).unwrap();
    cluster.restart(victim).await.unwrap();
    cluster.until_healthy().await.unwrap();
    workers.gate.add_permits(10_000);
    for (number, id) in (0u64..).zip(&ids) {
        let url = cluster.url(usize::from(victim == 0));
        let ended = wait_until("the session's end", TIMEOUT, async || {
            let session: Value =
                http.get(format!("{url}/v1/sessions/{id}")).send().await.ok()?.json().await.ok()?;
            (session["status"] == "completed").then_some(session)
        });
        let session = ended.await.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
        assert_eq!(session["output"], number);
        let events: Value =
            http.get(format!("{url}/v1/sessions/{id}/events")).send().await.unwrap().json().await.unwrap();
        let events = events["events"].as_array().unwrap();
        assert!(of_type(events, "step_redispatched").is_empty(), "{id}: {events:?}");
        assert_eq!(of_type(events, "step_completed").len(), 1);
    }
    assert_eq!(workers.begun.load(Ordering::SeqCst), SESSIONS, "no task began twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_its_leader_could_not_commit_goes_to_the_next_leader() {
    let temp = tempfile::tempdir().unwrap();
    let config = "[node]\nshards = 1\nworker_lease_ms = 600000\nworker_reconnect_ms = 600000\n";
    let mut cluster = Cluster::start(temp.path(), 3, config).await.unwrap();
    cluster.until_balanced().await.unwrap();
    let leader = cluster.until_leader(0).await.unwrap();
    let (http, url, followers) =
        (reqwest::Client::new(), cluster.url(leader), [1, 2].map(|by| (leader + by) % 3));
    let get =
        async |url: &str| http.get(url).timeout(TIMEOUT / 10).send().await.ok()?.json::<Value>().await.ok();
    let mut worker = Raw::connect(&cluster.grpc_url(leader), "instance-1", &[]).await;
    let start = http.post(format!("{url}/v1/sessions")).json(&json!({"workflow": one_task()}));
    start.send().await.unwrap().error_for_status().unwrap();
    let task = worker.task().await;

    for follower in followers {
        cluster.kill(follower).unwrap();
    }
    worker.finish(&task.id, "7").await;
    let workers = format!("{url}/v1/workers");
    let received = async || get(&workers).await.filter(|list| list["workers"][0]["busy"] == 0);
    wait_until("the leader to receive the result", TIMEOUT, received).await.unwrap();
    // The followers elect a leader that has never seen the result.
    cluster.pause(leader).unwrap();
    for follower in followers {
        cluster.spawn(follower).unwrap();
    }
    let session = format!("{}/v1/sessions/{}", cluster.url(followers[0]), task.session);
    let readable = async || get(&session).await.filter(|session| session["status"] == "running");
    wait_until("a read through the next leader", TIMEOUT, readable).await.unwrap();
    cluster.resume(leader).unwrap();

    assert_eq!(worker.next().await, Message::Recorded(task.id), "{}", cluster.log_tails());
    let completed = async || get(&session).await.filter(|session| session["output"] == 7);
    let completed = wait_until("the session's output", TIMEOUT, completed).await;
    completed.unwrap_or_else(|error| panic!("{error}\n{}", cluster.log_tails()));
}

/// A worker given a single endpoint learns the others while connected.
///
/// It must keep working when that node dies.
#[tokio::test(flavor = "multi_thread")]
async fn worker_survives_the_loss_of_its_only_configured_node() {
    let temp = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let _worker = WorkerProcess::start(&cluster.grpc_url(0), "q", &["cat"]);
    let http = reqwest::Client::new();
    let run = async |url: String, number: u64| {
        let body = json!({"workflow": one_task(), "input": number});
        let response =
            http.post(format!("{url}/v1/sessions?wait_ms=60000")).json(&body).send().await.unwrap();
        response.json::<Value>().await.unwrap()
    };
    assert_eq!(run(cluster.url(1), 1).await["output"], 1);
    cluster.kill(0).unwrap();
    cluster.until_writable(1).await.unwrap();
    let done = run(cluster.url(1), 2).await;
    assert_eq!(done["output"], 2, "{done}\n{}", cluster.log_tails());
    let events = format!("{}/v1/sessions/{}/events", cluster.url(1), done["id"].as_str().unwrap());
    let events: Value = http.get(events).send().await.unwrap().json().await.unwrap();
    let events = events["events"].as_array().unwrap();
    assert!(of_type(events, "step_redispatched").len() < 3, "dispatched repeatedly: {events:?}");
    // Each remaining node logs an unreachable peer once per minute, however often it retries.
    let logged = wait_until("both to log it", TIMEOUT, async || {
        (cluster.count_in_logs("peer unreachable") >= 2).then_some(())
    });
    logged.await.unwrap();
    assert!(cluster.count_in_logs("\n") < 60, "{}", cluster.log_tails());
}
