//! Compares Orchestra with other systems on the same work, in one run on one machine.
//!
//! Sessions have three steps, each durable (fsync) before the next begins, done by a worker in this process:
//! tasks over gRPC for Orchestra, a handler over HTTP/2 with three `run`s for Restate. Single commits are
//! compared with etcd's puts. The payload is always about a hundred bytes. The systems run in alternation, so
//! that other activity on the machine affects all of them. A single round is too noisy for a verdict, so the targets
//! apply to the mean of many, and the report gives its standard error.
//!
//! The targets for sessions apply to the Rust SDK, whose starts share a stream. Restate's clients make a request for
//! each session, so the report also compares that with a call for each.

use std::{
    fmt::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use clap::{Args, value_parser};
use procfs::{CpuTime, CurrentSI as _, KernelStats};

use crate::{
    cluster::{BenchCluster, Call, INPUT},
    drive::LoadStats,
    etcd::Etcd,
    line,
    ratio::{Ratio, geometric_mean, mean},
    restate::Restate,
};

/// The longest load with one client, in seconds. It measures latency, which needs no more.
const ONE_CLIENT_SECONDS: u64 = 8;

#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    /// Restate's server, from the npm package `@restatedev/restate-server` (`deploy/dev/peers.sh`).
    #[arg(long)]
    restate: PathBuf,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Concurrent clients, besides the runs with one.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Seconds per load, after a warm-up of one second. Loads with one client take at most 8.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds, in which each system has one turn. Four times as many halve the standard error.
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Markdown file in which to replace the text between the lines `<!-- peers -->` and `<!-- /peers -->`.
    #[arg(long)]
    write: Option<PathBuf>,
}

/// Measurements of a system with many clients and with one, per round.
struct Measured {
    name: &'static str,
    replication: &'static str,
    work: &'static str,
    /// Steps or commits per call.
    steps: f64,
    many: Vec<LoadStats>,
    /// Processor time that went unused during each of `many`.
    unused: Vec<Unused>,
    one: Vec<LoadStats>,
}

impl Measured {
    fn new(name: &'static str, replication: &'static str, work: &'static str, steps: f64) -> Self {
        Self { name, replication, work, steps, many: Vec::new(), unused: Vec::new(), one: Vec::new() }
    }

    /// Measures and prints a round: `load` with one client, then with `clients` for `seconds`.
    async fn round(
        &mut self,
        (clients, seconds): (usize, u64),
        load: impl AsyncFn(usize, u64) -> anyhow::Result<LoadStats>,
    ) -> anyhow::Result<()> {
        let Self { name, work, .. } = *self;
        let load = async |clients, seconds| {
            let stats = load(clients, seconds).await.with_context(|| format!("{name}, {work}"))?;
            // Any system would be infinitely faster than one that stalled.
            anyhow::ensure!(!stats.latencies.is_empty(), "{name}, {work}: no call ended in {seconds} s");
            Ok(stats)
        };
        let one = load(1, seconds.min(ONE_CLIENT_SECONDS)).await?;
        let before = KernelStats::current()?.total;
        let many = load(clients, seconds).await?;
        let unused = Unused::between(&before, &KernelStats::current()?.total);
        line(format!(
            "  {name}, {work}: {:.0} {}, p99 {:.1} ms, {:.0} % of CPU stolen; one client: p50 {:.2} ms",
            self.steps * many.per_second,
            self.unit(),
            many.percentile_ms(99.0),
            unused.stolen,
            one.percentile_ms(50.0)
        ));
        self.one.push(one);
        self.many.push(many);
        self.unused.push(unused);
        Ok(())
    }

    fn unit(&self) -> &'static str {
        if self.steps > 1.0 { "steps/s" } else { "calls/s" }
    }

    fn rates(&self) -> Vec<f64> {
        self.many.iter().map(|stats| self.steps * stats.per_second).collect()
    }

    fn many_ms(&self, percentile: f64) -> Vec<f64> {
        self.many.iter().map(|stats| stats.percentile_ms(percentile)).collect()
    }

    fn one_ms(&self, percentile: f64) -> Vec<f64> {
        self.one.iter().map(|stats| stats.percentile_ms(percentile)).collect()
    }
}

