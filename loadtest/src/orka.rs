//! Compares agent memory with that of OrKa: the same records, vectors and searches, in one run on one machine.
//!
//! Both are called as libraries, without a network between the clients and them. Orchestra makes each record durable
//! (fsync) before it acknowledges it. OrKa leaves it to Redis.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, value_parser};
use serde::Deserialize;
use tokio::process::Command;

use crate::{line, ratio::Ratio, recall};

const SCRIPT: &str = include_str!("orka_bench.py");
/// Number of Orchestra's clients.
const CLIENTS: usize = 64;
/// More processes are no faster on two cores.
const PROCESSES: usize = 4;
const SEARCH_SECONDS: u64 = 5;
const SEARCHED: u64 = 1_000;
/// How much faster Orchestra should be, at least.
const TARGET: f64 = 10.0;

#[derive(Debug, Args)]
pub(crate) struct MemoryArgs {
    /// A Python with OrKa (`deploy/dev/orka.sh`).
    #[arg(long)]
    orka: PathBuf,
    /// URL of an empty Redis with the query engine, for OrKa. It is emptied afterwards.
    #[arg(long)]
    redis: String,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Rounds, in which each system has one turn. The geometric mean of their ratios counts.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
}

/// Calls per second.
#[derive(Debug, Clone, Copy, Deserialize)]
struct Rates {
    writes: f64,
    searches: f64,
}

/// Runs both in alternation. Returns whether Orchestra was ten times as fast.
pub(crate) async fn run(args: MemoryArgs) -> anyhow::Result<bool> {
    let MemoryArgs { orka, redis, directory, rounds } = args;
    let (mut our_rounds, mut their_rounds) = (Vec::new(), Vec::new());
    for round in 1..=rounds {
        let theirs = of_orka(&orka, &redis, &directory).await?;
        let writes = recall::writes(&directory, CLIENTS, 1).await?;
        let memory = recall::Filled::start(&directory, false).await?;
        let ours = Rates { writes, searches: memory.searches(CLIENTS).await? };
        line(format!("round {round} of {rounds}: {ours:.0?}, OrKa {theirs:.0?}"));
        our_rounds.push(ours);
        their_rounds.push(theirs);
    }
    let compare = |what: &str, rate: fn(&Rates) -> f64| {
        let series = |rounds: &[Rates]| rounds.iter().map(rate).collect::<Vec<_>>();
        let ratio = Ratio::new(&series(&our_rounds), &series(&their_rounds));
        line(format!("{what}: {ratio:.1} times as fast, target {TARGET}"));
        ratio.mean >= TARGET
    };
    let writes_met = compare("records written one by one", |rates| rates.writes);
    let searches_met = compare("searches of 10,000 records", |rates| rates.searches);
    Ok(writes_met && searches_met)
}

async fn of_orka(python: &Path, redis: &str, directory: &Path) -> anyhow::Result<Rates> {
    let temp = tempfile::tempdir_in(directory)?;
    let path = |name| temp.path().join(name);
    std::fs::write(path("orka_bench.py"), SCRIPT)?;
    std::fs::write(path("vectors"), recall::word_vectors())?;
    std::fs::write(path("written"), recall::texts().join("\n"))?;
    std::fs::write(
        path("searched"),
        (0..SEARCHED).map(recall::text_of_query).collect::<Vec<_>>().join("\n"),
    )?;
    let mut command = Command::new(python);
    command.arg(path("orka_bench.py")).arg(redis).args([path("vectors"), path("written"), path("searched")]);
    command.args([PROCESSES.to_string(), SEARCH_SECONDS.to_string()]).kill_on_drop(true);
    let output = command.output().await.with_context(|| format!("start {}", python.display()))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "OrKa's benchmark failed: {errors}");
    serde_json::from_slice(&output.stdout).context("OrKa's benchmark printed something else")
}
