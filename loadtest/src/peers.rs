//! Compares Orchestra with other systems on the same work, in one run on one machine.
//!
//! Sessions have three steps, each durable (fsync) before the next begins, done by a worker in this process:
//! tasks over gRPC for Orchestra, a handler over HTTP/2 with three `run`s for Restate. Single commits are
//! compared with etcd's puts. The payload is always about a hundred bytes. The systems run in alternation, so
//! that other activity on the machine affects all of them.
//!
//! The targets for sessions apply to the Rust SDK, whose starts share a stream. Restate's clients make a request for
//! each session, so the report also compares that with a call for each.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use clap::Args;
use procfs::{CpuTime, CurrentSI as _, KernelStats};

use crate::{
    cluster::{BenchCluster, Call, INPUT},
    drive::LoadStats,
    etcd::Etcd,
    line,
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
    #[arg(long, default_value_t = 256)]
    clients: usize,
    /// Seconds per load, after a warm-up of one second. Loads with one client take at most 8.
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Number of rounds; the median counts.
    #[arg(long, default_value_t = 3)]
    turns: usize,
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

    /// Measures a round: `load` with one client, then with `clients` for `seconds`.
    async fn round(
        &mut self,
        (clients, seconds): (usize, u64),
        load: impl AsyncFn(usize, u64) -> anyhow::Result<LoadStats>,
    ) -> anyhow::Result<()> {
        self.one.push(load(1, seconds.min(ONE_CLIENT_SECONDS)).await?);
        let before = KernelStats::current()?.total;
        self.many.push(load(clients, seconds).await?);
        self.unused.push(Unused::between(&before, &KernelStats::current()?.total));
        Ok(())
    }

    fn rate(&self) -> f64 {
        self.steps * median(self.many.iter().map(|stats| stats.per_second))
    }

    fn many_ms(&self, percentile: f64) -> f64 {
        median(self.many.iter().map(|stats| stats.percentile_ms(percentile)))
    }

    fn one_ms(&self, percentile: f64) -> f64 {
        median(self.one.iter().map(|stats| stats.percentile_ms(percentile)))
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

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// A target and whether it was met.
struct Verdict {
    target: String,
    measured: String,
    met: bool,
}

fn at_least(what: &str, ratio: f64, least: f64) -> Verdict {
    Verdict {
        target: format!("{what}: at least {least}x"),
        measured: format!("{ratio:.2}x"),
        met: ratio >= least,
    }
}

fn at_most(what: &str, ratio: f64, most: f64) -> Verdict {
    Verdict {
        target: format!("{what}: at most {most}x"),
        measured: format!("{ratio:.2}x"),
        met: ratio <= most,
    }
}

/// Runs all comparisons. Returns whether all targets were met.
pub(crate) async fn run(args: PeersArgs) -> anyhow::Result<bool> {
    let PeersArgs { restate, directory, clients, seconds, turns, write } = args;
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
    let full = (clients, seconds);
    let streamed = async |measured: &mut Measured, nodes| {
        let loaded = Arc::new(BenchCluster::start(&directory, nodes).await?);
        let call = Call::CompleteWithSdk("tasks");
        measured.round(full, async |clients, seconds| loaded.drive(clients, seconds, call).await).await
    };
    for turn in 1..=turns {
        line(format!("round {turn} of {turns}"));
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
    let peer = if http2.rate() > http1.rate() { &http2 } else { &http1 };
    let verdicts = [
        at_least(
            "steps per second with streamed starts, one node vs. Restate",
            one.rate() / peer.rate(),
            10.0,
        ),
        at_least(
            "steps per second with streamed starts, three nodes vs. one Restate node",
            three.rate() / peer.rate(),
            5.0,
        ),
        at_least("parts of a handler per second, one node vs. Restate", code.rate() / peer.rate(), 2.5),
        at_most("p99, one node vs. Restate", one.many_ms(99.0) / peer.many_ms(99.0), 1.0),
        at_most("p99, three nodes vs. Restate", three.many_ms(99.0) / peer.many_ms(99.0), 1.0),
        at_most("p50 with one client, one node vs. Restate", one.one_ms(50.0) / peer.one_ms(50.0), 1.0),
        at_most(
            "p50 with one client, commit on three nodes vs. etcd put",
            commits.one_ms(50.0) / puts.one_ms(50.0),
            0.9,
        ),
    ];
    let mut text = report(
        &[&one, &one_unary, &code, &three, &three_unary, &http1, &http2, &commits, &puts],
        &verdicts,
        &version,
        (clients, seconds, turns),
    );
    let [one, three] = [one_unary, three_unary].map(|unary| unary.rate() / peer.rate());
    writeln!(
        text,
        "\nThe targets for sessions of 3 steps compare streamed starts with the faster row of Restate.\n\
         With a call for each start, one node has {one:.2}x its steps per second, and three nodes {three:.2}x."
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
    (clients, seconds, turns): (usize, u64, usize),
) -> String {
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let build = if cfg!(debug_assertions) { "DEBUG build, not representative" } else { "release build" };
    let mut text = format!(
        "{cores} cores, shared by clients, workers and servers; {build}; all systems sync every commit to disk.\n\
         Payloads have {} bytes. {version}. Medians of {turns} rounds of {seconds} s.\n\n",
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
            "| {} | {} | {} | {:.0} {}/s | {:.1}, {:.1} ms | {:.0} %, {:.0} % | {:.2}, {:.2} ms |",
            system.name,
            system.replication,
            system.work,
            system.rate(),
            if system.steps > 1.0 { "steps" } else { "calls" },
            system.many_ms(50.0),
            system.many_ms(99.0),
            median(system.unused.iter().map(|unused| unused.idle)),
            median(system.unused.iter().map(|unused| unused.stolen)),
            system.one_ms(50.0),
            system.one_ms(99.0)
        );
    }
    text.push_str("\n| target | measured | |\n|---|---|---|\n");
    for Verdict { target, measured, met } in verdicts {
        let _ = writeln!(text, "| {target} | {measured} | {} |", if *met { "met" } else { "**missed**" });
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

    #[test]
    fn comparison_evaluates_targets_and_replaces_the_old_report() {
        for (verdict, met) in [
            (at_least("steps", 5.0, 5.0), true),
            (at_least("steps", 4.99, 5.0), false),
            (at_most("p99", 1.0, 1.0), true),
            (at_most("p99", 1.01, 1.0), false),
            // Nothing was measured.
            (at_least("steps", f64::NAN, 5.0), false),
        ] {
            assert_eq!(verdict.met, met, "{}: {}", verdict.target, verdict.measured);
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
