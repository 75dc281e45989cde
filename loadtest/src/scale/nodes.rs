//! How capacity grows with nodes. Rates cannot grow on shared cores, so this measures the work of the busiest node at a
//! fixed rate, and the rate of nodes that are each limited to the same share of a core.

use std::{
    path::{Path, PathBuf},
    slice,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};
use testkit::wait_until;
use tokio::time::Instant;

use super::cgroup::{Cgroups, Machines, PERCENT_MIN};
use crate::{
    drive::{self, LoadStats},
    line,
    peers::{
        load::{Load, System as _},
        orchestra::{KeyedStarter, Orchestra, Setup, WEEK},
        turn::{growth, real},
        usage::{Counters, Server},
        vendor::Vendor,
        work::{self, STEPS, TURNS, Workload},
    },
};

/// The default of a new cluster.
const SHARDS: u16 = 24;
/// The size that the others are compared with.
const BASE: usize = 3;
const WARM_UP_SECONDS: u64 = 2;
const IDLE_SECONDS: u64 = 5;
/// Within this time, a node with the default `flush_seconds` has written its state to tables.
const FLUSH_SECONDS: u64 = 33;
/// Enough to use up a limited node's quota, although each of its commits waits for the next period.
const CLIENTS_PER_NODE: usize = 32;
/// A limited node answers late, and default heartbeats would take much of its quota.
const SLOW_HEARTBEATS: &str = "heartbeat_ms = 500\n";
/// Full load before the measurement of a limited cluster, and before a move, which needs something to copy.
const FILL: Duration = Duration::from_secs(5);

/// The busiest of N nodes may use these multiples of 3/N of what the busiest of three uses.
const CPU_MAX: f64 = 1.4;
const BYTES_MAX: f64 = 1.2;
/// The bytes between all nodes, against those between three.
const NETWORK_MAX: f64 = 1.6;
/// Twelve limited nodes have to sustain 2.5 times the rate of three.
const RATE_PER_NODE_MIN: f64 = 2.5 / 12.0;
const P99_MAX: f64 = 2.0;

#[derive(Debug, Args)]
pub(super) struct GrowthArgs {
    /// Instead, compare clusters of these sizes with 24 shards, such as 3,6,9,12. The first must be 3.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u16).range(3..=24))]
    pub(super) nodes: Vec<u16>,
    /// The `orchestra` to measure, such as the previous release. By default the one beside this program.
    #[arg(long, requires = "nodes")]
    program: Option<PathBuf>,
    /// What to measure, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "work,rate,move", requires = "nodes")]
    parts: Vec<Part>,
    /// Steps per second of the parts `work` and `move`. The largest cluster must sustain them on this machine.
    #[arg(long, default_value_t = 700, value_parser = value_parser!(u32).range(40..), requires = "nodes")]
    steps: u32,
    /// Percentage of a core that each node gets in the part `rate`.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(PERCENT_MIN..=100), requires = "nodes")]
    core_percent: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Processor time and bytes of the busiest node, at a fixed rate.
    Work,
    /// The rate of the first and the last size, with each node limited by a cgroup. Needs root.
    Rate,
    /// The p99 of sessions while a fourth node gets its replicas.
    Move,
}

/// Prints a table for each part. Returns whether all targets are met.
pub(super) async fn run(args: &GrowthArgs, directory: &Path, seconds: u64) -> anyhow::Result<bool> {
    let sizes: Vec<usize> = args.nodes.iter().copied().map(usize::from).collect();
    ensure!(
        sizes.len() > 1 && sizes[0] == BASE && sizes.is_sorted_by(|a, b| a < b),
        "--nodes: expected 3 and then larger sizes, such as 3,6,9,12; found {sizes:?}"
    );
    if args.parts.contains(&Part::Rate) {
        // Now, and not after minutes of other measurements.
        Cgroups::create(1)?;
    }
    let program = args.program.clone().map_or_else(testkit::binary, Ok)?;
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    line(format!("{}; {cores} cores, shared by all; {SHARDS} shards; {seconds} s each.", program.display()));
    let mut bench = Bench { args, directory, seconds, vendor: Vendor::start(Workload::Agent)?, is_met: true };
    for part in &args.parts {
        match part {
            Part::Work => Box::pin(bench.compare_work(&sizes)).await?,
            Part::Rate => Box::pin(bench.compare_rates(sizes[sizes.len() - 1])).await?,
            Part::Move => Box::pin(bench.compare_latencies()).await?,
        }
    }
    Ok(bench.is_met)
}

