//! Whether reading one session takes longer when many others are running.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hdrhistogram::Histogram;
use proto::api;
use sdk::{
    starter::Starter,
    worker::{self, Failure, Task},
};
use serde_json::Value;
use testkit::wait_until;
use tokio::{task::JoinSet, time::Instant};

use crate::cluster::{BenchCluster, INPUT, admitted};

const HELD: &str = "name: held\nsteps: [{id: a, task: {queue: held, input: input}}]\n";
/// Sessions, and how many of their tasks a worker has leased. The others wait for a worker.
const FEW: (u32, u32) = (1_000, 100);
const MANY: (u32, u32) = (1_000_000, 10_000);
const RUN: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_mins(2);

/// A node whose sessions all have an unfinished task.
struct Busy {
    _worker: JoinSet<Result<(), worker::Error>>,
    node: BenchCluster,
    ids: Vec<String>,
}

impl Busy {
    async fn start(directory: &Path, (sessions, leases): (u32, u32)) -> anyhow::Result<Self> {
        let node = Box::pin(BenchCluster::start(directory, 1)).await?;
        node.apply(HELD).await?;
        let request = api::StartSessionRequest {
            workflow: "held".into(),
            input_json: INPUT.into(),
            ..Default::default()
        };
        let starter = Starter::new(node.channels[0].clone());
        let starts = stream::iter(0..sessions).map(|_| admitted(|| starter.start(request.clone())));
        let ids: Vec<String> =
            starts.buffer_unordered(256).map_ok(|session| session.id).try_collect().await?;

        let leased = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&leased);
        let hold = move |_: Task| {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::pending::<Result<Value, Failure>>()
        };
        let options = worker::Options {
            endpoints: vec![node.cluster.grpc_url(0)],
            name: "holder".into(),
            queues: vec!["held".into()],
            capacity: leases,
            ca: None,
            token: None,
        };
        let holder = JoinSet::from_iter([worker::run(options, hold, std::future::pending())]);
        let is_full = async || (leased.load(Ordering::Relaxed) >= leases).then_some(());
        wait_until("the worker to have its tasks", TIMEOUT, is_full).await?;
        Ok(Self { _worker: holder, node, ids })
    }

    /// Reads a random session. Returns the microseconds that it took.
    async fn read(&self, http: &reqwest::Client) -> anyhow::Result<u64> {
        let id = &self.ids[rand::random_range(0..self.ids.len())];
        let (url, began) = (format!("{}/v1/sessions/{id}", self.node.cluster.url(0)), Instant::now());
        let body = http.get(url).send().await?.error_for_status()?.bytes().await?;
        let took = began.elapsed();
        let session: Value = serde_json::from_slice(&body).context("read a session")?;
        ensure!(session["status"] == "running", "{id} is {}", session["status"]);
        Ok(took.as_micros().try_into()?)
    }
}

/// A node with a thousand running sessions, and one with a million.
pub(crate) struct Nodes([Busy; 2]);

impl Nodes {
    pub(crate) async fn start(directory: &Path) -> anyhow::Result<Self> {
        let few = Box::pin(Busy::start(directory, FEW)).await?;
        let many = Box::pin(Busy::start(directory, MANY)).await?;
        Ok(Self([few, many]))
    }

    /// The median of a read among a million sessions in milliseconds, and relative to that among a thousand. The reads
    /// go to both nodes in turn.
    pub(crate) async fn medians(&self) -> anyhow::Result<[f64; 2]> {
        let http = reqwest::Client::builder().timeout(TIMEOUT).build()?;
        let (mut took, began) = ([Histogram::<u64>::new(3)?, Histogram::new(3)?], Instant::now());
        while began.elapsed() < RUN {
            for (node, took) in self.0.iter().zip(&mut took) {
                took.record(node.read(&http).await?)?;
            }
        }
        #[expect(clippy::cast_precision_loss, reason = "microseconds far below 2^53")]
        let [few, many] = took.map(|of| of.value_at_quantile(0.5) as f64);
        Ok([many / 1e3, many / few])
    }
}
