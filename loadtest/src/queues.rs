//! Benchmarks of queues: how soon each of many lock keys gets its turn.

use std::{collections::HashMap, path::Path, time::Duration};

use anyhow::Context as _;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::api;
use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use crate::cluster::BenchCluster;

const KEYS: u32 = 1_000;
const TASKS_PER_KEY: u32 = 10;
const SLOTS: u32 = 8;
const WORK: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(30);

/// How a backlog was worked off.
pub(crate) struct Fairness {
    /// When each key got its first task, in seconds after the worker started; sorted.
    pub(crate) first_pickups: Vec<f64>,
    pub(crate) tasks_per_second: f64,
}

/// Queues all tasks, key after key, and then starts a worker. Fails if two tasks of a key overlap.
pub(crate) async fn fairness(directory: &Path) -> anyhow::Result<Fairness> {
    let node = BenchCluster::start(directory, 1).await?;
    let starts = (0..KEYS * TASKS_PER_KEY).map(|number| {
        let key = (number / TASKS_PER_KEY).to_string();
        let request = api::StartSessionRequest {
            queue: "fair".into(),
            input_json: key.clone(),
            lock_key: key,
            ..Default::default()
        };
        node.start_session(0, request)
    });
    stream::iter(starts).buffered(64).map_ok(drop).try_collect::<()>().await?;
    let (endpoints, queues) = (vec![node.cluster.grpc_url(0)], vec!["fair".into()]);
    let options = sdk::worker::Options {
        endpoints,
        name: "fair".into(),
        queues,
        capacity: SLOTS,
        ca: None,
        token: None,
    };
    let ((done, mut finished), began) = (mpsc::unbounded_channel(), Instant::now());
    let handler = move |task: sdk::worker::Task| {
        let (done, from) = (done.clone(), began.elapsed());
        async move {
            // Tokio's timers would add a millisecond, which is most of what the target allows.
            #[expect(clippy::disallowed_methods, reason = "this is the work, in a thread of its own")]
            let _ = tokio::task::spawn_blocking(|| std::thread::sleep(WORK)).await;
            Ok(done.send((task.input.to_string(), from, began.elapsed())).is_ok().into())
        }
    };
    let _worker = JoinSet::from_iter([sdk::worker::run(options, handler, std::future::pending())]);
    let (mut ends, mut first_pickups) = (HashMap::new(), Vec::new());
    for _ in 0..KEYS * TASKS_PER_KEY {
        let (key, from, to) =
            tokio::time::timeout(TIMEOUT, finished.recv()).await?.context("the worker stopped")?;
        match ends.insert(key, to) {
            Some(previous) => anyhow::ensure!(previous <= from, "two tasks of a key overlapped"),
            None => first_pickups.push(from.as_secs_f64()),
        }
    }
    first_pickups.sort_by(f64::total_cmp);
    Ok(Fairness {
        first_pickups,
        tasks_per_second: f64::from(KEYS * TASKS_PER_KEY) / began.elapsed().as_secs_f64(),
    })
}