/// Totals of a node, or their growth.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Usage {
    seconds: f64,
    written: f64,
    /// The files of the state. Those of the log have a size that does not grow with the steps.
    stored: f64,
    /// All bytes on loopback, whoever has sent them.
    loopback: f64,
}

impl Usage {
    fn read(servers: &[Server]) -> anyhow::Result<Vec<Self>> {
        let read = |server| {
            let counters = Counters::read(slice::from_ref(server))?;
            let [written, stored, loopback] =
                [counters.process_bytes, file_bytes(&server.data.join("state")), counters.loopback_bytes]
                    .map(|n| growth(0, n));
            Ok(Self { seconds: counters.server_seconds, written, stored, loopback })
        };
        servers.iter().map(read).collect()
    }

    fn combine(self, other: Self, with: impl Fn(f64, f64) -> f64) -> Self {
        Self {
            seconds: with(self.seconds, other.seconds),
            written: with(self.written, other.written),
            stored: with(self.stored, other.stored),
            loopback: with(self.loopback, other.loopback),
        }
    }
}

/// The lengths of the files below a directory. Their blocks would include space that is only reserved.
fn file_bytes(path: &Path) -> u64 {
    let len = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => file_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(path).into_iter().flatten().flatten().map(len).sum()
}

/// What each node has used in each second of some time, and the steps of each second.
struct Window {
    nodes: Vec<Usage>,
    steps: f64,
}

impl Window {
    /// The largest usage of any node in a second.
    fn busiest(&self) -> Usage {
        self.nodes.iter().fold(Usage::default(), |most, node| most.combine(*node, f64::max))
    }

    /// The largest usage of any node for a step, beyond what that node uses while it is idle.
    fn busiest_per_step(&self, idle: &Self) -> Usage {
        let per_step =
            |(busy, idle): (&Usage, &Usage)| busy.combine(*idle, |busy, idle| (busy - idle) / self.steps);
        Self { nodes: self.nodes.iter().zip(&idle.nodes).map(per_step).collect(), steps: 1.0 }.busiest()
    }
}

struct Bench<'a> {
    args: &'a GrowthArgs,
    directory: &'a Path,
    seconds: u64,
    vendor: Vendor,
    is_met: bool,
}

