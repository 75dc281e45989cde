//! Three regions as one system: clients and workers know only the routers, while regions are drained, lost and come
//! back. Everything runs on loopback, so no run needs root.
//!
//! | checked in every run | by |
//! |---|---|
//! | acknowledged sessions complete; a repeated start is one session; a start without a key is near | `starts.rs` |
//! | workers finish every task, keep to their capacity, and get nothing from a paused queue | `workers.rs` |
//! | a schedule fires once, a lock has one holder, and all sessions share one memory | `home.rs` |
//! | event streams deliver each event once, in order, to the end | `streams.rs` |
//! | routers report outages and all regions; only faults change an epoch | `status.rs` |
//! | a region comes back by itself and keeps its orphans; a new workflow reaches every region | `story.rs` |

mod home;
mod load;
mod regions;
mod starts;
mod status;
mod story;
mod streams;
mod suite;
mod wait;
mod workers;

use std::path::Path;

use futures_util::{FutureExt as _, future::try_join_all};

pub use self::suite::Suite;
use self::{load::Load, regions::Regions, story::Story, workers::Workers};
use crate::{
    Verdict,
    cluster::Run,
    launcher::NAMES,
    report::{self, Injected, Report},
    scratch,
};

/// The parameters of a run.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Chooses the regions that fail, how they fail, and when.
    pub seed: u64,
    /// Size of every cluster and of the witness: 1 or 3.
    pub nodes: usize,
    /// Whether to leave out the drain and the fail-back.
    pub short: bool,
}

/// Runs the story once. The first violation ends it.
///
/// # Errors
///
/// The directory of the run cannot be written.
pub async fn run(options: Options) -> anyhow::Result<Run> {
    let Options { seed, nodes, short } = options;
    let temp = scratch::directory("world")?;
    let (load, mut faults) = (Load::new()?, Vec::new());
    let checked = check(temp.path(), options, &load, &mut faults).boxed_local().await;

    let again = format!("chaos world --seed {seed} --nodes {nodes}{}", if short { " --short" } else { "" });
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
    Ok(Run { verdict, report })
}

/// All clients share one task with the story, so the first error ends them all, and then the processes.
async fn check(
    directory: &Path,
    options: Options,
    load: &Load,
    faults: &mut Vec<Injected>,
) -> anyhow::Result<()> {
    let mut regions = Regions::start(directory, options.nodes, &load.routers).boxed_local().await?;
    status::until_no_problems(load).await?;
    for workflow in [starts::workflow(1), streams::workflow()] {
        load.post(0, "/v1/workflows", &workflow).await?;
    }
    home::set_up(load).await?;
    let workers = Workers::set_up(load).await?;
    // Workflows, schedules, memory and limits are acknowledged before another region has them.
    regions.until_copied().await?;

    let mut story = Story::new(options, &mut regions, load, faults).await?;
    let mut clients = vec![story.run().boxed_local(), home::use_lock(load).boxed_local()];
    clients.push(home::use_memory(load).boxed_local());
    for region in 0..NAMES.len() {
        clients.push(starts::repeat_starts(load, region).boxed_local());
        clients.push(streams::follow_sessions(load, region).boxed_local());
    }
    let checked = async {
        try_join_all(clients).await?;
        workers.judge(load).await?;
        home::judge_schedule(load).await?;
        streams::judge(load)
    };
    tokio::select! {
        checked = checked.boxed_local() => checked,
        ended = workers.serve(load).boxed_local() => anyhow::bail!("a worker gave up: {ended:?}"),
    }
}
