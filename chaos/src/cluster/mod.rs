//! Faults on a cluster of real nodes under load, and checks of what its clients observe.
//!
//! Clients append to registers and read them, and start sessions whose steps use a vendor. Every operation is one
//! request, recorded with its call time, return time and result. Meanwhile, faults are injected one after
//! another. In the end all faults are removed, and the final state is compared with the responses to clients.

mod agents;
mod disk;
mod faults;
pub mod figures;
mod judge;
mod load;
mod locks;
mod memory;
mod network;
pub mod pressure;
mod redis;
mod regions;
mod registers;
mod releases;
mod retention;
pub mod scale;
mod starts;
mod watch;
mod workers;
mod workflows;

use std::{
    collections::BTreeSet,
    io::Write as _,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use clap::ValueEnum as _;
use ids::{RegionId, ShardId};
use machine::Durability;
use providers::simulated;
use sha2::Digest as _;
use testkit::{Cluster, WithLogs as _, free_address};

pub use faults::Fault;
pub(crate) use redis::Redis;
pub use redis::RedisKind;

use crate::{
    Verdict,
    crash::node_config,
    report::{self, Report},
    scenario::Scenario,
    scratch::{self, keep_if_failed},
    testbed::{Mutant, Needs, Shared, Testbed},
};
use agents::{Agents, chunks, teller};
use load::{Load, Target};
use retention::Retention;
use watch::PollCounters;

/// Allowed cluster sizes.
pub const NODES: std::ops::RangeInclusive<usize> = 3..=9;
/// Pause between two sessions with a large value.
const AGENTS_PACE: Duration = Duration::from_secs(1);
/// Number of clients of each shard whose sessions have a short retention.
const RETENTION_LANES: usize = 2;

/// Options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The scenario.
    pub scenario: Scenario,
    /// Seed for the faults and their timing.
    pub seed: u64,
    /// Initial size of the cluster.
    pub nodes: usize,
    /// Minimum number of faults, one after another.
    pub faults: usize,
    /// Minimum seconds of fault injection.
    pub seconds: u64,
    /// The build under test, if it has a deliberate bug.
    pub mutant: Option<Mutant>,
}

