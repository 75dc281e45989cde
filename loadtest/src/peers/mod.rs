//! Compares Orchestra with Restate on the sessions of an agent, on one node and on three.
//!
//! `work.rs` describes the sessions, and `restate.rs` the peer's settings. Every start has an idempotency key. The
//! plain agent is measured while each system removes as many sessions as it takes in. Streamed turns are measured on
//! one node that removes nothing, and also on the previous release. When they are paced, the vendor sets the rate, so
//! systems are compared by processor time: that of the servers, and of the clients and the workers or the handler.
//!
//! A system that waited for its next turn would remove its backlog meanwhile. So each turn has a new system, which is
//! filled first. Every other round has the reverse order, which cancels out a steady drift of the machine's speed.
//!
//! `loadtest versus --work streamed` compares builds of Orchestra on the same sessions, in far less time.

mod events;
mod handler;
pub(crate) mod load;
pub(crate) mod orchestra;
pub(crate) mod report;
mod restate;
mod tls;
pub(crate) mod turn;
pub(crate) mod usage;
pub(crate) mod vendor;
pub(crate) mod work;

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum, value_parser};

use self::{
    load::CLIENTS_MAX,
    orchestra::{Orchestra, Setup, WEEK},
    report::Rounds,
    restate::Restate,
    turn::{Plan, Turn},
    vendor::Vendor,
    work::Workload,
};
use crate::{bench, line, program::Program};

/// Enough for every node to lead one.
pub(crate) const SHARDS: u16 = 4;
/// The fill of a system that needs no backlog.
pub(crate) const WARM_UP: Duration = Duration::from_secs(5);
/// Systems that a target compares are neighbours, so that the machine changes little between their turns.
const ORDER: [(Workload, Subject); 12] = [
    (Workload::Agent, Subject::NoRemoval),
    (Workload::Agent, Subject::OneNode),
    (Workload::Agent, Subject::Restate),
    (Workload::Agent, Subject::RestateThreeNodes),
    (Workload::Agent, Subject::ThreeNodes),
    (Workload::Agent, Subject::RestateUnsynced),
    (Workload::Streamed, Subject::Previous),
    (Workload::Streamed, Subject::OneNode),
    (Workload::Streamed, Subject::Restate),
    (Workload::Paced, Subject::Previous),
    (Workload::Paced, Subject::OneNode),
    (Workload::Paced, Subject::Restate),
];

#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    /// Restate's server, from `deploy/dev/peers.sh`. It looks for updates, unless this command runs in
    /// `deploy/dev/isolated.sh`.
    #[arg(long)]
    restate: Option<PathBuf>,
    /// The `orchestra` of the previous release, from `deploy/dev/previous.sh --release`.
    #[arg(long)]
    previous: Option<PathBuf>,
    /// Directory for data, on a real file system, not one in memory.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Concurrent clients. Each waits for its session, unless that is a slow one.
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..=i64::from(CLIENTS_MAX)))]
    clients: u16,
    /// Seconds for which a filled system is measured.
    #[arg(long, default_value_t = 45, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// Seconds for which ended sessions of the plain agent are kept. Filling a system takes these and `--seconds`.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(2..))]
    retention: u32,
    /// Rounds, in which each system has one turn with each of its workloads.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// Run only these workloads.
    #[arg(long, value_delimiter = ',', conflicts_with = "write")]
    work: Vec<Workload>,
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
    /// Orchestra on one node that keeps its sessions for a week; only with the plain agent.
    NoRemoval,
    /// The previous release on one node; only with streamed and paced turns.
    Previous,
    /// Restate on one node.
    Restate,
    /// Orchestra on three nodes; only with the plain agent.
    ThreeNodes,
    /// Restate on three nodes, with two copies of everything; only with the plain agent.
    RestateThreeNodes,
    /// The same without syncs to disk.
    RestateUnsynced,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::OneNode => "Orchestra, one node",
            Self::NoRemoval => "Orchestra, one node, no removal",
            Self::Previous => "previous release, one node",
            Self::Restate => "Restate, one node",
            Self::ThreeNodes => "Orchestra, three nodes",
            Self::RestateThreeNodes => "Restate, three nodes",
            Self::RestateUnsynced => "Restate, three nodes, no sync",
        }
    }

    fn nodes(self) -> usize {
        match self {
            Self::OneNode | Self::NoRemoval | Self::Previous | Self::Restate => 1,
            Self::ThreeNodes | Self::RestateThreeNodes | Self::RestateUnsynced => 3,
        }
    }

    fn is_restate(self) -> bool {
        matches!(self, Self::Restate | Self::RestateThreeNodes | Self::RestateUnsynced)
    }
}

impl PeersArgs {
    fn retention(&self) -> Duration {
        Duration::from_secs(self.retention.into())
    }

