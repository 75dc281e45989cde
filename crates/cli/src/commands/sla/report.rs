//! `sla report`.

use std::process::ExitCode;

use api::{
    display::{dollars, duration},
    sla::{self, Condition, Outcome, ReportQuery, ServiceLevels, State},
};
use clap::Args;

use super::{billing::print_caveats, period::Scope};
use crate::{
    Remote,
    client::Reply,
    commands::merged::{in_region, warn_of_missing},
    output::{Format, file_content, json as print_json, line, table, text},
};

#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    scope: Scope,
    /// Print the objectives, all series, the outages and the total cost as CSV, for a spreadsheet.
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn run(ReportArgs { scope, csv, remote }: ReportArgs) -> anyhow::Result<ExitCode> {
    let Scope { window, month, since, until, tenant } = scope;
    let query = ReportQuery { window: window.or(month), since, until, tenant, format: None };
    let Reply { body: report, json } = remote.client()?.call(&sla::REPORT).query(&query).send().await?;
    if csv {
        file_content(&report.to_csv());
    } else if remote.output == Format::Json {
        print_json(&json);
    } else {
        print_objectives(&report);
        print_period(&report);
        print_health(&report);
    }
    let mut outcomes =
        report.objectives.iter().chain(report.regions.iter().flat_map(|region| &region.objectives));
    // Health is about now, so it says nothing about a period that has ended.
    let is_past = report.period.as_ref().is_some_and(|period| period.past);
    let missed = outcomes.any(|outcome| outcome.state == State::Breached)
        || !report.missing_regions.is_empty()
        || (report.health.state == Condition::Failing && !is_past);
    Ok(if missed { ExitCode::from(4) } else { ExitCode::SUCCESS })
}

fn print_objectives(report: &ServiceLevels) {
    table(&OUTCOME_TITLES, report.objectives.iter().map(outcome_row));
    if !report.regions.is_empty() {
        let rows = report.regions.iter().flat_map(|region| {
            let measured = region.objectives.iter().filter(|outcome| outcome.n > 0);
            measured.map(|outcome| region_row(&region.region, outcome))
        });
        table(&REGION_TITLES, rows);
    }
    warn_of_missing(&report.missing_regions, "measurements");
}

/// Prints outages and cost. A node of the previous release reports neither.
fn print_period(report: &ServiceLevels) {
    let Some(period) = &report.period else { return };
    let name = text(&period.name);
    if let Some(minutes) = report.downtime_minutes {
        line(format!("downtime ({name}): {minutes:.2} min"));
    }
    for outage in &report.outages {
        let until = if outage.open { "now".to_owned() } else { text(&outage.until) };
        let what = in_region("outage", outage.region.as_deref());
        line(format!("{what}: {:.2} min, from {} until {until}", outage.minutes, text(&outage.from)));
    }
    for takeover in &report.takeovers {
        let what = in_region("forced takeover", takeover.region.as_deref());
        let lost = takeover.lost_sessions.map_or_else(|| "unknown".to_owned(), |count| count.to_string());
        line(format!("{what} at {}; sessions that lost changes: {lost}", text(&takeover.at)));
    }
    if let Some(cost) = &report.cost {
        let (total, tokens) = (dollars(cost.cost_microusd), cost.tokens_in.saturating_add(cost.tokens_out));
        line(format!("total cost ({name}): {total} for {tokens} tokens; `orchestra sla cost` has the parts"));
        print_caveats(cost);
    }
}

fn print_health(report: &ServiceLevels) {
    for reason in &report.health.reasons {
        line(format!("{}: {}", text(&reason.state), in_region(&reason.message, reason.region.as_deref())));
    }
    for period in &report.maintenance {
        let now = if period.now { "maintenance now" } else { "maintenance" };
        line(format!("{now}: {}", text(&period.when)));
    }
    for node in &report.nodes_missing {
        line(format!("node {node} did not respond: its own measurements are missing"));
    }
}

const REGION_TITLES: [&str; 10] =
    ["region", "objective", "", "target", "now", "P50", "P95", "P99", "n", "failed"];

fn region_row(region: &str, outcome: &Outcome) -> [String; REGION_TITLES.len()] {
    let [name, state, target, now, p50, p95, p99, count, failed, ..] = outcome_row(outcome);
    [text(region), name, state, target, now, p50, p95, p99, count, failed]
}

const OUTCOME_TITLES: [&str; 15] = [
    "objective",
    "",
    "target",
    "now",
    "P50",
    "P95",
    "P99",
    "n",
    "failed",
    "compliance",
    "budget left",
    "burn 1h",
    "exhausted in",
    "worst minute (1h)",
    "window",
];

fn outcome_row(outcome: &Outcome) -> [String; OUTCOME_TITLES.len()] {
    let number = if outcome.unit == "share" { percent } else { duration };
    let state = match outcome.state {
        State::Met => "met",
        State::Breached => "breached",
        State::InsufficientData => "insufficient data",
    };
    let worst = outcome.worst_minute.as_ref();
    [
        text(&outcome.name),
        text(state),
        text(&format!("{} {} {}", outcome.statistic, outcome.comparator, number(outcome.target))),
        text(&outcome.value.map(number)),
        text(&outcome.p50.map(duration)),
        text(&outcome.p95.map(duration)),
        text(&outcome.p99.map(duration)),
        text(&outcome.n),
        text(&outcome.failed),
        text(&outcome.compliance.map(percent)),
        text(&outcome.budget_left.map(percent)),
        text(&outcome.burn_rate.map(|burn| format!("{burn:.2}"))),
        text(&outcome.exhausted_in_seconds.map(|seconds| duration(1e3 * seconds))),
        text(&worst.map(|worst| format!("{} of {} at {}", number(worst.value), worst.n, minute(&worst.at)))),
        text(&outcome.window),
    ]
}

/// Formats a timestamp as the time of day in UTC, to the minute.
fn minute(at: &str) -> String {
    at.get(11..16).map_or_else(|| at.to_owned(), |time| format!("{time} UTC"))
}

pub(crate) fn percent(share: f64) -> String {
    format!("{:.2} %", 100.0 * share)
}
