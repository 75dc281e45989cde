//! Benchmarks of real node processes: sessions with worker tasks over gRPC, single commits, failovers and
//! leadership transfers.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, bail};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use proto::api::{self, session_service_client::SessionServiceClient};
use sdk::starter::Starter;
use serde_json::{Value, json};
use testkit::{ADMISSION_TIMEOUT, Cluster, Hosts, Loopback, REFUSAL_PAUSE, SendAdmitted as _};
use tokio::{sync::oneshot, task::JoinSet, time::Instant};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use crate::{
    cpu,
    drive::{self, LoadStats},
};

/// Three steps, each done by an external worker.
const TASKS: &str = "name: tasks\nsteps:\n  - {id: a, task: {queue: q, input: input}}\n  \
     - {id: b, task: {queue: q, input: input}}\n  - {id: c, task: {queue: q, input: input}}\n";
/// The queue of all tasks.
const QUEUE: &str = "q";
/// A single task whose handler has three parts.
const PARTS: &str = "name: parts\nsteps:\n  - {id: parts, task: {queue: q, input: input}}\n";
/// One command and one commit, after which the session waits.
const ONE_COMMIT: &str = "name: one\nsteps:\n  - {id: a, wait: {signal: never}}\n";
/// A session that waits for a day.
const TIMER: &str = "name: timer\nsteps:\n  - {id: a, wait: {for: 24h}}\n";
/// A step that needs no worker.
const VALUE: &str = "name: value\nsteps:\n  - {id: a, value: input}\n";
pub(crate) const CONFIG: &str = "[log]\nlevel = \"warn\"\n[node]\nshards = 4\ndisk_free_min_mib = 1\n";
pub(crate) const INPUT: &str =
    r#"{"text":"an input of a usual size, a hundred bytes or so, as a client gives it to a session"}"#;
/// Clients that keep a cluster busy while it loses a leader, and the time between the requests that measure it.
const FAILOVER_CLIENTS: u16 = 32;
const FAILOVER_POLL: Duration = Duration::from_millis(25);
/// Seconds between two polls of the dashboard. Prometheus usually polls less often.
const POLL_SECONDS: f64 = 5.0;
/// Timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn echo(task: sdk::worker::Task) -> Result<Value, sdk::worker::Failure> {
    if task.step == "parts" {
        for part in ["a", "b", "c"] {
            Box::pin(task.run(part, || async { Ok(task.input.clone()) })).await?;
        }
    }
    Ok(task.input)
}

/// Repeats a start over gRPC while a busy node refuses it.
pub(crate) async fn admitted<T, F: Future<Output = tonic::Result<T>>>(
    start: impl Fn() -> F,
) -> tonic::Result<T> {
    let until = Instant::now() + ADMISSION_TIMEOUT;
    loop {
        match start().await {
            Err(status) if status.code() == tonic::Code::ResourceExhausted && Instant::now() < until => {}
            answer => return answer,
        }
        tokio::time::sleep(REFUSAL_PAUSE).await;
    }
}

