//! One worker in each region, which knows only the routers there.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::try_join_all;
use sdk::worker::{self, Task};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::starts;
use crate::{
    launcher::NAMES,
    world::{call::Call, load::Load, wait::until},
};

const CAPACITY: u32 = 2;
/// Half of the time that a task takes.
const HALF_TASK: Duration = Duration::from_millis(50);
/// The queue that is paused until the end.
const PAUSED: &str = "paused";
/// Number of sessions that wait in it in each region. Once it is resumed, they fill every worker.
const PAUSED_SESSIONS: u32 = 3 * CAPACITY;

/// What a worker has seen.
#[derive(Default)]
struct Gauges {
    running: AtomicU32,
    running_max: AtomicU32,
    from_paused_queue: AtomicU32,
}

/// Counts a task as running, until its handler ends or is dropped.
struct Running(Arc<Gauges>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

async fn handle(gauges: Arc<Gauges>, task: Task) -> Result<Value, worker::Failure> {
    gauges.from_paused_queue.fetch_add(u32::from(task.queue == PAUSED), SeqCst);
    gauges.running.fetch_add(1, SeqCst);
    let running = Running(gauges);
    // The handler of a revoked task is dropped a moment after its slot is free, so this measures later.
    sleep(HALF_TASK).await;
    running.0.running_max.fetch_max(running.0.running.load(SeqCst), SeqCst);
    sleep(HALF_TASK).await;
    Ok(Value::from(task.id))
}

/// The workers, and the sessions in the paused queue.
pub(super) struct Workers {
    gauges: [Arc<Gauges>; 3],
    paused: Vec<String>,
}

impl Workers {
    /// Pauses a queue at one router, and fills it in every region.
    pub(super) async fn set_up(load: &Load) -> anyhow::Result<Self> {
        load.must(1, &Call::put(&format!("/v1/queues/{PAUSED}"), json!({"limit": 0}))).await?;
        // A limit takes effect within about a second, and no call tells when it has.
        sleep(Duration::from_millis(1_500)).await;
        let started = (0..PAUSED_SESSIONS as usize * NAMES.len()).map(async |number| {
            let start = Call::start(&format!("paused-{number}"), json!({"queue": PAUSED}));
            load.start(number, &start.region(number % NAMES.len())).await
        });
        let paused = try_join_all(started).await?;
        Ok(Self { gauges: Default::default(), paused })
    }

    /// Runs the workers. Returns only if one gives up.
    pub(super) async fn serve(&self, load: &Load) -> Result<(), worker::Error> {
        let workers = self.gauges.iter().enumerate().map(|(region, gauges)| {
            let options = worker::Options {
                endpoints: load.routers_of(region).to_vec(),
                name: format!("worker-{}", NAMES[region]),
                queues: vec![starts::QUEUE.to_owned(), PAUSED.to_owned()],
                capacity: CAPACITY,
                ca: Some(load.access.ca.clone()),
                token: Some(load.access.token.clone()),
            };
            let gauges = Arc::clone(gauges);
            worker::run(options, move |task| handle(Arc::clone(&gauges), task), std::future::pending())
        });
        try_join_all(workers).await.map(drop)
    }

    /// Checks the pause, resumes the queue, and checks that all queues drain within the capacity of the workers.
    pub(super) async fn judge(&self, load: &Load) -> anyhow::Result<()> {
        let early: u32 = self.gauges.iter().map(|gauges| gauges.from_paused_queue.load(SeqCst)).sum();
        anyhow::ensure!(early == 0, "workers got {early} tasks of a paused queue");
        load.must(2, &Call::put(&format!("/v1/queues/{PAUSED}"), json!({}))).await?;
        try_join_all(self.paused.iter().map(|id| load.until_completed(0, id))).await?;
        for router in load.live_routers() {
            until("all queues to be empty", async || {
                let list = load.get(router, "/v1/queues").await?;
                let is_empty = |queue: &Value| queue["waiting"] == 0 && queue["stranded"][0].is_null();
                let has_all_regions = list["missing_regions"][0].is_null();
                let are_empty = list["queues"].as_array().is_some_and(|queues| queues.iter().all(is_empty));
                anyhow::ensure!(has_all_regions && are_empty, "{list}");
                Ok(())
            })
            .await?;
        }
        let most = self.gauges.iter().map(|gauges| gauges.running_max.load(SeqCst)).max().unwrap_or_default();
        anyhow::ensure!(most <= CAPACITY, "a worker with a capacity of {CAPACITY} ran {most} tasks at once");
        anyhow::ensure!(
            most == CAPACITY,
            "no worker was ever full, so the run proves nothing about capacity"
        );
        Ok(())
    }
}
