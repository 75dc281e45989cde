//! `schedules`.

use std::process::ExitCode;

use anyhow::Context as _;
use api::schedules::{self, LastSlot, ListQuery, ScheduleInfo, SetBody};
use clap::{Args, Subcommand};
use serde_json::json;

use super::{
    arguments::key_value,
    pages::{PAGE_SIZE, raw_entries},
};
use crate::{
    Remote,
    client::{Client, Problem, Reply, random_key},
    output::{Format, json, line, message, table, text},
};

const COLUMNS: [&str; 7] = ["schedule", "cron", "time zone", "workflow", "next", "last", "session"];

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the schedules.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// Start sessions of a workflow at certain times. A schedule that exists keeps the settings that you do not name.
    Set(SetArgs),
    /// Show a schedule, and what became of its last slot.
    Show(Named),
    /// Pause a schedule.
    Pause(Named),
    /// Resume a schedule with its next slot from now on.
    Resume(Named),
    /// Start a session of a schedule now, and print its id. The schedule keeps its slots.
    Run(Named),
    /// Delete a schedule. The sessions that it has started remain.
    Delete(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    /// Name of the schedule.
    name: String,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the schedule.
    name: String,
    /// When: minute, hour, day of the month, month, day of the week. `0 2 * * MON-FRI` is 2:00 from Monday to Friday.
    /// With six fields, the first is the second.
    #[arg(long)]
    cron: String,
    /// IANA name of the time zone, such as Europe/Berlin. Default: UTC.
    #[arg(long)]
    time_zone: Option<String>,
    /// Name of the workflow. Each session has the version that is current at its start.
    #[arg(long)]
    workflow: String,
    /// Input of the sessions, as JSON. Default: {}.
    #[arg(long)]
    input: Option<String>,
    /// Label to find the sessions by, as key=value. May be repeated. They also have the labels `schedule` and `slot`.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// `geo` for sessions that survive the loss of a region. Default: what the workflow says.
    #[arg(long, value_parser = ["local", "geo"])]
    durability: Option<String>,
    /// Start a session even if the previous one has not ended.
    #[arg(long)]
    overlap: bool,
    /// Skip slots that are more than 60 s late, for example because the cluster was down. By default, one session makes
    /// up for them.
    #[arg(long)]
    skip_missed: bool,
    /// End the schedule once it has started this many sessions, counted from its creation. Default: no end. Skipped
    /// slots do not count.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    max_runs: Option<u64>,
    /// Give the settings that you do not name their defaults, and remove other labels and the budget.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    remote: Remote,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { remote } => list(&remote).await?,
        Command::Set(set) => {
            let client = set.remote.client()?;
            let before = if set.replace { None } else { existing(&client, &set.name).await? };
            let schedule = settings(&set, before)?;
            show(&set.remote, &client.call(&schedules::SET).path(set.name).body(&schedule).send().await?);
        }
        Command::Show(Named { name, remote }) => {
            let schedule = remote.client()?.call(&schedules::GET).path(name).send().await?;
            match remote.output {
                Format::Json => json(&schedule.json),
                Format::Table | Format::Markdown => {
                    table(&COLUMNS, [row(&schedule.body)]);
                    if let [_, later @ ..] = &schedule.body.next_slots[..]
                        && !later.is_empty()
                    {
                        line(format!("then: {}", later.iter().map(text).collect::<Vec<_>>().join(", ")));
                    }
                    if let Some(LastSlot { at, reason: Some(reason), .. }) = &schedule.body.last_slot {
                        line(format!("no session at {}: {}", text(at), message(reason)));
                    }
                }
            }
        }
        Command::Pause(Named { name, remote }) => {
            show(&remote, &remote.client()?.call(&schedules::PAUSE).path(name).send().await?);
        }
        Command::Resume(Named { name, remote }) => {
            show(&remote, &remote.client()?.call(&schedules::RESUME).path(name).send().await?);
        }
        Command::Run(Named { name, remote }) => {
            let client = remote.client()?;
            let run = client.call(&schedules::RUN).path(name).idempotency_key(&random_key());
            let run = run.send_with_retries().await?;
            match remote.output {
                Format::Json => json(&run.json),
                Format::Table | Format::Markdown => line(run.body.session),
            }
        }
        Command::Delete(Named { name, remote }) => {
            remote.client()?.call(&schedules::DELETE).path(&name).send().await?;
            line(format!("deleted {name}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn existing(client: &Client, name: &str) -> anyhow::Result<Option<ScheduleInfo>> {
    match client.call(&schedules::GET).path(name).send().await {
        Ok(reply) => Ok(Some(reply.body)),
        Err(error) if error.downcast_ref::<Problem>().is_some_and(|problem| problem.code == "not_found") => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The settings that the command names, and otherwise those from before.
fn settings(set: &SetArgs, before: Option<ScheduleInfo>) -> anyhow::Result<SetBody> {
    let before = before.as_ref();
    let input = match &set.input {
        Some(input) => workflow::json::parse(input.as_bytes()).context("--input: expected JSON")?,
        None => before.map_or_else(|| json!({}), |before| before.input.clone()),
    };
    let time_zone = set.time_zone.as_deref().or_else(|| Some(&before?.time_zone));
    let labels = before.map(|before| before.labels.clone()).unwrap_or_default();
    // A schedule shows its budget with the fields of a request.
    let budget = serde_json::to_value(before.map(|before| &before.budget))?;
    Ok(SetBody {
        cron: set.cron.clone(),
        time_zone: time_zone.unwrap_or("UTC").to_owned(),
        workflow: set.workflow.clone(),
        input,
        labels: labels.into_iter().chain(set.labels.iter().cloned()).collect(),
        budget: serde_json::from_value(budget)?,
        durability: set.durability.clone().or_else(|| before?.durability.as_deref().map(str::to_owned)),
        overlap: set.overlap || before.is_some_and(|before| before.overlap),
        skip_missed: set.skip_missed || before.is_some_and(|before| before.skip_missed),
        max_runs: set.max_runs.or_else(|| Some(before?.max_runs)).unwrap_or(0).into(),
    })
}

async fn list(remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let (mut schedules, mut raw, mut cursor) = (Vec::new(), Vec::new(), None);
    loop {
        let page =
            client.call(&schedules::LIST).query(&ListQuery { limit: PAGE_SIZE, cursor }).send().await?;
        super::merged::warn_of_missing(&page.body.missing_regions, "schedules");
        schedules.extend(page.body.schedules);
        raw.extend(raw_entries(page.json, "schedules"));
        cursor = page.body.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    match remote.output {
        Format::Json => json(&json!({"schedules": raw})),
        Format::Table | Format::Markdown => table(&COLUMNS, schedules.iter().map(row)),
    }
    Ok(())
}

fn row(schedule: &ScheduleInfo) -> [String; COLUMNS.len()] {
    [
        super::merged::in_region(&schedule.name, schedule.region.as_deref()),
        text(&schedule.cron),
        text(&schedule.time_zone),
        text(&schedule.workflow),
        text(&schedule.next_slot),
        text(&schedule.last_slot.as_ref().map(|slot| &slot.result)),
        text(&schedule.session),
    ]
}

/// Prints when the next session starts.
fn show(remote: &Remote, reply: &Reply<ScheduleInfo>) {
    let (schedule, name) = (&reply.body, text(&reply.body.name));
    match (remote.output, &schedule.next_slot) {
        (Format::Json, _) => json(&reply.json),
        _ if schedule.paused => line(format!("{name} is paused")),
        (_, None) => line(format!("{name} has ended after {} sessions", schedule.started)),
        (_, Some(slot)) => line(format!("{name}: next session at {}", text(slot))),
    }
}