/// Percentages of the time of all processors (`proc_stat(5)`). A ratio means little if the systems lost different
/// shares to other guests of the host.
struct Unused {
    /// Includes waiting for the disk.
    idle: f64,
    /// Taken by the host of a virtual machine.
    stolen: f64,
}

impl Unused {
    #[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
    fn between(before: &CpuTime, after: &CpuTime) -> Self {
        let elapsed = |ticks: fn(&CpuTime) -> u64| ticks(after).saturating_sub(ticks(before)) as f64;
        let busy =
            elapsed(|of| of.user + of.nice + of.system + of.irq.unwrap_or(0) + of.softirq.unwrap_or(0));
        let idle = elapsed(|of| of.idle + of.iowait.unwrap_or(0));
        let stolen = elapsed(|of| of.steal.unwrap_or(0));
        let percent = (busy + idle + stolen) / 100.0;
        Self { idle: idle / percent, stolen: stolen / percent }
    }
}

/// A target and whether it was met. Displays as a row of the report.
struct Verdict {
    target: String,
    bound: f64,
    ratio: Ratio,
    met: bool,
}

fn at_least(what: &str, ratio: Ratio, bound: f64) -> Verdict {
    Verdict { target: format!("{what}: at least"), bound, ratio, met: ratio.mean >= bound }
}

fn at_most(what: &str, ratio: Ratio, bound: f64) -> Verdict {
    Verdict { target: format!("{what}: at most"), bound, ratio, met: ratio.mean <= bound }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, bound, ratio, met } = self;
        let (lowest, highest) = ratio.range;
        let outcome = if *met { "met" } else { "**missed**" };
        let caveat = if ratio.is_close_to(*bound) { ", within the noise" } else { "" };
        write!(f, "| {target} {bound}x | {ratio:.2} | {lowest:.2} to {highest:.2} | {outcome}{caveat} |")
    }
}

/// Runs all comparisons. Returns whether all targets were met.
pub(crate) async fn run(args: PeersArgs) -> anyhow::Result<bool> {
    let PeersArgs { restate, directory, clients, seconds, rounds, write } = args;
    let version = std::process::Command::new(&restate).arg("--version").output();
    let version = version.with_context(|| format!("cannot run {}", restate.display()))?;
    let version = String::from_utf8_lossy(&version.stdout).trim().replace("restate-server", "Restate");
    let mut one = Measured::new("Orchestra, one node", "none", "3 steps, streamed starts", 3.0);
    let mut three = Measured::new("Orchestra, three nodes", "3, majority", "3 steps, streamed starts", 3.0);
    let mut one_unary = Measured::new("Orchestra, one node", "none", "3 steps", 3.0);
    let mut three_unary = Measured::new("Orchestra, three nodes", "3, majority", "3 steps", 3.0);
    let mut code = Measured::new("Orchestra, one node", "none", "3 parts of a handler", 3.0);
    let mut http1 = Measured::new("Restate, one node", "none", "3 steps, HTTP/1.1", 3.0);
    let mut http2 = Measured::new("Restate, one node", "none", "3 steps, HTTP/2", 3.0);
    let mut commits = Measured::new("Orchestra, three nodes", "3, majority", "1 commit", 1.0);
    let mut puts = Measured::new("etcd, three nodes", "3, majority", "1 put", 1.0);
    let full = (clients.into(), seconds);
    let streamed = async |measured: &mut Measured, nodes| {
        let loaded = Arc::new(BenchCluster::start(&directory, nodes).await?);
        let call = Call::CompleteWithSdk("tasks");
        measured.round(full, async |clients, seconds| loaded.drive(clients, seconds, call).await).await
    };
    for round in 1..=rounds {
        line(format!("round {round} of {rounds}"));
        let loaded = Arc::new(BenchCluster::start(&directory, 1).await?);
        one_unary.round(full, async |clients, seconds| loaded.sessions(clients, seconds).await).await?;
        code.round(full, async |clients, seconds| loaded.parts(clients, seconds).await).await?;
        drop(loaded);
        streamed(&mut one, 1).await?;
        let http = reqwest::Client::builder;
        for (peer, http) in [(&mut http1, http()), (&mut http2, http().http2_prior_knowledge())] {
            let running = Restate::start(&restate, &directory, http).await?;
            peer.round(full, async |clients, seconds| running.sessions(clients, seconds).await).await?;
        }
        streamed(&mut three, 3).await?;
        let loaded = Arc::new(BenchCluster::start(&directory, 3).await?);
        three_unary.round(full, async |clients, seconds| loaded.sessions(clients, seconds).await).await?;
        commits.round(full, async |clients, seconds| loaded.commits(clients, seconds).await).await?;
        drop(loaded);
        let etcd = Etcd::start(&directory).await?;
        let etcd = etcd.context("etcd is not installed (Debian: etcd-server)")?;
        puts.round(full, async |clients, seconds| etcd.puts(clients, seconds, INPUT).await).await?;
    }
    let peer = if Ratio::new(&http2.rates(), &http1.rates()).mean > 1.0 { &http2 } else { &http1 };
    let rate = |ours: &Measured| Ratio::new(&ours.rates(), &peer.rates());
    let p99 = |ours: &Measured| Ratio::new(&ours.many_ms(99.0), &peer.many_ms(99.0));
    let p50 = |ours: &Measured, theirs: &Measured| Ratio::new(&ours.one_ms(50.0), &theirs.one_ms(50.0));
    let verdicts = [
        at_least("steps per second with streamed starts, one node vs. Restate", rate(&one), 10.0),
        at_least(
            "steps per second with streamed starts, three nodes vs. one Restate node",
            rate(&three),
            5.0,
        ),
        at_least("parts of a handler per second, one node vs. Restate", rate(&code), 2.5),
        at_most("p99, one node vs. Restate", p99(&one), 1.0),
        at_most("p99, three nodes vs. Restate", p99(&three), 1.0),
        at_most("p50 with one client, one node vs. Restate", p50(&one, peer), 1.0),
        at_most("p50 with one client, commit on three nodes vs. etcd put", p50(&commits, &puts), 0.9),
    ];
    let mut text = report(
        &[&one, &one_unary, &code, &three, &three_unary, &http1, &http2, &commits, &puts],
        &verdicts,
        &version,
        (clients, seconds, rounds),
    );
    let [one, three] = [&one_unary, &three_unary].map(rate);
    writeln!(
        text,
        "\nThe targets for sessions of 3 steps compare streamed starts with the faster row of Restate.\n\
         With a call for each start, one node has {one:.2} times its steps per second, and three nodes {three:.2}."
    )?;
    line(&text);
    if let Some(path) = write {
        replace(&path, &text)?;
    }
    Ok(verdicts.iter().all(|verdict| verdict.met))
}