impl Bench<'_> {
    async fn start(&self, nodes: usize, groups: Option<Arc<Cgroups>>) -> anyhow::Result<Orchestra> {
        let settings = if groups.is_some() { SLOW_HEARTBEATS } else { "" };
        let hosts = Box::new(Machines { program: self.args.program.clone(), groups });
        let setup = Setup { nodes, shards: SHARDS, retention: WEEK };
        let started = Box::pin(Orchestra::start_on(hosts, self.directory, setup, settings, &self.vendor));
        started.await.with_context(|| format!("start {nodes} nodes"))
    }

    /// A ratio with its target, as the text of a cell.
    fn judge(&mut self, ratio: f64, target: f64, is_met: bool) -> String {
        self.is_met &= is_met;
        format!("{ratio:.2} ({target:.2}{})", if is_met { "" } else { ", **missed**" })
    }

    async fn observe<T>(
        &self,
        servers: &[Server],
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<Window> {
        let (before, steps, began) = (Usage::read(servers)?, self.vendor.steps(), Instant::now());
        work.await?;
        let (steps, seconds) = (real(self.vendor.steps() - steps), began.elapsed().as_secs_f64());
        let rate = |(after, before): (Usage, Usage)| {
            after.combine(before, |after, before| (after - before) / seconds)
        };
        Ok(Window {
            nodes: Usage::read(servers)?.into_iter().zip(before).map(rate).collect(),
            steps: steps / seconds,
        })
    }

    /// Starts sessions at the fixed rate, at one node after another, for as long as `work` runs.
    async fn at_fixed_rate(
        &self,
        starters: &Arc<[KeyedStarter]>,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<LoadStats> {
        let (starters, first) = (Arc::clone(starters), self.vendor.steps());
        let session = move |number: usize| {
            let starters = Arc::clone(&starters);
            // Odd numbers have no attachment. A few MiB on whichever node gets them would decide the result.
            let document = 2 * (first + number) + 1;
            async move {
                let ended =
                    Box::pin(starters[number % starters.len()].run_session(work::input(document))).await?;
                ensure!(ended.output == work::text(document, TURNS), "{} has a wrong output", ended.id);
                Ok(())
            }
        };
        Ok(drive::open(f64::from(self.args.steps) / real(STEPS), session, work).await?.0)
    }

    /// Returns a cluster's usage at the fixed rate, and without load.
    async fn measure_work(&self, nodes: usize, seconds: u64) -> anyhow::Result<(Window, Window)> {
        let system = self.start(nodes, None).await?;
        let (servers, starters, first) = (system.servers()?, &system.starters, self.vendor.steps());
        let empty = Usage::read(&servers)?;
        self.at_fixed_rate(starters, drive::idle(WARM_UP_SECONDS)).await?;
        let mut idle = self.observe(&servers, drive::idle(IDLE_SECONDS.min(seconds))).await?;
        let mut busy = self.observe(&servers, self.at_fixed_rate(starters, drive::idle(seconds))).await?;
        // Tables grow only at a flush, which a window may or may not contain. So all steps count, once they are there.
        drive::idle(if nodes >= BASE { FLUSH_SECONDS } else { 0 }).await?;
        let seconds = real(self.vendor.steps() - first) / busy.steps;
        for (node, (flushed, empty)) in Usage::read(&servers)?.into_iter().zip(empty).enumerate() {
            (busy.nodes[node].stored, idle.nodes[node].stored) =
                ((flushed.stored - empty.stored) / seconds, 0.0);
        }
        Ok((busy, idle))
    }

    async fn compare_work(&mut self, sizes: &[usize]) -> anyhow::Result<()> {
        // What a single node exchanges with clients, workers and the vendor is not traffic between nodes.
        let (busy, idle) = self.measure_work(1, WARM_UP_SECONDS).await?;
        let client_bytes = busy.busiest_per_step(&idle).loopback;
        line(format!(
            "\nThe busiest node at {} steps/s, per step and without what it uses when idle. Ratios are to three nodes, \
             with their maximum in parentheses.\n\n\
             | nodes | steps/s | idle CPU | CPU | ratio | written | ratio | stored | ratio | between all nodes \
             | ratio |\n\
             |---|---|---|---|---|---|---|---|---|---|---|",
            self.args.steps
        ));
        let mut base = None;
        for &nodes in sizes {
            let (busy, idle) = self.measure_work(nodes, self.seconds).await?;
            let mut step = busy.busiest_per_step(&idle);
            step.loopback -= client_bytes;
            let (ratio, share) =
                (step.combine(*base.get_or_insert(step), |a, b| a / b), real(BASE) / real(nodes));
            let [cpu, written, stored, network] = [
                (ratio.seconds, CPU_MAX * share),
                (ratio.written, BYTES_MAX * share),
                (ratio.stored, BYTES_MAX * share),
                (ratio.loopback, NETWORK_MAX),
            ]
            .map(|(ratio, max)| {
                if nodes == BASE { String::new() } else { self.judge(ratio, max, ratio <= max) }
            });
            line(format!(
                "| {nodes} | {:.0} | {:.1} % | {:.0} µs | {cpu} | {:.0} B | {written} | {:.0} B | {stored} | {:.0} B \
                 | {network} |",
                busy.steps,
                100.0 * idle.busiest().seconds,
                1e6 * step.seconds,
                step.written,
                step.stored,
                step.loopback
            ));
        }
        Ok(())
    }

    async fn measure_rate(&self, nodes: usize) -> anyhow::Result<Window> {
        let groups = Arc::new(Cgroups::create(nodes)?);
        let measured = async {
            let system = Arc::new(self.start(nodes, Some(Arc::clone(&groups))).await?);
            groups.limit(self.args.core_percent)?;
            let mut load = Load::start(&system, (CLIENTS_PER_NODE * nodes).try_into()?);
            load.run_for(FILL).await?;
            self.observe(&system.servers()?, load.run_for(Duration::from_secs(self.seconds))).await
        };
        let measured = Box::pin(measured).await;
        let are_gone = async || groups.are_empty().then_some(());
        let gone = wait_until("the limited nodes to exit", Duration::from_secs(30), are_gone).await;
        measured.and_then(|window| gone.map(|()| window))
    }

    async fn compare_rates(&mut self, largest: usize) -> anyhow::Result<()> {
        line(format!(
            "\nEach node is limited to {} % of a core, and has {CLIENTS_PER_NODE} clients. The ratio is to three nodes, \
             with its minimum in parentheses.\n\n\
             | nodes | steps/s | ratio | CPU of a node: least, most |\n|---|---|---|---|",
            self.args.core_percent
        ));
        let mut base = None;
        for nodes in [BASE, largest] {
            let window = self.measure_rate(nodes).await?;
            let (ratio, min) =
                (window.steps / *base.get_or_insert(window.steps), RATE_PER_NODE_MIN * real(nodes));
            let ratio = if nodes == BASE { String::new() } else { self.judge(ratio, min, ratio >= min) };
            let least = window.nodes.iter().map(|node| node.seconds).fold(f64::INFINITY, f64::min);
            let [least, most] = [least, window.busiest().seconds].map(|share| 100.0 * share);
            line(format!("| {nodes} | {:.0} | {ratio} | {least:.1} %, {most:.1} % |", window.steps));
        }
        Ok(())
    }

    async fn compare_latencies(&mut self) -> anyhow::Result<()> {
        let mut system = Arc::new(self.start(BASE, None).await?);
        let mut load = Load::start(&system, (CLIENTS_PER_NODE * BASE).try_into()?);
        load.run_for(FILL).await?;
        let sessions = load.finish().await?.len();
        let Orchestra { starters, nodes, .. } =
            Arc::get_mut(&mut system).context("the load is still running")?;
        // The flushes that follow the full load would flatter the move.
        self.at_fixed_rate(starters, drive::idle(WARM_UP_SECONDS)).await?;
        let before = self.at_fixed_rate(starters, drive::idle(self.seconds)).await?;
        let began = Instant::now();
        let join = Box::pin(async {
            nodes.cluster.add().await?;
            nodes.cluster.until_healthy().await
        });
        let during = self.at_fixed_rate(starters, join).await?;
        let ratio = during.percentile_ms(99.0) / before.percentile_ms(99.0);
        let ratio = self.judge(ratio, P99_MAX, ratio <= P99_MAX);
        line(format!(
            "\nA fourth node gets its share of {sessions} sessions in {:.1} s, beside {} steps/s.\n\n\
             | | sessions | p50 | p99 | ratio (maximum) |\n|---|---|---|---|---|",
            began.elapsed().as_secs_f64(),
            self.args.steps
        ));
        for (when, stats, ratio) in [("before", &before, ""), ("during the move", &during, ratio.as_str())] {
            let [p50, p99] = [50.0, 99.0].map(|percentile| stats.percentile_ms(percentile));
            line(format!("| {when} | {} | {p50:.0} ms | {p99:.0} ms | {ratio} |", stats.latencies.len()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_node_is_found_for_each_figure_after_its_own_idle_usage_is_subtracted() {
        let node = |seconds, stored| Usage { seconds, stored, ..Usage::default() };
        let idle = Window { nodes: vec![node(6.0, 0.0), node(1.0, 0.0)], steps: 0.0 };
        let busy = Window { nodes: vec![node(8.0, 40.0), node(5.0, 20.0)], steps: 2.0 };
        assert_eq!(busy.busiest_per_step(&idle), node(2.0, 20.0));
    }
}
