//! `loadtest`: load tests of running nodes over HTTP, and benchmarks. It sends requests only to the URLs it is given,
//! and stops by itself.
//!
//! `load/` runs the files in `../scenarios/`. `peers/` runs the same agent on Orchestra and on Restate, and `../sdks/`
//! compares their Python and TypeScript SDKs. `../breadth/` times every feature through every interface.

mod answers;
mod bench;
mod cluster;
mod cpu;
mod drive;
mod edge;
mod growth;
mod idle;
mod large_values;
mod ledger;
mod lists;
mod load;
mod local;
mod neighbours;
mod overload;
mod peers;
mod program;
mod queues;
mod ratio;
mod reads;
mod recall;
mod report;
mod router;
mod scale;
mod soak;
mod tokens;
mod train;
mod versus;

use std::{io::Write as _, num::NonZeroUsize, process::ExitCode};

use clap::{Parser, Subcommand};

/// The same allocator as the node's, because some benchmarks run in this process.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[derive(Debug, Parser)]
#[command(name = "loadtest", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs the benchmarks of `docs/benchmarks.md` and prints target, median, spread and verdict.
    /// Exit code 1 if a target is missed, or if nothing was measured.
    Bench(bench::BenchArgs),
    /// Compares throughput and processor time with those of other builds, in alternation. Exit code 1 if this
    /// build is more than 3 % slower than one of them. Set `BINARY_UNDER_TEST` to name this build's `orchestra`.
    Versus(versus::VersusArgs),
    /// Runs full load for a long time. Exit code 1 if a shard elected a leader, or if throughput afterwards is below
    /// 90 % of that of new nodes.
    ///
    /// Every minute, prints the processor time per step of the nodes and of the load generator. If both rise alike,
    /// the machine has slowed down. If their ratio rises, the nodes have; the ratio without compaction shows whether
    /// that is the cause.
    Soak {
        /// Size of the cluster.
        #[arg(long, default_value = "3")]
        nodes: NonZeroUsize,
        /// Duration, in minutes: at least 2, because the first is a warm-up.
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(2..))]
        minutes: u64,
        /// How long ended sessions are kept, such as 30s. After that time, the nodes remove as many as they run.
        #[arg(long, default_value = "7d")]
        retention: String,
        /// Directory for data, on a real file system, not one in memory.
        #[arg(long, default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Adds a fourth node to a cluster with data while clients write. Exit code 1 if a write fails, or if
    /// their p99 latency more than doubles.
    Intake {
        /// Amount of data, in MiB.
        #[arg(long, default_value_t = 1024)]
        mib: usize,
        /// Directory for data, on a real file system, not one in memory.
        #[arg(long, default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Backs up a cluster while clients write, and restores it after the loss of all nodes; also recovers it
    /// from a single remaining node. Exit code 1 if a write fails, if their p99 latency more than doubles, or if
    /// either cluster needs more than a minute to its first commit.
    Backup {
        /// Number of sessions.
        #[arg(long, default_value_t = 1_000_000)]
        sessions: u64,
        /// Directory for data, on a real file system, not one in memory.
        #[arg(long, default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Runs the sessions of an agent on Orchestra and on Restate, with one and three nodes, and with streamed turns.
    /// Takes about 45 minutes by default. Exit code 1 if a target is missed.
    Peers(peers::PeersArgs),
    /// Runs the sessions of `peers` with 1, 4 and 16 shards, and on 1 and 3 nodes. Prints what a step costs in
    /// processor time, disk and network. Takes about two minutes.
    ///
    /// With `--nodes 3,6,9,12`, measures how the work of the busiest node falls as nodes are added. That takes about
    /// four minutes, and exits with code 1 if a target is missed.
    Scale(scale::ScaleArgs),
    /// Measures what a node completes at 3 and 10 times its capacity, and its memory under heavy loads with a cap of
    /// 1 GiB, which needs root. Exit code 1 if a target is missed.
    Overload(overload::OverloadArgs),
    /// Measures the ledger's share of a step's processor time, and the time of a month's reports over 1,000 workflows.
    /// Takes up to three minutes. Exit code 1 if a target is missed.
    Ledger {
        /// Directory for data, on a real file system, not one in memory.
        #[arg(long, default_value = ".")]
        directory: std::path::PathBuf,
    },
    /// Runs the load of a scenario over HTTP, on existing nodes of this machine or on a new cluster, with a
    /// verdict. Exit code 1 if sessions failed, throughput was not steady, or an objective was breached.
    Run(load::RunArgs),
    /// Runs the load that profiles an instrumented `orchestra` for `make release`. It measures nothing.
    Train {
        /// Directory for data, on a real file system, not one in memory.
        #[arg(long, default_value = ".")]
        directory: std::path::PathBuf,
    },
}

pub(crate) fn line(text: impl std::fmt::Display) {
    // A closed pipe ends the output, not the run.
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn main() -> anyhow::Result<ExitCode> {
    let passed = tokio::runtime::Runtime::new()?.block_on(run(Cli::parse().command))?;
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns whether the command met its targets.
async fn run(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Bench(args) => bench::run(args).await,
        Command::Versus(args) => versus::run(args).await,
        Command::Soak { nodes, minutes, retention, directory } => {
            let result = soak::full_load(&directory, nodes.get(), minutes, &retention).await?;
            Ok(result.elections == 0 && result.rate_ratio >= 0.9)
        }
        Command::Intake { mib, directory } => {
            let (before, during) = soak::intake(&directory, mib).await?;
            Ok(during <= 2.0 * before)
        }
        Command::Backup { sessions, directory } => {
            let cost = soak::backup(&directory, sessions).await?;
            Ok(cost.p99_during_ms <= 2.0 * cost.p99_before_ms && cost.restore_s.max(cost.recover_s) <= 60.0)
        }
        Command::Peers(args) => peers::run(args).await,
        Command::Scale(args) => Box::pin(scale::run(args)).await,
        Command::Overload(args) => Box::pin(overload::run(args)).await,
        Command::Ledger { directory } => Box::pin(ledger::run(&directory)).await,
        Command::Train { directory } => train::run(&directory).await.map(|()| true),
        Command::Run(args) => load::run(args).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_must_be_positive() {
        for (command, option) in [("bench", "--runs"), ("bench", "--kills"), ("soak", "--nodes")] {
            let parse =
                |count| Cli::try_parse_from(format!("loadtest {command} {option} {count}").split(' '));
            parse(1).unwrap();
            assert!(parse(0).unwrap_err().to_string().contains(option), "{command} {option}");
        }
    }
}
