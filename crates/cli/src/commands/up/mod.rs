//! `up`: runs what a world file assigns to this machine.

mod assignment;
mod cluster;
mod keeper;
mod planned;
mod spare;

use std::{cell::RefCell, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use futures_util::future::join_all;
use server::config::World;
use tokio::time::Instant;

pub(super) use self::planned::{HEADER, Planned};
use self::{
    assignment::{Assignment, write},
    cluster::Fellows,
    keeper::Keeper,
};
use super::{
    node::stop_signal,
    regions::fleet::Probe,
    supervisor::{POLL_INTERVAL, Process, restart_exited, stop_all},
};
use crate::{
    output::{line, warn},
    systemd,
};

/// How long the processes get to stop beyond the times in `[node]`. A router takes up to 30 seconds.
const STOP_MARGIN: Duration = Duration::from_secs(35);
/// How much of that a handover may use, beyond the time for the calls in flight.
const HANDOVER_MARGIN: Duration = Duration::from_secs(15);
/// How long machines that are stopped together get to notice that of each other.
const SETTLE_TIME: Duration = Duration::from_millis(1_500);

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// World file (TOML): all regions and their hosts. The same on every machine. Changes take effect while `up` runs.
    file: PathBuf,
    /// This machine, as the file names it.
    #[arg(long)]
    host: String,
    /// Directory for the data and the derived configurations of all processes on this machine.
    #[arg(long, env = "ORCHESTRA_DATA_DIR", default_value = "orchestra-data")]
    data_dir: PathBuf,
    /// Start nothing: write the configurations, by default to the data directory, and print the command of each
    /// process. For other supervisors.
    #[arg(long, value_name = "DIR")]
    print: Option<Option<PathBuf>>,
}

pub(crate) async fn up(args: UpArgs) -> anyhow::Result<ExitCode> {
    // Before it is loaded, so that no change goes unnoticed.
    let content = std::fs::read(&args.file).ok();
    let world = World::load(&args.file)?;
    let data_dir = std::path::absolute(&args.data_dir).context("--data-dir")?;
    let machine = world.machine(&args.host, &data_dir).map_err(|error| anyhow!("--host: {error}"))?;
    if args.print.is_none() {
        // The nodes find these settings in their files, and cannot tell where they came from.
        world.shared().origins.notes().iter().for_each(line);
    }
    world.warnings().iter().for_each(|warning| warn(warning));
    let (name, assignment) = (machine.name.clone(), Assignment::new(world, Some(machine)));
    let retiring = assignment.leftovers(&data_dir);
    if let Some(directory) = &args.print {
        let directory = std::path::absolute(directory.as_ref().unwrap_or(&data_dir)).context("--print")?;
        let planned = assignment.plan(&directory)?;
        write(&planned)?;
        planned.iter().for_each(|planned| line(command_line(&planned.process)));
        return Ok(ExitCode::SUCCESS);
    }
    let mut planned = assignment.prepare(&data_dir)?;
    for (name, config) in &retiring {
        planned.push(assignment.plan_node(name, config, &data_dir)?);
    }
    // Before the files are written, because another `up` may be using them.
    planned.iter().try_for_each(|planned| planned.process.check_addresses())?;
    write(&planned)?;
    let (stop, processes) = (stop_signal()?, RefCell::default());
    let mut keeper =
        Keeper { file: args.file, host: args.host, data_dir, processes: &processes, assignment, retiring };
    planned.into_iter().try_for_each(|planned| keeper.start(planned.process, &name))?;
    systemd::ready("supervising");
    tokio::select! {
        () = stop.cancelled() => {}
        failed = restart_forever(&processes) => return failed,
        never = Box::pin(keeper.run(content)) => match never {},
    }
    let grace = Box::pin(prepare_stop(&keeper)).await?;
    let killed = stop_all(&mut processes.take(), grace).await?;
    if !killed.is_empty() {
        bail!("killed {}, which had not stopped yet", killed.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

async fn restart_forever(processes: &RefCell<Vec<Process>>) -> anyhow::Result<ExitCode> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        restart_exited(&mut processes.borrow_mut(), true)?;
    }
}

/// Hands the sessions over, unless a further signal comes. Returns how long the processes then get to stop.
async fn prepare_stop(keeper: &Keeper<'_>) -> anyhow::Result<Duration> {
    let (hurry, began, node) = (stop_signal()?, Instant::now(), &keeper.assignment.world.shared().node);
    let drain = Duration::from_secs(node.drain_seconds.min(u32::MAX.into()));
    let names = keeper.assignment.nodes.keys().chain(keeper.retiring.keys());
    let holders = names.filter(|name| name.starts_with("sessions-"));
    let holders: Vec<Fellows> = holders.filter_map(|name| keeper.fellows(name).ok()).collect();
    match hurry.run_until_cancelled(tokio::time::timeout(drain + HANDOVER_MARGIN, hand_over(&holders))).await
    {
        None => return Ok(Duration::ZERO),
        Some(Err(_)) => warn("stopping although the handover has not finished"),
        Some(Ok(())) => {}
    }
    Ok((drain + Duration::from_secs(node.lame_duck_seconds) + STOP_MARGIN).saturating_sub(began.elapsed()))
}

/// Moves the sessions of every owner that would lose its quorum with this machine.
async fn hand_over(holders: &[Fellows]) {
    let announced = holders.iter().map(|fellows| async move {
        let Probe::Member(own) = fellows.ask_own().await else { return false };
        // An owner that needs this node goes on serving until the handover begins.
        if !(spare::is_owner(&own) && spare::is_indispensable(&own)) {
            fellows.announce(true).await;
        }
        spare::is_owner(&own)
    });
    if !join_all(announced).await.contains(&true) {
        return;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    for error in join_all(holders.iter().map(Fellows::hand_over)).await.into_iter().filter_map(Result::err) {
        warn(&format!("stopping without a handover: {error:#}"));
    }
}

/// The command of a process, as a shell reads it.
fn command_line(process: &Process) -> String {
    let words = process.args.iter().map(|word| {
        let word = word.to_string_lossy();
        let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
        if is_plain { word.into_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    });
    format!("orchestra {}", words.collect::<Vec<_>>().join(" "))
}
