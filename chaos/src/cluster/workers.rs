//! External workers: those that the load's sessions need, and one that is configured with a single node.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Context as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};
use testkit::{Cluster, wait_until};
use tokio::{task::JoinSet, time::Instant};

use super::load::Load;
use crate::scenario::Scenario;

const WORKERS: u64 = 3;
/// Attempts of a task that may be slow. The workflow allows twice as many, so no session fails by bad luck.
const SLOW_ATTEMPTS: u32 = 10;

/// A task in a queue that only the worker under test serves.
const SINGLE_TASK: &str = "name: chaos-alone\nsteps: [{id: task, task: {queue: alone, input: input}}]\n";
/// Maximum time until a worker whose node has died finishes its next task.
const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Maximum number of dispatches of that task.
const DISPATCHES_MAX: usize = 3;
const DONE_TIMEOUT: Duration = Duration::from_secs(60);

impl Load {
    /// Starts the workers. They must outlive the clients, because acknowledged sessions still need them. Dropping
    /// the result stops them.
    pub(super) fn start_workers(self: Arc<Self>, scenario: &Scenario) -> JoinSet<()> {
        let (from, to) = scenario.slow_task_ms;
        (0..WORKERS).map(|worker| Arc::clone(&self).run_worker(worker, from..to)).collect()
    }

    pub(super) fn worker_options(
        &self,
        name: String,
        queue: &str,
        endpoints: Vec<String>,
    ) -> sdk::worker::Options {
        let (ca, token) = (self.ca.clone(), self.token.clone());
        sdk::worker::Options { endpoints, name, queues: vec![queue.to_owned()], capacity: 4, ca, token }
    }

    /// Runs one worker after another on the sessions' tasks. Most are aborted in the middle of a task.
    async fn run_worker(self: Arc<Self>, number: u64, slow_ms: std::ops::Range<u64>) {
        let mut random = StdRng::seed_from_u64(self.seed ^ (1_000 + number));
        loop {
            let endpoints = self.grpc.read().map(|urls| urls.clone()).unwrap_or_default();
            let options = self.worker_options(format!("worker-{number}"), "q", endpoints);
            let (quick, slow) = (random.random_range(1..80), random.random_range(slow_ms.clone()));
            let handler = move |task: sdk::worker::Task| async move {
                // Some tasks are slow again and again, so that late results arrive while the next attempt is running.
                let is_slow = task.attempt <= SLOW_ATTEMPTS
                    && task.session.bytes().last().is_some_and(|last| last % 4 == 0);
                tokio::time::sleep(Duration::from_millis(if is_slow { slow } else { quick })).await;
                // Returns the task id: the output must come from the dispatch that counts.
                Ok(json!(task.id))
            };
            let life = Duration::from_millis(random.random_range(500..4_000));
            let running = sdk::worker::run(options, handler, std::future::pending());
            if tokio::time::timeout(life, running).await.is_err() {
                self.workers_aborted.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Runs a session with a single task to its end. Returns how often the task was dispatched.
    async fn run_single_task(&self) -> anyhow::Result<usize> {
        let key = format!("alone-{:016x}", rand::random::<u64>());
        let body = json!({"workflow": "chaos-alone"});
        let start =
            self.set_up("/v1/sessions", |request| request.json(&body).header("idempotency-key", &key));
        let started = start.await?;
        let id = started["id"].as_str().context("the response has no id")?;
        let read = async |path: &str| {
            let url = self.urls().first().cloned()?;
            self.get(&url, path).await.ok()
        };
        wait_until("the only worker of a queue to complete a task", DONE_TIMEOUT, async || {
            let session = read(&format!("/v1/sessions/{id}")).await?;
            (session["status"] == "completed").then_some(())
        })
        .await?;
        let events = wait_until("the session's events", DONE_TIMEOUT, async || {
            read(&format!("/v1/sessions/{id}/events")).await
        });
        let events = events.await?;
        let is_redispatch = |event: &&Value| event["type"] == "step_redispatched";
        Ok(1 + events["events"].as_array().into_iter().flatten().filter(is_redispatch).count())
    }
}

/// Checks that a worker that was configured with a single node continues when that node is down.
pub(super) async fn kill_only_endpoint(
    cluster: &mut Cluster,
    lost: usize,
    load: &Load,
) -> anyhow::Result<()> {
    load.set_up("/v1/workflows", |request| {
        request.header("content-type", "application/yaml").body(SINGLE_TASK)
    })
    .await?;
    let options = load.worker_options("single-endpoint".to_owned(), "alone", vec![cluster.grpc_url(lost)]);
    let mut workers = JoinSet::new();
    workers.spawn(sdk::worker::run(options, async |task| Ok(json!(task.id)), std::future::pending()));
    // Once this task is done, the worker is connected and has discovered the other nodes.
    load.run_single_task().await?;
    load.exclude(cluster, lost);
    cluster.kill(lost)?;
    let killed = Instant::now();
    let dispatches = load.run_single_task().await?;
    let took = killed.elapsed();
    anyhow::ensure!(took <= FAILOVER_MAX, "a worker took {took:?} to finish a task after losing its node");
    anyhow::ensure!(dispatches <= DISPATCHES_MAX, "a task was dispatched {dispatches} times");
    cluster.restart(lost).await?;
    load.include(cluster, lost);
    Ok(())
}
