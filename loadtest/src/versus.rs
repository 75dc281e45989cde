//! Compares builds of `orchestra` in alternation.
//!
//! The speed of a shared machine drifts by more than most changes gain. So the clusters of all builds run at once and
//! take short turns. Each turn has the same number of calls, so that their databases grow alike.
//!
//! Take at least twelve rounds, name the same build twice to see the noise, and check the idle and stolen processor
//! time: a busy host can decide a verdict.
//!
//! With the sessions of [`crate::peers`], a call is one turn of the model, with its tool call. All builds get the same
//! sessions, which run to their ends. None of them is held for a flush, and none is removed.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};
use tokio::time::Instant;

use crate::{
    bench,
    cluster::{BenchCluster, CONFIG, Call},
    line,
    peers::{
        SHARDS,
        load::{System as _, run_all},
        orchestra::{Orchestra, Setup, WEEK},
        usage::Counters,
        vendor::Vendor,
        work::Workload,
    },
    program::Program,
    ratio::{Ratio, mean},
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
    /// Calls per turn. With fewer than 10 per client, the start and the end of a turn distort its rate. With an
    /// agent they are model calls, of which a session has 20, or 4 if it is paced.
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
    /// The plain agent of `peers`.
    Agent,
    /// The same, with 300 deltas for each model call, which arrive at once over TLS.
    Streamed,
    /// The same deltas, one by one over 3 s. Compare the processor time: the vendor sets the rate.
    Paced,
}

/// What a turn consists of.
#[derive(Clone, Copy)]
enum Job {
    Calls(Call),
    Agent(Workload),
}

impl Work {
    fn title_and_job(self) -> (&'static str, Job) {
        match self {
            Self::Sessions => ("sessions of 3 tasks", Job::Calls(Call::Complete("tasks"))),
            Self::Streams => ("sessions of 3 tasks, with streams", Job::Calls(Call::Follow("tasks"))),
            Self::Sdk => ("sessions of 3 tasks, streamed starts", Job::Calls(Call::CompleteWithSdk("tasks"))),
            Self::Tasks => ("single tasks", Job::Calls(Call::Task)),
            Self::Commits => ("single commits", Job::Calls(Call::Start("one"))),
            Self::Agent => ("model calls of an agent", Job::Agent(Workload::Agent)),
            Self::Streamed => ("streamed model calls of an agent", Job::Agent(Workload::Streamed)),
            Self::Paced => ("paced model calls of an agent", Job::Agent(Workload::Paced)),
        }
    }
}

/// A running cluster, with its job.
enum Loaded {
    Calls(Arc<BenchCluster>, Call),
    Agent(Box<Orchestra>, Box<Vendor>),
}

impl Loaded {
    /// `tables` is further configuration.
    async fn start(
        args: &VersusArgs,
        job: Job,
        program: Program,
        nodes: usize,
        tables: &str,
    ) -> anyhow::Result<Self> {
        let (hosts, directory) = (Box::new(program), args.directory.as_path());
        match job {
            Job::Calls(call) => {
                let config = format!("{tables}{CONFIG}");
                let cluster = Box::pin(BenchCluster::start_with(hosts, directory, nodes, &config)).await?;
                Ok(Self::Calls(Arc::new(cluster), call))
            }
            Job::Agent(workload) => {
                let (calls, turns) = (usize::try_from(args.calls)?, workload.turns());
                ensure!(
                    calls.is_multiple_of(turns),
                    "--calls: expected a multiple of {turns}, the model calls of a session; found {calls}"
                );
                let (vendor, setup) =
                    (Vendor::start(workload)?, Setup { nodes, shards: SHARDS, retention: WEEK });
                let system = Box::pin(Orchestra::start_on(hosts, directory, setup, tables, &vendor)).await?;
                Ok(Self::Agent(Box::new(system), Box::new(vendor)))
            }
        }
    }

    /// Makes the calls of a round. Returns the seconds that they took.
    async fn turn(&self, args: &VersusArgs, round: usize) -> anyhow::Result<f64> {
        match self {
            Self::Calls(cluster, call) => cluster.turn(args.clients.into(), args.calls.into(), *call).await,
            Self::Agent(system, vendor) => {
                let sessions = usize::try_from(args.calls)? / vendor.workload().turns();
                let (numbers, began) = (round * sessions..(round + 1) * sessions, Instant::now());
                run_all::<Orchestra>(system, args.clients, numbers).await?;
                Ok(began.elapsed().as_secs_f64())
            }
        }
    }

    fn cpu_seconds(&self) -> anyhow::Result<f64> {
        match self {
            Self::Calls(cluster, _) => cluster.cpu_seconds(),
            Self::Agent(system, _) => Ok(Counters::read(&system.servers()?)?.server_seconds),
        }
    }
}