impl Options {
    /// The command that repeats the run.
    #[must_use]
    pub fn repro_command(&self) -> String {
        let Self { scenario, seed, nodes, faults, seconds, mutant } = self;
        if let Some(Mutant { program, name }) = mutant {
            return format!(
                "chaos mutants --program {} --only {name} --seed {seed} --tries 1",
                program.display()
            );
        }
        let own_faults = scenario.faults.len() - usize::from(scenario.other_release.is_some());
        if Scenario::load(&scenario.name).is_ok_and(|built_in| built_in.faults.len() == own_faults) {
            let other =
                scenario.other_release.iter().map(|path| format!(" --other-release {}", path.display()));
            let other: String = other.collect();
            return format!(
                "chaos run {} --seed {seed} --nodes {nodes} --seconds {seconds}{other}",
                scenario.name
            );
        }
        let name = |fault: &Fault| {
            fault.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
        };
        let kinds: Vec<String> = scenario.faults.iter().map(name).collect();
        let regions = match scenario.regions {
            0 => String::new(),
            regions => format!(" --regions {regions}"),
        };
        let kinds = kinds.join(",");
        format!("chaos cluster --seed {seed} --nodes {nodes}{regions} --faults {faults} --kinds {kinds}")
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Run {
    /// The human-readable result.
    pub verdict: Verdict,
    /// The machine-readable result.
    pub report: Report,
}

/// Runs a scenario.
///
/// # Errors
///
/// The run cannot start, so there is no verdict.
pub async fn run(options: &Options) -> anyhow::Result<Run> {
    if options.scenario.regions > 0 { regions::run(options).await } else { run_in_one(options).await }
}

/// Runs a scenario with a single cluster.
async fn run_in_one(options: &Options) -> anyhow::Result<Run> {
    anyhow::ensure!(
        NODES.contains(&options.nodes),
        "{} nodes: a run needs {} to {}; smaller clusters do not survive a fault",
        options.nodes,
        NODES.start(),
        NODES.end()
    );
    let temp = scratch::directory("cluster")?;
    let behaviour = simulated::Options {
        seed: options.seed,
        latency_min_ms: 2,
        latency_max_ms: 60,
        ..Default::default()
    };
    let wants = |is_kind: fn(Fault) -> bool| options.scenario.faults.iter().any(|fault| is_kind(*fault));
    let needs = Needs {
        network: wants(Fault::is_of_network),
        disks: wants(Fault::is_of_disk),
        clocks: wants(|kind| kind == Fault::ClockJump),
        releases: wants(|kind| kind == Fault::OtherRelease),
        certificates: wants(|kind| kind == Fault::CertificateExpired),
    };
    let mut testbed = Testbed::prepare(needs, options.seed, options.mutant.clone(), temp.path())?;
    let (kinds, mut not_run) = supported(&options.scenario.faults, &testbed)?;
    let mut options = options.clone();
    options.scenario.faults = kinds;
    let options = &options;
    let mut address = free_address()?;
    if let Some(network) = &testbed.network {
        address.set_ip(network.local_address().into());
    }
    let vendor = simulated::serve(address, behaviour, Vec::new()).await?;
    let mut config = node_config(&[vendor.base_url()], 5_000);
    // Faults hit any minority of the nodes. The previous release lacks the setting, and has every shard on every node.
    if testbed.previous.is_none() {
        config = config.replacen("[node]\n", &format!("[node]\nreplicas = {}\n", options.nodes), 1);
    }
    if wants(|kind| kind == Fault::VendorOutage) {
        config.push_str("circuit_rest_seconds = 1\n");
    }
    if wants(Fault::is_of_redis) {
        let at = SocketAddr::new(address.ip(), free_address()?.port());
        let redis = Redis::start(options.scenario.redis, at).await?;
        config.push_str(&format!("[redis]\nurl = \"{}\"\n", redis.url()));
        config.push_str(memory::CONFIG);
        not_run.extend(redis.not_run());
        testbed.redis = Some(redis);
    }
    let teller = teller::start(SocketAddr::new(address.ip(), free_address()?.port())).await?;
    let config = testbed.configure(&teller::add_to(&config, &teller));
    let with_redis = testbed.redis.is_some();
    let testbed = Shared::new(testbed);
    let hosts = Box::new(testbed.clone());
    let mut cluster = Cluster::start_on(hosts, temp.path(), options.nodes, &config).await?;
    let target = Target { with_redis, ..Target::of(&cluster) };
    let load = Arc::new(Load::start(target, options.seed).await?);
    let _workers = Arc::clone(&load).start_workers(&options.scenario);
    let agents = start_agents(&load).await?;
    let retention = Box::pin(start_retention(&load)).await?;
    let clients = Arc::clone(&load).run(&options.scenario);
    let poll_counters = Arc::new(PollCounters::default());
    let (polled, counters) = (Arc::clone(&load), Arc::clone(&poll_counters));
    let polling = tokio::spawn(async move { watch::watch(&polled, &[None], &counters).await });
    let injected = faults::inject(&mut cluster, &load, options, &testbed, &vendor).await;
    load.stop();
    agents.stop();
    for client in clients {
        client.await?;
    }
    polling.await?;
    load.history.write(&temp.path().join("history.jsonl"))?;
    // Before the replicas are compared, so that the comparison covers every removal.
    let removed = Box::pin(judge_retention(retention, &cluster, injected.is_ok())).await;
    let mut verdict = judge::judge(&cluster, &load, &vendor, options, injected).await;
    let removed = removed.map(|line| verdict.lines.extend(line));
    verdict.record_error(removed.with_logs(|| cluster.log_tails()));
    if verdict.passed() {
        let judged = Box::pin(judge_agents(agents, &mut cluster, &mut verdict.lines)).await;
        verdict.record_error(judged.with_logs(|| cluster.log_tails()));
    }
    if !not_run.is_empty() {
        verdict.lines.push(format!("NOT RUN (not supported on this machine): {}", not_run.join(", ")));
    }
    let mut report = judge::report(&cluster, &load, options, &poll_counters, &mut verdict);
    report.program = program_digest(options)?;
    report.not_run = not_run;
    if !verdict.passed() {
        // The disks live in this process's memory: copy their contents before they are unmounted.
        drop(cluster);
        testbed.lock().keep_disks(temp.path())?;
    }
    let verdict = keep_if_failed(verdict, temp);
    report.kept.clone_from(&verdict.kept);
    Ok(Run { verdict, report })
}

/// A client of the nodes that are in rotation.
fn retrying_client(load: &Arc<Load>) -> anyhow::Result<agents::Client> {
    let rotation = Arc::clone(load);
    agents::Client::new(move || rotation.urls(), load.token.as_deref(), load.ca.as_deref())
}

async fn start_agents(load: &Arc<Load>) -> anyhow::Result<Agents> {
    Box::pin(Agents::start(retrying_client(load)?, load.seed, AGENTS_PACE, "local")).await
}

async fn start_retention(load: &Arc<Load>) -> anyhow::Result<Retention> {
    let shards = (0..faults::SHARDS).flat_map(|shard| [(RegionId(0), ShardId(shard)); RETENTION_LANES]);
    Retention::start(retrying_client(load)?, load.seed, Durability::Local, shards.collect()).await
}

/// Checks the sessions with a short retention, and returns a line for the verdict. In a cluster that has not recovered
/// from its faults, each would wait for its timeout.
async fn judge_retention(
    retention: Retention,
    cluster: &Cluster,
    has_recovered: bool,
) -> anyhow::Result<Option<String>> {
    if !has_recovered {
        return Ok(None);
    }
    let mut nodes = Vec::new();
    for url in cluster.urls() {
        nodes.push((RegionId(0), retention::node_client(url, cluster.token(), cluster.ca())?));
    }
    Ok(Some(retention.judge(&nodes).await?.to_string()))
}

/// Checks the sessions with large values, streams and children. Then kills the nodes, and checks their chunks.
async fn judge_agents(agents: Agents, cluster: &mut Cluster, lines: &mut Vec<String>) -> anyhow::Result<()> {
    lines.push(agents.judge(&BTreeSet::new()).await?.to_string());
    lines.push(chunks::check_nodes(&chunks::kill_nodes(cluster)?)?);
    Ok(())
}

/// The faults that this machine supports, and the names of the others.
fn supported(faults: &[Fault], testbed: &Testbed) -> anyhow::Result<(Vec<Fault>, Vec<String>)> {
    let is_supported = |kind: &Fault| match kind {
        Fault::ClockJump => testbed.has_clocks(),
        Fault::OtherRelease => testbed.previous.is_some(),
        kind if kind.is_of_network() => testbed.network.is_some(),
        kind if kind.is_of_disk() => testbed.disks.is_some(),
        _ => true,
    };
    let (kinds, not_run): (Vec<Fault>, Vec<Fault>) = faults.iter().copied().partition(is_supported);
    anyhow::ensure!(
        not_run.is_empty() || std::env::var_os("CI").is_none(),
        "CI must support {not_run:?}: this requires root, /dev/net/tun, /dev/fuse, libfaketime and the \
         previous release"
    );
    if !not_run.is_empty() {
        // Not through a macro such as `eprintln!`: the test runner hides that output of passing tests.
        let _ = writeln!(std::io::stderr(), "NOT RUN (not supported on this machine): {not_run:?}");
    }
    anyhow::ensure!(!kinds.is_empty(), "this machine supports none of the scenario's faults: {not_run:?}");
    Ok((kinds, not_run.iter().map(|fault| format!("{fault:?}")).collect()))
}

/// The SHA-256 of the nodes' program.
pub(crate) fn program_digest(options: &Options) -> anyhow::Result<String> {
    let program = match &options.mutant {
        Some(mutant) => mutant.program.clone(),
        None => testkit::binary()?,
    };
    Ok(hex::encode(sha2::Sha256::digest(std::fs::read(program)?)))
}

/// Options of a check of an existing cluster.
#[derive(Debug, Clone)]
pub struct Check {
    /// The URLs of its nodes, or of the routers of a world.
    pub endpoints: Vec<String>,
    /// A token of a tenant, with `admin = true` to compare replicas as well.
    pub token: Option<String>,
    /// CA certificates to trust in addition to the system's, as PEM.
    pub ca: Option<Vec<u8>>,
    /// Seed for the clients' operations.
    pub seed: u64,
    /// Duration of the load, in seconds.
    pub seconds: u64,
}

/// Puts load on an existing cluster and checks what its clients see. Injects no faults: that is up to the caller.
/// The sessions need no vendor and no worker, and those that would wait forever are canceled at the end.
///
/// # Errors
///
/// The cluster does not respond at the beginning, or a node does not at the end and no violation was found.
pub async fn check(check: &Check) -> anyhow::Result<Run> {
    anyhow::ensure!(!check.endpoints.is_empty(), "at least one endpoint is required");
    let urls: Vec<String> = check.endpoints.iter().map(|url| url.trim_end_matches('/').to_owned()).collect();
    let target = Target {
        urls: urls.clone(),
        grpc: Vec::new(),
        token: check.token.clone(),
        ca: check.ca.clone(),
        with_redis: false,
        is_geo: false,
        deadline: load::DEADLINE,
    };
    let load = Arc::new(Load::start(target, check.seed).await?);
    let regions = load.regions(&urls[0]).await;
    let clients = Arc::clone(&load).run(&Scenario::of("check", Vec::new()));
    let poll_counters = Arc::new(PollCounters::default());
    let (polled, counters, asked) = (Arc::clone(&load), Arc::clone(&poll_counters), regions.clone());
    let polling = tokio::spawn(async move { watch::watch(&polled, &asked, &counters).await });
    tokio::time::sleep(Duration::from_secs(check.seconds)).await;
    load.stop();
    for client in clients {
        client.await?;
    }
    polling.await?;
    let mut verdict = Verdict::default();
    let judged = async {
        judge::judge_clients(&urls, &load, Ok(()), &mut verdict).await?;
        for region in &regions {
            judge::judge_replicas(&urls[0], region.as_deref(), &load, &mut verdict).await;
        }
        load.clean_up().await
    };
    match judged.await {
        // The caller may have stopped that node on purpose.
        Err(error) if verdict.passed() => return Err(error),
        judged => verdict.record_error(judged),
    }
    let leaders_moved = poll_counters.leader_changes.load(Ordering::Relaxed);
    verdict.lines.push(format!("leader changes {leaders_moved}"));
    let operations = load.history.operations();
    let Check { endpoints, seed, seconds, .. } = check;
    let report = Report {
        scenario: "check".to_owned(),
        seed: *seed,
        nodes: endpoints.len(),
        seconds_asked: *seconds,
        again: format!("chaos check --endpoints {} --seed {seed} --seconds {seconds}", endpoints.join(",")),
        passed: verdict.passed(),
        violations: verdict.violations.clone(),
        seconds: load.history.now().as_secs_f64(),
        operations: operations.len() as u64,
        leaders_moved: Some(leaders_moved),
        series: report::series(&operations),
        ..Report::default()
    };
    Ok(Run { verdict, report })
}
