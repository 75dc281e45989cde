//! Compares builds of `orchestra` in alternation.
//!
//! The speed of a shared machine drifts by more than most changes gain. So the clusters of all builds run at once and
//! take short turns. Each turn has the same number of calls, so that their databases grow alike.
//!
//! Take at least twelve rounds, name the same build twice to see the noise, and check the idle and stolen processor
//! time: a busy host can decide a verdict.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context as _;
use clap::{Args, ValueEnum, value_parser};
use testkit::{HostSpec, Hosts, Loopback};

use crate::{
    bench,
    cluster::{BenchCluster, CONFIG, Call},
    line,
    ratio::Ratio,
};

/// The share of every other build's throughput that this one must reach.
const RATIO_MIN: f64 = 0.97;
/// The same, if only this one encrypts.
const ENCRYPTED_RATIO_MIN: f64 = 0.9;

#[derive(Debug, Args)]
pub(crate) struct VersusArgs {
    /// Other builds of `orchestra`, or scripts that `exec` one with another environment.
    #[arg(required_unless_present = "encryption")]
    programs: Vec<PathBuf>,
    /// Instead, compare this build with encryption at rest to itself without. It may be 10 % slower.
    #[arg(long, conflicts_with = "programs")]
    encryption: bool,
    /// Sizes of the clusters.
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_parser = value_parser!(u8).range(1..=7))]
    nodes: Vec<u8>,
    /// What the clients call.
    #[arg(long, value_delimiter = ',', default_value = "sessions,commits")]
    work: Vec<Work>,
    /// Concurrent clients.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// Calls per turn. With fewer than 10 per client, the start and the end of a turn distort its rate.
    #[arg(long, default_value_t = 4_000, value_parser = value_parser!(u32).range(1..))]
    calls: u32,
    /// Rounds, in which each build has one turn.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(2..))]
    rounds: u16,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Work {
    /// Sessions of three tasks.
    Sessions,
    /// The same, with a stream of events for each.
    Streams,
    /// Sessions of three tasks, started over the stream of the Rust SDK.
    Sdk,
    /// Single tasks, started by their queue.
    Tasks,
    /// Starts that take a single commit.
    Commits,
}

/// Nodes on loopback that run a given program, or this build.
struct Program(Option<PathBuf>);

impl Hosts for Program {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        Ok(HostSpec { program: self.0.clone(), ..Loopback.place(number, directory)? })
    }
}

/// The cluster of one build, and its measurements.
struct Build {
    name: String,
    loaded: Arc<BenchCluster>,
    /// Duration of each turn, in seconds.
    turns: Vec<f64>,
    /// Processor time of the nodes before the first turn, in seconds.
    cpu_before: f64,
}

/// Runs all comparisons. Returns whether this build reached its ratio in each.
pub(crate) async fn run(args: VersusArgs) -> anyhow::Result<bool> {
    let VersusArgs { clients, calls, rounds, .. } = args;
    line(format!("{} build, {clients} clients, {rounds} rounds of {calls} calls", bench::build()));
    let mut all_met = true;
    for &nodes in &args.nodes {
        for &work in &args.work {
            all_met &= compare(&args, nodes.into(), work).await?;
        }
    }
    Ok(all_met)
}

/// The name, program and configuration of each cluster, beginning with the one that is judged.
fn contenders<'a>(
    args: &'a VersusArgs,
    keys: &Path,
) -> anyhow::Result<Vec<(String, Option<&'a PathBuf>, String)>> {
    let mut all = vec![("this build".to_owned(), None, CONFIG.to_owned())];
    all.extend(args.programs.iter().map(|path| (path.display().to_string(), Some(path), CONFIG.to_owned())));
    if args.encryption {
        let file = keys.join("master.key");
        keyring::MasterFile::new(&file).add_key()?;
        let config = format!("[encryption]\nmaster = 'file:{}'\n{CONFIG}", file.display());
        all.insert(0, ("this build, encrypted".to_owned(), None, config));
    }
    Ok(all)
}

async fn compare(args: &VersusArgs, nodes: usize, work: Work) -> anyhow::Result<bool> {
    let (title, call) = match work {
        Work::Sessions => ("sessions of 3 tasks", Call::Complete("tasks")),
        Work::Streams => ("sessions of 3 tasks, with streams", Call::Follow("tasks")),
        Work::Sdk => ("sessions of 3 tasks, streamed starts", Call::CompleteWithSdk("tasks")),
        Work::Tasks => ("single tasks", Call::Task),
        Work::Commits => ("single commits", Call::Start("one")),
    };
    let turn =
        async |loaded: &Arc<BenchCluster>| loaded.turn(args.clients.into(), args.calls.into(), call).await;
    let keys = tempfile::tempdir()?;
    let mut builds = Vec::new();
    for (name, program, config) in contenders(args, keys.path())? {
        let hosts = Box::new(Program(program.map(std::path::absolute).transpose()?));
        let loaded = BenchCluster::start_with(hosts, &args.directory, nodes, &config).await;
        let loaded = Arc::new(loaded.with_context(|| format!("cannot start {name}"))?);
        // Not counted: connections and caches are cold.
        turn(&loaded).await?;
        builds.push(Build { name, cpu_before: loaded.cpu_seconds()?, loaded, turns: Vec::new() });
    }
    let mut order: Vec<&mut Build> = builds.iter_mut().collect();
    for _ in 0..args.rounds {
        // A flush may outlast its turn. In a fixed order, it would always slow down the same build.
        order.sort_by_cached_key(|_| rand::random::<u64>());
        for build in &mut order {
            build.turns.push(turn(&build.loaded).await?);
        }
    }

    line(format!("\n{title}, cluster of {nodes}"));
    line(format!("{:>9} {:>14} {:>18}  build", "calls/s", "CPU µs a call", "this build vs. it"));
    let (calls, mut all_met) = (f64::from(args.calls) * f64::from(args.rounds), true);
    for (index, Build { name, loaded, turns, cpu_before }) in builds.iter().enumerate() {
        let rate = calls / turns.iter().sum::<f64>();
        let cpu = (loaded.cpu_seconds()? - cpu_before) * 1e6 / calls;
        let speedup = Ratio::speedup(&builds[0].turns, turns);
        let is_met = speedup.mean >= if args.encryption { ENCRYPTED_RATIO_MIN } else { RATIO_MIN };
        let speedup = if index == 0 { String::new() } else { speedup.to_string() };
        line(format!(
            "{rate:>9.0} {cpu:>14.1} {speedup:>18}  {name}{}",
            if is_met { "" } else { "  MISSED" }
        ));
        all_met &= is_met;
    }
    Ok(all_met)
}
