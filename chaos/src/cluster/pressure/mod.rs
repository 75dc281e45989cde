//! `pressure`: nodes with default settings and 1 GiB of memory meet overload, a lack of files and a full disk, in an
//! order that the seed chooses. `faults.rs` has them.
//!
//! Beside the checks of every run:
//!
//! - The kernel kills no process for its memory, and no node exits.
//! - A start is refused only with 429 and `Retry-After`, or with 507. Each accepted one runs to its end (`flood.rs`).
//! - A node that cannot write is not ready (`readiness.rs`).
//! - After each fault, every node is ready and accepts starts without help. Only a lack of files may make it restart in
//!   place, because `RocksDB` keeps the error of a flush.

mod faults;
mod flood;
mod readiness;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use testkit::{Cgroup, Cluster, HeavyLoads, SmallDisk, WithLogs as _};

use self::faults::{Fault, Site};
use super::{
    judge,
    load::{Load, Target},
    watch::{self, PollCounters},
};
use crate::{
    Verdict,
    scenario::Scenario,
    scratch::{self, keep_if_failed},
};

const CAP_MIB: u32 = 1_024;
/// Room for the large work. The fault that fills the disk makes it small first.
const DISK_MIB: u32 = 4_096;
/// Number of clients of each kind that run beside the faults.
const CLIENTS: u64 = 2;
/// A client that retries must succeed within this time. It outlasts every fault.
const DEADLINE: Duration = Duration::from_secs(120);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The parameters of a run.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct Options {
    /// Seed for the order of the faults, their sizes, and the clients' operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Size of the cluster, up to 3, so that every node stores every session.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=3))]
    pub nodes: u8,
}

/// Runs the scenario on loopback.
///
/// # Errors
///
/// The cluster does not start, so there is no verdict.
pub async fn run(Options { seed, nodes }: Options) -> anyhow::Result<Verdict> {
    let (temp, heavy) = (scratch::directory("pressure")?, HeavyLoads::start().await?);
    let groups: Arc<[Cgroup]> = (0..nodes).map(|_| Cgroup::with_memory(CAP_MIB)).collect::<Result<_, _>>()?;
    let mount = |node| SmallDisk::mount_image(&temp.path().join(format!("node-{node}/data")), DISK_MIB);
    let disks: Vec<SmallDisk> = (0..nodes).map(mount).collect::<Result<_, _>>()?;
    let (hosts, config) = (Box::new(Arc::clone(&groups)), heavy.config());
    let mut cluster = Cluster::start_on(hosts, temp.path(), nodes.into(), &config).boxed_local().await?;
    // Without workers, whose tasks would use up their attempts while a node cannot write.
    let target = Target { grpc: Vec::new(), deadline: DEADLINE, ..Target::of(&cluster) };
    let load = Arc::new(Load::start(target, seed).boxed_local().await?);
    let scenario = Scenario {
        register_clients: CLIENTS,
        session_clients: CLIENTS,
        ..Scenario::of("pressure", Vec::new())
    };
    let mut clients = Arc::clone(&load).run(&scenario);
    let polled = Arc::clone(&load);
    clients.push(tokio::spawn(async move {
        watch::watch_every(WATCH_INTERVAL, &polled, &[None], &PollCounters::default()).await;
    }));
    let urls = cluster.urls();
    clients.extend(urls.iter().map(|url| tokio::spawn(readiness::watch(Arc::clone(&load), url.clone()))));

    let mut verdict = Verdict { lines: vec![format!("seed {seed}, {nodes} nodes")], ..Verdict::default() };
    let site = Site::new(&cluster, &disks, &heavy, seed)?;
    let injected = inject(&site, &groups, &load, &mut verdict.lines).boxed_local().await;
    let exited: Vec<usize> = cluster.members().into_iter().filter(|node| cluster.has_exited(*node)).collect();
    load.stop();
    for client in clients {
        // One that waits for a broken node would hold up the verdict until its deadline.
        if injected.is_ok() { client.await? } else { client.abort() }
    }
    load.history.write(&temp.path().join("history.jsonl"))?;
    let judged = judge::judge_clients(&urls, &load, injected, &mut verdict).boxed_local().await;
    if judged.is_ok() {
        judge::judge_replicas(&urls[0], None, &load, &mut verdict).boxed_local().await;
    }
    for (node, group) in groups.iter().enumerate() {
        if group.kills()? > 0 {
            verdict.violations.push(format!("the kernel has killed a process of node-{node} for its memory"));
        }
    }
    verdict.violations.extend(exited.iter().map(|node| format!("node-{node} has exited")));
    verdict.record_error(judged.with_logs(|| cluster.log_tails()));
    if !verdict.passed() {
        verdict.lines.push(format!("repeat with: chaos pressure --seed {seed} --nodes {nodes}"));
    }
    // The directory can be removed only after the disks, and those after their nodes.
    drop(cluster);
    drop(disks);
    Ok(keep_if_failed(verdict, temp))
}

/// Injects each fault once, and adds a line about it.
async fn inject(
    site: &Site<'_>,
    groups: &[Cgroup],
    load: &Load,
    lines: &mut Vec<String>,
) -> anyhow::Result<()> {
    site.apply_workflows().await?;
    let (mut faults, mut random) = (Fault::ALL, StdRng::seed_from_u64(load.seed));
    faults.shuffle(&mut random);
    for fault in faults {
        let (from, starts) = (load.history.now().as_secs_f64(), site.starts().await?);
        let (effect, peak_mib) =
            Cgroup::peak_mib(groups, site.inject(fault, &mut random).boxed_local()).await;
        let effect = effect.with_context(|| format!("{fault:?}, with a peak of {peak_mib} MiB"))?;
        let to = load.history.now().as_secs_f64();
        lines.push(format!("{from:>5.1} s to {to:>5.1} s: {fault:?}: {effect}; peak {peak_mib} MiB"));
        ensure!(peak_mib > 0, "the nodes are not in their cgroups");
        if site.starts().await? != starts {
            ensure!(matches!(fault, Fault::NoFiles), "a node has restarted itself to recover from {fault:?}");
            lines.push("the node has restarted in place".to_owned());
        }
    }
    Ok(())
}