fn report(
    all: &[&Measured],
    verdicts: &[Verdict],
    version: &str,
    (clients, seconds, rounds): (u16, u64, u16),
) -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let build = if cfg!(debug_assertions) { "DEBUG build, not representative" } else { "release build" };
    let rounds =
        if rounds == 1 { "One round".to_owned() } else { format!("Geometric means of {rounds} rounds") };
    let mut text = format!(
        "{cores} cores, shared by clients, workers and servers; {build}; all systems sync every commit to disk.\n\
         Payloads have {} bytes. {version}. {rounds} of {seconds} s.\n\n",
        INPUT.len()
    );
    let _ = writeln!(
        text,
        "| system | replicas | work | {clients} clients | p50, p99 | CPU idle, stolen | one client: p50, p99 |\n\
         |---|---|---|---|---|---|---|"
    );
    for system in all {
        let _ = writeln!(
            text,
            "| {} | {} | {} | {:.0} {} | {:.1}, {:.1} ms | {:.0} %, {:.0} % | {:.2}, {:.2} ms |",
            system.name,
            system.replication,
            system.work,
            geometric_mean(&system.rates()),
            system.unit(),
            geometric_mean(&system.many_ms(50.0)),
            geometric_mean(&system.many_ms(99.0)),
            mean(system.unused.iter().map(|unused| unused.idle)),
            mean(system.unused.iter().map(|unused| unused.stolen)),
            geometric_mean(&system.one_ms(50.0)),
            geometric_mean(&system.one_ms(99.0))
        );
    }
    text.push_str("\n| target | ratio ± standard error | single rounds | |\n|---|---|---|---|\n");
    for verdict in verdicts {
        let _ = writeln!(text, "{verdict}");
    }
    text
}

