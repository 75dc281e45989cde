//! Three regions as an operator runs them: `up` on each host, one world file, TLS, tokens, QUIC and default settings.
//! Clients and workers know only the routers. The regions are 80 ms apart in an emulated network, which needs root.
//!
//! | checked in every run | by |
//! |---|---|
//! | what a client was told still holds after each fault, and in the end | `promises.rs` |
//! | starts, decisions, deletions, tokens, locks, conversations, memory, calls, budgets, streams | `clients/` |
//! | a region that is cut off acknowledges nothing but `local` sessions, and lists those as orphans | `story.rs` |
//! | the status shows each loss; the world gets over it without a command | `story.rs` |
//! | every region runs the latest workflow, and keeps the names that are first used there | `service.rs` |
//!
//! `faults.rs` lists the faults. `targets.rs` measures the same world.

mod call;
mod clients;
mod drill;
mod faults;
mod hosts;
mod load;
mod moves;
mod promises;
mod service;
mod status;
mod story;
mod suite;
pub mod targets;
mod vendor;
mod wait;

use std::path::PathBuf;

use clap::ValueEnum as _;
use futures_util::{FutureExt as _, future::try_join};

use self::{clients::Clients, hosts::Hosts, load::Load, story::Story};
pub use self::{faults::Fault, suite::Suite};
use crate::{
    Verdict,
    cluster::Run,
    report::{self, Injected, Report},
    scratch,
};

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// Chooses the regions that fail, the details of each fault, and what the clients do.
    pub seed: u64,
    /// Number of hosts in each region: 1 or 3.
    pub nodes: usize,
    /// The faults, in their order.
    pub faults: Vec<Fault>,
    /// The program of the previous release, if the world begins with that and is upgraded before the first fault.
    pub previous: Option<PathBuf>,
}

impl Options {
    fn repro_command(&self) -> String {
        let names = self.faults.iter().filter_map(Fault::to_possible_value);
        let faults = names.map(|value| value.get_name().to_owned()).collect::<Vec<_>>().join(",");
        let previous = self.previous.as_ref().map(|program| format!(" --previous {}", program.display()));
        let (seed, nodes, previous) = (self.seed, self.nodes, previous.unwrap_or_default());
        format!("chaos world --seed {seed} --nodes {nodes} --faults {faults}{previous}")
    }
}

/// Runs the faults once. The first violation ends the run. Returns `None` where the machine does not support it.
///
/// # Errors
///
/// The network or the directory of the run cannot be set up.
pub async fn run(options: &Options) -> anyhow::Result<Option<Run>> {
    let Options { seed, nodes, .. } = *options;
    let temp = scratch::directory("world")?;
    let Some(mut hosts) = Hosts::prepare(temp.path(), seed, nodes).await? else { return Ok(None) };
    let (load, mut faults) = (Load::new(hosts.access(), seed)?, Vec::new());
    let checked = check(options, &mut hosts, &load, &mut faults).boxed_local().await;
    drop(hosts);

    let again = options.repro_command();
    let (operations, seconds) = (load.history.operations(), load.history.now().as_secs_f64());
    let mut verdict = Verdict::default();
    verdict.lines.push(format!("seed {seed}, 3 regions, clusters of {nodes}, {seconds:.0} s"));
    let line = |fault: &Injected| format!("  {:.1} s to {:.1} s: {}", fault.from_s, fault.to_s, fault.fault);
    verdict.lines.extend(faults.iter().map(line));
    verdict.lines.push(load.summary());
    verdict.record_error(checked);
    if !verdict.passed() {
        verdict.lines.push(format!("repeat with: {again}"));
        load.history.write(&temp.path().join("history.jsonl"))?;
    }
    let verdict = scratch::keep_if_failed(verdict, temp);
    let report = Report {
        scenario: "world".to_owned(),
        seed,
        nodes,
        again,
        passed: verdict.passed(),
        violations: verdict.violations.clone(),
        kept: verdict.kept.clone(),
        seconds,
        operations: operations.len() as u64,
        during_faults: report::share_during(&operations, &faults),
        faults,
        series: report::series(&operations),
        ..Report::default()
    };
    Ok(Some(Run { verdict, report }))
}

/// All clients share one task with the story, so the first error ends them all.
async fn check(
    options: &Options,
    hosts: &mut Hosts,
    load: &Load,
    faults: &mut Vec<Injected>,
) -> anyhow::Result<()> {
    load.is_finalized.set(options.previous.is_none());
    hosts.found(options.previous.as_deref()).await?;
    status::until_no_problems(load).await?;
    let clients = Clients::set_up(load, hosts.vendor_log()).boxed_local().await?;
    let mut story = Story::new(options.seed, hosts, load, &clients, faults);
    let told = async {
        story.tell(&options.faults).await?;
        load.has_stopped.set(true);
        anyhow::Ok(())
    };
    let checked = async {
        try_join(told.boxed_local(), clients.run().boxed_local()).await?;
        clients.judge().await
    };
    tokio::select! {
        checked = checked.boxed_local() => checked,
        ended = clients.serve().boxed_local() => anyhow::bail!("a worker gave up: {ended:?}"),
    }
}