/// What a client asks of the cluster.
#[derive(Clone, Copy)]
pub(crate) enum Call {
    /// Starts a session of the named workflow.
    Start(&'static str),
    /// Starts a session of the named workflow, and waits until it completes.
    Complete(&'static str),
    /// The same through the Rust SDK, whose starts share a stream.
    CompleteWithSdk(&'static str),
    /// Starts a session of the named workflow, and streams its events until it completes.
    Follow(&'static str),
    /// Starts a single task by its queue, as the SDKs do, and waits until it completes.
    Task,
}

/// A cluster under load, with a worker on every node.
pub(crate) struct BenchCluster {
    /// The nodes. Dropping it stops them.
    pub(crate) cluster: Cluster,
    /// A gRPC connection to each node.
    pub(crate) channels: Vec<Channel>,
    starters: Vec<Starter>,
    /// Aborted when dropped. In a graceful stop, they would keep trying to report results to the killed nodes.
    _workers: JoinSet<Result<(), sdk::worker::Error>>,
    temp: tempfile::TempDir,
}

impl BenchCluster {
    pub(crate) async fn start(directory: &Path, nodes: usize) -> anyhow::Result<Self> {
        Self::start_with(Box::new(Loopback), directory, nodes, CONFIG).await
    }

    pub(crate) async fn start_with(
        hosts: Box<dyn Hosts>,
        directory: &Path,
        nodes: usize,
        config: &str,
    ) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let cluster = Cluster::start_on(hosts, temp.path(), nodes, config).await?;
        let (mut channels, mut workers) = (Vec::new(), JoinSet::new());
        for number in cluster.members() {
            let url = cluster.grpc_url(number);
            let mut endpoint = Endpoint::from_shared(url.clone())?.tcp_nodelay(true);
            if let Some(ca) = cluster.ca() {
                endpoint =
                    endpoint.tls_config(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)))?;
            }
            channels.push(endpoint.connect().await?);
            let options = sdk::worker::Options {
                endpoints: vec![url],
                name: format!("bench-{number}"),
                queues: vec![QUEUE.into()],
                capacity: 1024,
                ca: cluster.ca().map(<[u8]>::to_vec),
                token: None,
            };
            workers.spawn(sdk::worker::run(options, echo, std::future::pending()));
        }
        let starters = channels.iter().cloned().map(Starter::new).collect();
        let loaded = Self { cluster, channels, starters, _workers: workers, temp };
        for source in [TASKS, PARTS, ONE_COMMIT, TIMER, VALUE] {
            loaded.apply(source).await?;
        }
        Ok(loaded)
    }

    /// The process id of the first node.
    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.pid_of(0)
    }

    fn pid_of(&self, node: usize) -> anyhow::Result<u32> {
        Ok(std::fs::read_to_string(self.temp.path().join(format!("node-{node}/data/pid")))?.trim().parse()?)
    }

