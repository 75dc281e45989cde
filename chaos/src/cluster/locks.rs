//! Sessions that compete for locks, save parts and wait for signals, while their workers come and go.
//!
//! Each task saves the time before and after its wait, by this process's clock. So the check for overlaps relies on
//! nothing that the cluster says about its locks.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use sdk::worker::{self, Failure, Task};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::load::Load;

/// The limit of each lock.
const LIMITS: [usize; 4] = [1, 1, 2, 3];
const CLIENTS_PER_LOCK: u64 = 4;
const WORKERS: u64 = 3;
/// A session that takes longer has lost its turn or its signal. Each one before it may first have lost its worker.
const END_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A lock with fewer sessions has proved nothing.
const SESSIONS_MIN: usize = 8;

/// Two times at which a session held its lock, in seconds.
type Span = (f64, f64);

impl Load {
    /// Runs sessions until the load stops, and checks them.
    pub(super) async fn use_locks(self: Arc<Self>) {
        let _workers: JoinSet<()> =
            (0..WORKERS).map(|number| Arc::clone(&self).serve_locked(number)).collect();
        let checked = async {
            let workflow = json!({"name": "chaos-locked", "steps": [{"id": "task", "task": {"queue": "locked"}}],
                "retry": {"max_attempts": 20, "backoff": "constant", "delay": "50ms"}});
            self.post_until("/v1/workflows", "locked", &workflow, "name").await?;
            try_join_all((0..).zip(LIMITS).map(|lock| self.check_lock(lock))).await
        };
        if let Err(error) = checked.await {
            self.record_violation(format!("{error:#}"));
        }
    }

    /// Runs one worker after another, and aborts each.
    async fn serve_locked(self: Arc<Self>, number: u64) {
        let mut random = StdRng::seed_from_u64(self.seed ^ (2_000 + number));
        loop {
            let endpoints = self.grpc.read().map(|urls| urls.clone()).unwrap_or_default();
            let options = self.worker_options(format!("locked-{number}"), "locked", endpoints);
            let load = Arc::clone(&self);
            let running =
                worker::run(options, move |task| Arc::clone(&load).hold(task), std::future::pending());
            let life = Duration::from_millis(random.random_range(2_000..8_000));
            // It runs until it is dropped.
            let _ = tokio::time::timeout(life, running).await;
        }
    }

    async fn hold(self: Arc<Self>, task: Task) -> Result<Value, Failure> {
        let now = || std::future::ready(Ok(self.history.now().as_secs_f64()));
        let from = task.run("from", now).await?;
        task.signal("go", None).await?;
        Ok(json!([from, task.run("to", now).await?]))
    }

    async fn check_lock(&self, (lock, limit): (u64, usize)) -> anyhow::Result<()> {
        let clients =
            (0..CLIENTS_PER_LOCK).map(|client| self.compete((lock, limit), lock * CLIENTS_PER_LOCK + client));
        let spans = try_join_all(clients).await?.concat();
        for (at, _) in &spans {
            let holders = spans.iter().filter(|(from, to)| (from..=to).contains(&at)).count();
            anyhow::ensure!(
                holders <= limit,
                "{holders} sessions held lock {lock} at {at:.3} s; its limit is {limit}"
            );
        }
        anyhow::ensure!(spans.len() >= SESSIONS_MIN, "only {} sessions got lock {lock}", spans.len());
        Ok(())
    }

    /// Runs one session after another. The signal of each races with the start of its wait.
    async fn compete(&self, (lock, limit): (u64, usize), client: u64) -> anyhow::Result<Vec<Span>> {
        let (mut random, mut spans) = (StdRng::seed_from_u64(self.seed ^ (3_000 + client)), Vec::new());
        let start =
            json!({"workflow": "chaos-locked", "lock_key": format!("lock-{lock}"), "lock_limit": limit});
        while !self.has_stopped() {
            let key = format!("locked-{client}-{}", spans.len());
            let id = self.post_until("/v1/sessions", &key, &start, "id").await?;
            let id = id.as_str().context("the response has no id")?;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..200))).await;
            self.post_until(&format!("/v1/sessions/{id}/signal"), &key, &json!({"name": "go"}), "").await?;
            let output = self.post_until("/v1/sessions?wait_ms=2000", &key, &start, "output").await;
            spans.push(serde_json::from_value(
                output.with_context(|| format!("{id} of lock {lock} did not complete"))?,
            )?);
        }
        Ok(spans)
    }

    /// Repeats a request until the response has a field, and returns that. An empty name accepts any response.
    async fn post_until(&self, path: &str, key: &str, body: &Value, field: &str) -> anyhow::Result<Value> {
        let until = tokio::time::Instant::now() + END_TIMEOUT;
        let mut last = String::new();
        for url in self.urls().into_iter().cycle().skip(rand::random_range(0..100)) {
            let request = self.http.post(format!("{url}{path}")).header("idempotency-key", key).json(body);
            match async { request.send().await?.error_for_status()?.json::<Value>().await }.await {
                Ok(mut response) if field.is_empty() || !response[field].is_null() => {
                    return Ok(response[field].take());
                }
                Ok(response) => last = response.to_string(),
                Err(error) => last = error.to_string(),
            }
            if tokio::time::Instant::now() > until {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        anyhow::bail!("{path}: {last}")
    }
}