/// The cluster of one build, and its measurements.
struct Build {
    name: String,
    loaded: Loaded,
    /// Duration of each turn, in seconds.
    turns: Vec<f64>,
    /// Processor time of the nodes for a call, in µs. Each figure is of a whole round, because a flush may outlast its
    /// turn.
    micros: Vec<f64>,
}

/// Runs all comparisons. Returns whether this build reached its ratio in each.
pub(crate) async fn run(args: VersusArgs) -> anyhow::Result<bool> {
    let VersusArgs { clients, calls, rounds, .. } = args;
    line(format!("{} build, {clients} clients, {rounds} rounds of {calls} calls", bench::build()));
    let mut all_met = true;
    for &nodes in &args.nodes {
        for &work in &args.work {
            all_met &= Box::pin(compare(&args, nodes.into(), work)).await?;
        }
    }
    Ok(all_met)
}

/// The name, program and further configuration of each cluster, beginning with the one that is judged.
fn contenders<'a>(
    args: &'a VersusArgs,
    keys: &Path,
) -> anyhow::Result<Vec<(String, Option<&'a PathBuf>, String)>> {
    let mut all = vec![("this build".to_owned(), None, String::new())];
    all.extend(args.programs.iter().map(|path| (path.display().to_string(), Some(path), String::new())));
    if args.encryption {
        let file = keys.join("master.key");
        keyring::MasterFile::new(&file).add_key()?;
        let tables = format!("[encryption]\nmaster = 'file:{}'\n", file.display());
        all.insert(0, ("this build, encrypted".to_owned(), None, tables));
    }
    Ok(all)
}

/// Gives each build a turn, and prints their processor time.
async fn run_round(args: &VersusArgs, builds: &mut [Build], round: usize) -> anyhow::Result<()> {
    let before =
        builds.iter().map(|build| build.loaded.cpu_seconds()).collect::<anyhow::Result<Vec<f64>>>()?;
    let mut order: Vec<&mut Build> = builds.iter_mut().collect();
    // A flush may outlast its turn. In a fixed order, it would always slow down the same build.
    order.sort_by_cached_key(|_| rand::random::<u64>());
    for build in order {
        let seconds = build.loaded.turn(args, round).await?;
        build.turns.push(seconds);
    }
    let mut figures = Vec::new();
    for (build, before) in builds.iter_mut().zip(before) {
        let micros = (build.loaded.cpu_seconds()? - before) * 1e6 / f64::from(args.calls);
        build.micros.push(micros);
        figures.push(format!("{micros:.1} ({})", build.name));
    }
    line(format!("round {round}, CPU µs a call: {}", figures.join(", ")));
    Ok(())
}

async fn compare(args: &VersusArgs, nodes: usize, work: Work) -> anyhow::Result<bool> {
    let (title, job) = work.title_and_job();
    line(format!("\n{title}, cluster of {nodes}"));
    let keys = tempfile::tempdir()?;
    let mut builds = Vec::new();
    for (name, program, tables) in contenders(args, keys.path())? {
        let loaded = Loaded::start(args, job, Program::new(program)?, nodes, &tables).await;
        let loaded = loaded.with_context(|| format!("cannot start {name}"))?;
        // Not counted: connections and caches are cold.
        loaded.turn(args, 0).await?;
        builds.push(Build { name, loaded, turns: Vec::new(), micros: Vec::new() });
    }
    for round in 1..=usize::from(args.rounds) {
        run_round(args, &mut builds, round).await?;
    }

    line(format!(
        "{:>9} {:>14} {:>24} {:>16}  build",
        "calls/s", "CPU µs a call", "this build vs. it: rate", "CPU"
    ));
    let (calls, mut all_met) = (f64::from(args.calls) * f64::from(args.rounds), true);
    for (index, Build { name, turns, micros, .. }) in builds.iter().enumerate() {
        let (rate, cpu) = (calls / turns.iter().sum::<f64>(), mean(micros.iter().copied()));
        let speedup = Ratio::speedup(&builds[0].turns, turns);
        let is_met = speedup.mean >= if args.encryption { ENCRYPTED_RATIO_MIN } else { RATIO_MIN };
        let [speedup, cost] = [speedup, Ratio::new(&builds[0].micros, micros)]
            .map(|ratio| if index == 0 { String::new() } else { ratio.to_string() });
        line(format!(
            "{rate:>9.0} {cpu:>14.1} {speedup:>24} {cost:>16}  {name}{}",
            if is_met { "" } else { "  MISSED" }
        ));
        all_met &= is_met;
    }
    Ok(all_met)
}
