//! What idle sessions and idle workers cost a node.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::Context as _;
use testkit::{Loopback, wait_until};
use tokio::{task::JoinSet, time::Instant};

use crate::{
    cluster::{BenchCluster, CONFIG, Call, echo},
    edge::{raise_open_file_limit, resident_bytes},
};

const SESSIONS: u32 = 1_000_000;
const WORKERS: usize = 10_000;
/// Workers that connect at once.
const BATCH: usize = 250;

/// What a million waiting sessions cost.
pub(crate) struct IdleSessions {
    /// Memory per session, above that of an empty node.
    pub(crate) bytes_each: f64,
    /// Seconds from starting the node after `kill -9` until it has run a new session.
    pub(crate) restart_s: f64,
}

pub(crate) async fn sessions(directory: &Path) -> anyhow::Result<IdleSessions> {
    let mut loaded = Arc::new(BenchCluster::start(directory, 1).await?);
    let empty = resident_bytes(loaded.pid()?)?;
    loaded.repeat(256, SESSIONS.into(), Call::Start("timer")).await?;
    let bytes_each = (resident_bytes(loaded.pid()?)? - empty) / f64::from(SESSIONS);
    let cluster = &mut Arc::get_mut(&mut loaded).context("the load is still running")?.cluster;
    cluster.kill(0)?;
    let began = Instant::now();
    cluster.restart(0).await?;
    // A step runs only once the engine of its shard has looked at all pending ones.
    for client in 0..16 {
        loaded.call(client, Call::Complete("value")).await?;
    }
    Ok(IdleSessions { bytes_each, restart_s: began.elapsed().as_secs_f64() })
}

/// The memory of a node with 10,000 connected workers, in MiB.
pub(crate) async fn workers(directory: &Path) -> anyhow::Result<f64> {
    raise_open_file_limit()?;
    let config = format!("{CONFIG}[http]\nconnections = {}\n", 2 * WORKERS);
    let loaded = BenchCluster::start_with(Box::new(Loopback), directory, 1, &config).await?;
    let mut workers = JoinSet::new();
    while workers.len() < WORKERS {
        for _ in 0..BATCH {
            let options = sdk::worker::Options {
                endpoints: vec![loaded.cluster.grpc_url(0)],
                name: format!("idle-{}", workers.len()),
                queues: vec!["idle".into()],
                capacity: 8,
                ca: None,
                token: None,
            };
            workers.spawn(sdk::worker::run(options, echo, std::future::pending()));
        }
        // The cluster has a worker of its own.
        let all = async || (connected(&loaded).await? > workers.len()).then_some(());
        wait_until("all workers are connected", Duration::from_secs(60), all).await?;
    }
    Ok(resident_bytes(loaded.pid()?)? / 1_048_576.0)
}

async fn connected(loaded: &BenchCluster) -> Option<usize> {
    let metrics = reqwest::get(format!("{}/metrics", loaded.cluster.url(0))).await.ok()?.text().await.ok()?;
    let workers = metrics.lines().find_map(|line| line.strip_prefix("orchestra_workers "))?;
    workers.trim_end_matches(".0").parse().ok()
}