    /// Processor time that all nodes have used, in seconds.
    pub(crate) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        self.cluster.members().into_iter().map(|node| cpu::process_seconds(self.pid_of(node)?)).sum()
    }

    /// The part of that time that went into compactions, which `RocksDB` runs in its low-priority threads.
    pub(crate) fn compaction_seconds(&self) -> anyhow::Result<f64> {
        let nodes = self.cluster.members().into_iter();
        nodes.map(|node| cpu::thread_seconds(self.pid_of(node)?, "rocksdb:low")).sum()
    }

    /// Stores a workflow.
    pub(crate) async fn apply(&self, source: &str) -> anyhow::Result<()> {
        let request = api::ApplyWorkflowRequest { source: source.into() };
        SessionServiceClient::new(self.channels[0].clone()).apply_workflow(request).await?;
        Ok(())
    }

    /// Sets how long later sessions of three tasks are kept, such as `30s`.
    pub(crate) async fn set_retention(&self, retention: &str) -> anyhow::Result<()> {
        self.apply(&format!("{TASKS}retention: {retention:?}\n")).await
    }

    /// Kills the nodes. Returns the directory with their data.
    pub(crate) fn kill(self) -> tempfile::TempDir {
        drop(self.cluster);
        self.temp
    }

    fn client(&self, number: usize) -> SessionServiceClient<Channel> {
        SessionServiceClient::new(self.channels[number % self.channels.len()].clone())
    }

    pub(crate) async fn start_session(
        &self,
        client: usize,
        request: api::StartSessionRequest,
    ) -> anyhow::Result<api::StartSessionResponse> {
        let start = || {
            let (mut client, request) = (self.client(client), request.clone());
            async move { client.start_session(request).await }
        };
        Ok(tokio::time::timeout(CALL_TIMEOUT, admitted(start)).await??.into_inner())
    }

    /// Makes one call.
    pub(crate) async fn call(&self, client: usize, call: Call) -> anyhow::Result<()> {
        let (workflow, queue, wait) = match call {
            Call::Start(workflow) | Call::Follow(workflow) => (workflow, "", false),
            Call::Complete(workflow) | Call::CompleteWithSdk(workflow) => (workflow, "", true),
            Call::Task => ("", QUEUE, true),
        };
        let request = api::StartSessionRequest {
            workflow: workflow.into(),
            queue: queue.into(),
            input_json: INPUT.into(),
            wait_ms: if wait { 20_000 } else { 0 },
            ..Default::default()
        };
        let response = if let Call::CompleteWithSdk(_) = call {
            let starter = &self.starters[client % self.starters.len()];
            tokio::time::timeout(CALL_TIMEOUT, admitted(|| starter.start(request.clone()))).await??
        } else {
            self.start_session(client, request).await?
        };
        if wait && response.status != "completed" {
            bail!("unexpected session status {}", response.status);
        }
        if let Call::Follow(_) = call {
            // Boxed, so that it does not enlarge the futures of other calls.
            Box::pin(tokio::time::timeout(CALL_TIMEOUT, self.follow(client, response.id))).await??;
        }
        Ok(())
    }

    async fn follow(&self, client: usize, id: String) -> anyhow::Result<()> {
        let request = api::StreamEventsRequest { id, from_seq: 0, follow: true };
        let mut events = self.client(client).stream_events(request).await?.into_inner();
        let (mut next, mut last) = (0, String::new());
        while let Some(event) = events.message().await? {
            anyhow::ensure!(event.seq == next, "expected event {next}, got {}", event.seq);
            (next, last) = (next + 1, event.r#type);
        }
        anyhow::ensure!(last == "session_completed", "the stream ended with {last:?}");
        Ok(())
    }

    /// Starts this many sessions, which then wait forever.
    pub(crate) async fn fill(self: &Arc<Self>, clients: usize, sessions: u64) -> anyhow::Result<()> {
        self.repeat(clients, sessions, Call::Start("one")).await
    }

    /// Makes this many calls.
    pub(crate) async fn repeat(
        self: &Arc<Self>,
        clients: usize,
        sessions: u64,
        call: Call,
    ) -> anyhow::Result<()> {
        let left = Arc::new(AtomicU64::new(sessions));
        let mut tasks = JoinSet::new();
        for client in 0..clients {
            let (loaded, left) = (Arc::clone(self), Arc::clone(&left));
            tasks.spawn(async move {
                let take = |left: u64| left.checked_sub(1);
                while left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
                    loaded.call(client, call).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Makes this many calls. Returns the seconds that they took.
    pub(crate) async fn turn(
        self: &Arc<Self>,
        clients: usize,
        calls: u64,
        call: Call,
    ) -> anyhow::Result<f64> {
        let started = Instant::now();
        self.repeat(clients, calls, call).await?;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Repeats a call for this many seconds.
    pub(crate) async fn drive(
        self: &Arc<Self>,
        clients: usize,
        seconds: u64,
        call: Call,
    ) -> anyhow::Result<LoadStats> {
        let loaded = Arc::clone(self);
        let send = move |client, _| {
            let loaded = Arc::clone(&loaded);
            async move { loaded.call(client, call).await }
        };
        drive::closed(clients, seconds, send).await
    }

    /// Runs sessions of three tasks.
    pub(crate) async fn sessions(
        self: &Arc<Self>,
        clients: usize,
        seconds: u64,
    ) -> anyhow::Result<LoadStats> {
        self.drive(clients, seconds, Call::Complete("tasks")).await
    }

    /// Runs sessions of one task.
    pub(crate) async fn tasks(self: &Arc<Self>, clients: usize, seconds: u64) -> anyhow::Result<LoadStats> {
        self.drive(clients, seconds, Call::Task).await
    }

    /// Runs sessions of one task, which saves the results of three parts.
    pub(crate) async fn parts(self: &Arc<Self>, clients: usize, seconds: u64) -> anyhow::Result<LoadStats> {
        self.drive(clients, seconds, Call::Complete("parts")).await
    }

    /// Starts sessions with a single commit each.
    pub(crate) async fn commits(self: &Arc<Self>, clients: usize, seconds: u64) -> anyhow::Result<LoadStats> {
        self.drive(clients, seconds, Call::Start("one")).await
    }
}

/// The p99 time from the start of a session to the start of its first task, in milliseconds, as the cluster
/// measures it. The load is this share of the cluster's peak rate.
pub(crate) async fn dispatch_p99(directory: &Path, nodes: usize, share: f64) -> anyhow::Result<f64> {
    let peak = Arc::new(BenchCluster::start(directory, nodes).await?).sessions(256, 5).await?.per_second;
    // A fresh cluster, whose measurements do not include the peak load.
    let loaded = Arc::new(BenchCluster::start(directory, nodes).await?);
    let calls = Arc::clone(&loaded);
    let call = move |number| {
        let loaded = Arc::clone(&calls);
        async move { loaded.call(number, Call::Complete("tasks")).await }
    };
    drive::open(peak * share, call, drive::idle(10)).await?;
    let url = format!("{}/v1/sla?window=1m", loaded.cluster.url(0));
    let report: Value = reqwest::get(url).await?.error_for_status()?.json().await?;
    let mut series = report["series"].as_array().into_iter().flatten();
    let init = series.find(|series| series["indicator"] == "session_init" && series["workflow"] == "tasks");
    init.and_then(|series| series["p99"].as_f64()).context("the report has no session_init")
}

/// How a leader is lost.
#[derive(Clone, Copy)]
pub(crate) enum Loss {
    /// Its process is killed, so its host refuses connections.
    Killed,
    /// It falls silent, as it does when its host is lost.
    Frozen,
}

/// Seconds from the loss of a shard's leader to the next commit in that shard, for a client of another node. Other
/// clients of that node write to all shards meanwhile.
pub(crate) async fn failovers(directory: &Path, loss: Loss, kills: usize) -> anyhow::Result<Vec<f64>> {
    let temp = tempfile::tempdir_in(directory)?;
    let mut cluster = Cluster::start(temp.path(), 3, CONFIG).await?;
    let http = reqwest::Client::builder().timeout(CALL_TIMEOUT).build()?;
    let apply = http.post(format!("{}/v1/workflows", cluster.url(0))).body(ONE_COMMIT);
    apply.header("content-type", "application/yaml").send().await?.error_for_status()?;
    let mut seconds = Vec::new();
    while seconds.len() < kills {
        let shard = u16::try_from(seconds.len() % 4)?;
        let leader = cluster.until_leader(shard).await?;
        let other = cluster.url((leader + 1) % 3);
        let mut load = JoinSet::new();
        for client in 0..FAILOVER_CLIENTS {
            let (http, other) = (http.clone(), other.clone());
            load.spawn(async move {
                loop {
                    // Calls may fail with the leader, but the load has to last until its successor commits.
                    if commit(&http, &other, client % 4).await.is_err() {
                        tokio::time::sleep(FAILOVER_POLL).await;
                    }
                }
            });
        }
        for _ in 0..20 {
            commit(&http, &other, shard).await?;
        }
        // The node that came back last may have been given this shard meanwhile.
        if cluster.until_leader(shard).await? != leader {
            continue;
        }
        let lost = Instant::now();
        match loss {
            Loss::Killed => cluster.kill(leader)?,
            Loss::Frozen => cluster.pause(leader)?,
        }
        // A request to a silent leader waits for its timeout, so new ones keep being made.
        let (mut attempts, mut tick) = (FuturesUnordered::new(), tokio::time::interval(FAILOVER_POLL));
        loop {
            anyhow::ensure!(lost.elapsed() < CALL_TIMEOUT, "shard {shard} commits nothing any more");
            tokio::select! {
                _ = tick.tick() => attempts.push(commit(&http, &other, shard)),
                Some(Ok(())) = attempts.next() => break,
            }
        }
        seconds.push(lost.elapsed().as_secs_f64());
        drop((attempts, load));
        match loss {
            Loss::Killed => cluster.restart(leader).await?,
            Loss::Frozen => cluster.resume(leader)?,
        }
        cluster.until_healthy().await?;
    }
    Ok(seconds)
}

/// Throughput of a node with full telemetry, relative to one without. The node traces this share of sessions,
/// writes JSON logs to a file and a collector, applies rate limits, and serves metrics scrapes and a
/// dashboard.
pub(crate) async fn telemetry(directory: &Path, share: f64) -> anyhow::Result<f64> {
    // The collector accepts spans and log lines and discards them.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let received = [Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0))];
    let count_bytes = |total: &Arc<AtomicU64>| {
        let total = Arc::clone(total);
        axum::routing::post(move |body: axum::body::Body| async move {
            // Collecting the body would take processor time from the node, and count as a cost of its telemetry.
            let mut parts = body.into_data_stream();
            while let Some(Ok(part)) = parts.next().await {
                total.fetch_add(part.len() as u64, Ordering::Relaxed);
            }
        })
    };
    let routes = axum::Router::new()
        .route("/v1/traces", count_bytes(&received[0]))
        .route("/logs", count_bytes(&received[1]));
    let collector = tokio::spawn(async move { axum::serve(listener, routes).await });
    let logs = tempfile::tempdir_in(directory)?;
    let config = format!(
        "[log]\nformat = \"json\"\nurl = \"http://{address}/logs\"\ndirectory = {:?}\n{}\
         [traces]\notlp = \"http://{address}\"\nshare = {share:?}\n\
         [limits]\nper_tenant_per_minute = 100000000\nper_address_per_minute = 100000000\n",
        logs.path(),
        CONFIG.strip_prefix("[log]\nlevel = \"warn\"\n").context("CONFIG must start with [log]")?,
    );
    let without = Arc::new(BenchCluster::start(directory, 1).await?);
    let loaded = Arc::new(BenchCluster::start_with(Box::new(Loopback), directory, 1, &config).await?);
    let turn = async |node: &Arc<BenchCluster>| node.turn(256, 4_000, Call::Complete("tasks")).await;
    // Not counted: connections and caches are cold.
    tokio::try_join!(turn(&without), turn(&loaded))?;
    // Short turns cancel out the drift of the machine's speed. Each node runs for the interval of one poll.
    let (url, mut is_polled) = (loaded.cluster.url(0), false);
    let (mut seconds_without, mut seconds_with) = (0.0, 0.0);
    while seconds_with < POLL_SECONDS {
        let first = rand::random::<bool>();
        for has_telemetry in [first, !first] {
            if !has_telemetry {
                seconds_without += turn(&without).await?;
            } else if std::mem::replace(&mut is_polled, true) {
                seconds_with += turn(&loaded).await?;
            } else {
                seconds_with += tokio::try_join!(turn(&loaded), poll(&url))?.0;
            }
        }
    }
    collector.abort();
    for (total, what) in received.iter().zip(["spans", "log lines"]) {
        anyhow::ensure!(total.load(Ordering::Relaxed) > 0, "the collector received no {what}");
    }
    Ok(seconds_without / seconds_with)
}

/// Reads what Prometheus and a dashboard poll.
async fn poll(url: &str) -> anyhow::Result<()> {
    for path in ["/metrics", "/v1/sla", "/v1/cluster"] {
        reqwest::get(format!("{url}{path}")).await?.error_for_status()?.bytes().await?;
    }
    Ok(())
}

/// The longest commit in a shard during each planned leadership transfer, in milliseconds.
pub(crate) async fn transfers(directory: &Path, count: usize) -> anyhow::Result<Vec<f64>> {
    let temp = tempfile::tempdir_in(directory)?;
    let cluster = Cluster::start(temp.path(), 3, CONFIG).await?;
    let http = reqwest::Client::builder().timeout(CALL_TIMEOUT).build()?;
    let apply = http.post(format!("{}/v1/workflows", cluster.url(0))).body(ONE_COMMIT);
    apply.header("content-type", "application/yaml").send().await?.error_for_status()?;
    let mut millis = Vec::new();
    for number in 0..count {
        let shard = u16::try_from(number % 4)?;
        commit(&http, &cluster.url(0), shard).await?;
        // The longest commit while leadership moves.
        let (moved, mut moving) = oneshot::channel();
        let longest = async {
            let mut longest = Duration::ZERO;
            loop {
                let started = Instant::now();
                commit(&http, &cluster.url(0), shard).await?;
                longest = longest.max(started.elapsed());
                if moving.try_recv().is_ok() {
                    return anyhow::Ok(longest);
                }
            }
        };
        let transfer = async {
            cluster.transfer(shard).await?;
            // The other future may have failed already.
            let _ = moved.send(());
            anyhow::Ok(())
        };
        let (longest, ()) = tokio::try_join!(longest, transfer)?;
        millis.push(longest.as_secs_f64() * 1000.0);
    }
    Ok(millis)
}

/// Starts a session in a given shard, which takes one commit.
async fn commit(http: &reqwest::Client, url: &str, shard: u16) -> anyhow::Result<()> {
    let unique: u128 = rand::random();
    let id = ids::SessionId::new(ids::RegionId(0), ids::ShardId(shard), unique);
    let body = json!({"workflow": "one", "id": id.to_string()});
    let response = http.post(format!("{url}/v1/sessions")).json(&body).send_admitted().await?;
    let status = response.status();
    let problem: Value = response.json().await.unwrap_or_default();
    if !status.is_success() {
        bail!("cannot start a session: {status}: {problem}");
    }
    Ok(())
}
