//! Compares Orchestra with Restate on the sessions of an agent, while each removes as many as it takes in.
//!
//! A system that waited for its next turn would remove its backlog meanwhile. So each turn has a new system, which is
//! filled first. Every other round has the reverse order, which cancels out a steady drift of the machine's speed.

pub(crate) mod load;
pub(crate) mod orchestra;
pub(crate) mod report;
mod restate;
pub(crate) mod turn;
pub(crate) mod usage;
pub(crate) mod vendor;
pub(crate) mod work;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};

use self::{
    load::CLIENTS_MAX,
    orchestra::{Setup, WEEK},
    report::Rounds,
    restate::Restate,
    turn::{Plan, Turn},
    vendor::Vendor,
};
use crate::{bench, line};

/// The default on up to four cores.
pub(crate) const SHARDS: u16 = 4;
/// Systems that a target compares are neighbours, so that the machine changes little between their turns.
const ORDER: [Subject; 4] = [Subject::NoRemoval, Subject::OneNode, Subject::Restate, Subject::ThreeNodes];

#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    /// Restate's server, from `deploy/dev/peers.sh`. It looks for updates, unless this command runs in
    /// `deploy/dev/isolated.sh`.
    #[arg(long)]
    restate: Option<PathBuf>,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Concurrent clients, each with one session at a time.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..=i64::from(CLIENTS_MAX)))]
    clients: u16,
    /// Seconds for which a filled system is measured.
    #[arg(long, default_value_t = 45, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds for which ended sessions are kept. Filling a system takes a little longer.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(2..))]
    retention: u32,
    /// Rounds, in which each system has one turn.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Run only these systems.
    #[arg(long, value_delimiter = ',', conflicts_with = "write")]
    only: Vec<Subject>,
    /// Markdown file in which to replace the text between the lines `<!-- peers -->` and `<!-- /peers -->`.
    #[arg(long)]
    write: Option<PathBuf>,
}

/// A system of the comparison, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Subject {
    /// Orchestra on one node.
    OneNode,
    /// Orchestra on three nodes.
    ThreeNodes,
    /// Restate on one node.
    Restate,
    /// Orchestra on one node that keeps its sessions for a week.
    NoRemoval,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::OneNode => "Orchestra, one node",
            Self::ThreeNodes => "Orchestra, three nodes",
            Self::Restate => "Restate, one node",
            Self::NoRemoval => "Orchestra, one node, no removal",
        }
    }
}

impl PeersArgs {
    fn retention(&self) -> Duration {
        Duration::from_secs(self.retention.into())
    }

    fn plan(&self) -> Plan {
        // Until the first sessions have expired, and Restate's cleaner has caught up with them.
        let fill = self.retention() + 2 * restate::cleanup_interval(self.retention());
        Plan { clients: self.clients, fill, measure: Duration::from_secs(self.seconds.into()) }
    }

    fn restate(&self) -> anyhow::Result<&PathBuf> {
        self.restate.as_ref().context("name Restate's server with --restate, or other systems with --only")
    }

    async fn turn(&self, subject: Subject) -> anyhow::Result<Turn> {
        let (nodes, retention) = match subject {
            Subject::OneNode => (1, self.retention()),
            Subject::ThreeNodes => (3, self.retention()),
            Subject::NoRemoval => (1, WEEK),
            Subject::Restate => {
                let vendor = Vendor::start().await?;
                let start = Restate::start(self.restate()?, &self.directory, self.retention(), &vendor);
                let system = Box::pin(start).await?;
                return Box::pin(turn::take(system, &vendor, self.plan())).await;
            }
        };
        turn::of_orchestra(&self.directory, Setup { nodes, shards: SHARDS, retention }, self.plan()).await
    }
}

/// Runs the comparison. Returns whether all targets were met.
pub(crate) async fn run(args: PeersArgs) -> anyhow::Result<bool> {
    let mut order: Vec<Subject> =
        ORDER.into_iter().filter(|subject| args.only.is_empty() || args.only.contains(subject)).collect();
    let version = if order.contains(&Subject::Restate) {
        format!(" {}.", restate::version(args.restate()?)?)
    } else {
        String::new()
    };
    let mut rounds = Rounds::new();
    for round in 1..=args.rounds {
        line(format!("round {round} of {}\n{}", args.rounds, report::HEADER));
        for &subject in &order {
            let turn = args.turn(subject).await.context(subject.name())?;
            line(report::row(subject, &[turn]));
            ensure!(
                subject == Subject::NoRemoval || turn.removed > 0.0,
                "{} has removed nothing",
                subject.name()
            );
            rounds.entry(subject).or_default().push(turn);
        }
        order.reverse();
    }
    let verdicts = report::verdicts(&rounds);
    let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
    let text = format!(
        "{cores} cores, shared by the load and the servers; {} build; all systems sync every commit to disk.{version}\n\
         {} clients; a session has {} steps and on average {} bytes of values, and is kept for {} s.\n\
         Means of {} × {} s, each after more than {} s of full load.\n{}",
        bench::build(),
        args.clients,
        work::STEPS,
        work::SESSION_BYTES,
        args.retention,
        args.rounds,
        args.seconds,
        args.plan().fill.as_secs(),
        report::tables(&rounds, &verdicts)
    );
    line(format!("\n{text}"));
    if let Some(path) = &args.write {
        report::replace(path, &text)?;
    }
    Ok(verdicts.iter().all(|verdict| verdict.met))
}