/// Replaces the text between the markers in a file.
fn replace(path: &Path, text: &str) -> anyhow::Result<()> {
    const MARKERS: (&str, &str) = ("<!-- peers -->\n", "<!-- /peers -->");
    let before = std::fs::read_to_string(path)?;
    let missing = || format!("{} must have the lines {} and {}", path.display(), MARKERS.0.trim(), MARKERS.1);
    let (head, rest) = before.split_once(MARKERS.0).with_context(missing)?;
    let (_, tail) = rest.split_once(MARKERS.1).with_context(missing)?;
    std::fs::write(path, format!("{head}{}{text}{}{tail}", MARKERS.0, MARKERS.1))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;
    use procfs::FromReadSI as _;

    use super::*;

    #[test]
    fn unused_time_is_a_share_of_all_ticks_in_between() {
        let total = |ticks: &str| {
            let stat = format!("cpu {ticks}\nctxt 0\nbtime 0\nprocesses 0\n");
            KernelStats::from_read(stat.as_bytes(), procfs::current_system_info()).unwrap().total
        };
        // User, nice, system, idle, iowait, irq, softirq, steal, and the time of guests, which `user` includes.
        let (before, after) = (total("9 9 9 9 9 9 9 9 9 9"), total("109 14 39 33 15 11 12 19 59 9"));
        let Unused { idle, stolen } = Unused::between(&before, &after);
        assert_eq!(format!("{idle:.1} {stolen:.1}"), "16.7 5.6");
    }

    /// The result of a load in which this many calls ended per second.
    fn stats(calls: u32) -> LoadStats {
        let mut latencies = Histogram::new(3).unwrap();
        latencies.record_n(1_000, calls.into()).unwrap();
        LoadStats { per_second: calls.into(), latencies }
    }

    #[tokio::test]
    async fn long_rounds_keep_the_load_with_one_client_short() {
        let mut measured = Measured::new("peer", "none", "3 steps", 3.0);
        let load = async |clients, seconds| match (clients, seconds) {
            (1, 8) => Ok(stats(10)),
            (256, 600) => Ok(stats(500)),
            other => anyhow::bail!("unexpected load {other:?}"),
        };
        measured.round((256, 600), load).await.unwrap();
        assert_eq!(measured.rates(), [1_500.0]);
    }

    #[tokio::test]
    async fn stalled_system_fails_the_comparison() {
        for stalls_with in [1, 256] {
            let mut measured = Measured::new("peer", "none", "3 steps", 3.0);
            let load = async |clients, _| Ok(stats(if clients == stalls_with { 0 } else { 10 }));
            let error = measured.round((256, 8), load).await.unwrap_err();
            assert_eq!(error.to_string(), "peer, 3 steps: no call ended in 8 s");
        }
    }

    #[test]
    fn comparison_evaluates_targets_and_replaces_the_old_report() {
        let ratio = Ratio::new(&[20.0, 33.0, 9.0], &[2.0, 3.0, 1.0]);
        let equal = Ratio::new(&[2.0], &[2.0]);
        for (verdict, ending) in [
            (at_least("steps", ratio, 8.8), "| steps: at least 8.8x | 9.97 ± 0.58 | 9.00 to 11.00 | met |"),
            (at_least("steps", ratio, 8.9), "| met, within the noise |"),
            (at_least("steps", ratio, 10.0), "| **missed**, within the noise |"),
            (at_least("steps", ratio, 11.2), "| **missed** |"),
            (at_least("steps", equal, 1.0), "| met |"),
            (at_most("p99", equal, 1.0), "| p99: at most 1x | 1.00 | 1.00 to 1.00 | met |"),
            (at_most("p99", equal, 0.99), "| **missed** |"),
        ] {
            assert!(verdict.to_string().ends_with(ending), "{verdict}");
        }
        let temp = tempfile::tempdir().unwrap();
        let page = temp.path().join("page.md");
        std::fs::write(&page, "before\n<!-- peers -->\nold\n<!-- /peers -->\nafter\n").unwrap();
        replace(&page, "new\n").unwrap();
        let now = std::fs::read_to_string(&page).unwrap();
        assert_eq!(now, "before\n<!-- peers -->\nnew\n<!-- /peers -->\nafter\n");
        std::fs::write(&page, "nothing").unwrap();
        let refused = replace(&page, "new\n").unwrap_err();
        assert!(refused.to_string().contains("<!-- peers -->"), "{refused}");
    }
}