    fn plan(&self, workload: Workload) -> Plan {
        let measure = Duration::from_secs(self.seconds.into());
        // Until each run of Restate's cleaner finds the expired sessions of a whole interval.
        let fill = if workload == Workload::Agent { self.retention() + measure } else { WARM_UP };
        Plan { clients: self.clients, fill, measure }
    }

    fn restate(&self) -> anyhow::Result<&PathBuf> {
        self.restate.as_ref().context("name Restate's server with --restate, or other systems with --only")
    }

    fn previous(&self) -> anyhow::Result<&PathBuf> {
        let previous = self.previous.as_ref();
        previous.context("name the previous release with --previous, or other systems with --only")
    }

    /// The turns of a round.
    fn order(&self) -> anyhow::Result<Vec<(Workload, Subject)>> {
        let mut order = ORDER.to_vec();
        order.retain(|(workload, _)| self.work.is_empty() || self.work.contains(workload));
        order.retain(|(_, subject)| self.only.is_empty() || self.only.contains(subject));
        ensure!(!order.is_empty(), "no system of --only runs a workload of --work: --help says which do");
        Ok(order)
    }

    async fn turn(&self, workload: Workload, subject: Subject) -> anyhow::Result<Turn> {
        let (vendor, plan, nodes) = (Vendor::start(workload)?, self.plan(workload), subject.nodes());
        let is_removing = workload == Workload::Agent && subject != Subject::NoRemoval;
        // One run of the cleaner in each measurement is the fewest with which Restate removes what it takes in.
        let (retention, cleanup_interval) =
            if is_removing { (self.retention(), plan.measure) } else { (WEEK, WEEK) };
        let turn = if subject.is_restate() {
            let is_synced = subject != Subject::RestateUnsynced;
            let setup = restate::Setup { nodes, is_synced, retention, cleanup_interval };
            let system = Box::pin(Restate::start(self.restate()?, &self.directory, setup, &vendor)).await?;
            Box::pin(turn::take(system, &vendor, plan)).await?
        } else {
            let program = if subject == Subject::Previous { Some(self.previous()?) } else { None };
            let (hosts, setup) =
                (Box::new(Program::new(program)?), Setup { nodes, shards: SHARDS, retention });
            let system = Box::pin(Orchestra::start_on(hosts, &self.directory, setup, "", &vendor)).await?;
            Box::pin(turn::take(system, &vendor, plan)).await?
        };
        ensure!(!is_removing || turn.removed > 0.0, "it has removed nothing");
        Ok(turn)
    }

    /// The lines above the tables. Fails if a program that the turns need does not run.
    fn conditions(&self, order: &[(Workload, Subject)]) -> anyhow::Result<String> {
        let cores = std::thread::available_parallelism().map_or(0, std::num::NonZero::get);
        let mut lines = vec![
            format!("{cores} cores, shared by the load and the servers; {} build.", bench::build()),
            "Unless noted, all systems sync every commit to disk.".to_owned(),
            format!("{} clients; means of {} × {} s.", self.clients, self.rounds, self.seconds),
        ];
        if order.iter().any(|(_, subject)| subject.is_restate()) {
            let name = version(self.restate()?)?.replace("restate-server", "Restate");
            lines.push(format!("{name} is tuned for speed; partitions: {}.", restate::partitions()));
        }
        if order.iter().any(|(_, subject)| *subject == Subject::Previous) {
            lines.push(format!("The previous release is {}.", version(self.previous()?)?));
        }
        if order.iter().any(|(workload, _)| *workload == Workload::Agent) {
            lines.push(format!(
                "A session of the agent has {} steps and on average {} bytes of values, and is kept for {} s.\n\
                 It is measured after more than {} s of full load.",
                Workload::Agent.steps(),
                Workload::Agent.session_bytes(),
                self.retention,
                self.plan(Workload::Agent).fill.as_secs()
            ));
        }
        Ok(lines.join("\n"))
    }
}

/// The name and version of a program.
fn version(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Runs the comparison. Returns whether all targets were met.
pub(crate) async fn run(args: PeersArgs) -> anyhow::Result<bool> {
    let mut order = args.order()?;
    let conditions = args.conditions(&order)?;
    let mut rounds = Rounds::new();
    for round in 1..=args.rounds {
        line(format!("round {round} of {}\n{}", args.rounds, report::HEADER));
        for &(workload, subject) in &order {
            let turn = Box::pin(args.turn(workload, subject)).await;
            let turn = turn.with_context(|| format!("{}: {}", workload.name(), subject.name()))?;
            line(report::row(workload, subject, &[turn]));
            rounds.entry((workload, subject)).or_default().push(turn);
        }
        order.reverse();
    }
    let verdicts = report::verdicts(&rounds);
    let text = format!("{conditions}\n{}", report::tables(&rounds, &verdicts));
    line(format!("\n{text}"));
    if let Some(path) = &args.write {
        report::replace(path, &text)?;
    }
    Ok(verdicts.iter().all(|verdict| verdict.met))
}
