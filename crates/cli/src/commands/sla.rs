//! `sla`.

use std::process::ExitCode;

use api::sla::{self, Alert, Outcome, ReportQuery, State};
use clap::Subcommand;

use super::merged::{in_region, warn_of_missing};
use crate::{
    Remote,
    client::Reply,
    output::{Format, file_content, fitted_table, json as print_json, line, table, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show every objective: target, current value, percentiles, failures (which have no duration and do not
    /// count towards percentiles), the remaining error budget, and when it runs out at the rate of the last
    /// hour. A router shows the total of all regions, and each region. Exit code 4 if an objective is breached,
    /// or a region is missing.
    Report {
        /// Use this window for all objectives instead of their own: 1m, 5m, 30m, 1h, 6h, 24h, 3d, 30d or month (of
        /// the calendar, UTC).
        #[arg(long)]
        window: Option<String>,
        /// Print the objectives and all series as CSV, for a spreadsheet.
        #[arg(long, conflicts_with = "output")]
        csv: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show every alert rule and its state. Needs an admin token if the cluster uses tokens. Exit code 4 if
    /// an alert is firing, or a region is missing.
    Alerts {
        /// Only alerts that are pending, firing or resolved.
        #[arg(long)]
        active: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Print Prometheus rules for the cluster's objectives: the share that misses each target, and alerts on
    /// the burn rate (14.4 over 1 h and 5 min; 6 over 6 h and 30 min; 1 over 3 d and 6 h).
    Rules {
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (window, csv, remote) = match command {
        Command::Report { window, csv, remote } => (window, csv, remote),
        Command::Alerts { active, remote } => return alerts(active, &remote).await,
        Command::Rules { remote } => {
            line(remote.client()?.call(&sla::RULES).text().await?.trim_end());
            return Ok(ExitCode::SUCCESS);
        }
    };
    let Reply { body: report, json } =
        remote.client()?.call(&sla::REPORT).query(&ReportQuery { window, format: None }).send().await?;
    if csv {
        file_content(&report.to_csv());
    } else if remote.output == Format::Json {
        print_json(&json);
    } else {
        table(&OUTCOME_TITLES, report.objectives.iter().map(outcome_row));
        if !report.regions.is_empty() {
            let rows = report.regions.iter().flat_map(|region| {
                let measured = region.objectives.iter().filter(|outcome| outcome.n > 0);
                measured.map(|outcome| region_row(&region.region, outcome))
            });
            table(&REGION_TITLES, rows);
        }
        warn_of_missing(&report.missing_regions, "measurements");
        for reason in &report.health.reasons {
            line(format!(
                "{}: {}",
                text(&reason.state),
                in_region(&reason.message, reason.region.as_deref())
            ));
        }
        for period in &report.maintenance {
            let now = if period.now { "maintenance now" } else { "maintenance" };
            line(format!("{now}: {}", text(&period.when)));
        }
        for node in &report.nodes_missing {
            line(format!("node {node} did not respond: its own measurements are missing"));
        }
    }
    let mut outcomes =
        report.objectives.iter().chain(report.regions.iter().flat_map(|region| &region.objectives));
    let missed =
        outcomes.any(|outcome| outcome.state == State::Breached) || !report.missing_regions.is_empty();
    Ok(if missed { ExitCode::from(4) } else { ExitCode::SUCCESS })
}

async fn alerts(active: bool, remote: &Remote) -> anyhow::Result<ExitCode> {
    let mut reply = remote.client()?.call(&sla::ALERTS).send().await?;
    let shown = reply.take_json_list("alerts").into_iter().zip(&reply.body.alerts);
    let shown = shown.filter(|(_, alert)| !active || alert.state != "inactive");
    if remote.output == Format::Json {
        reply.json["alerts"] = shown.map(|(json, _)| json).collect();
        print_json(&reply.json);
    } else {
        let columns = fitted_table(&ALERT_TITLES, shown.map(|(_, alert)| alert_row(alert)));
        // A terminal rarely has room for the last column, whose links matter when an alert fires.
        if columns < ALERT_TITLES.len() {
            for alert in reply.body.alerts.iter().filter(|alert| alert.state == "firing") {
                alert.runbook_url.iter().for_each(|url| line(text(url)));
            }
        }
        warn_of_missing(&reply.body.missing_regions, "alerts");
    }
    let fires = reply.body.alerts.iter().any(|alert| alert.state == "firing")
        || !reply.body.missing_regions.is_empty();
    Ok(if fires { ExitCode::from(4) } else { ExitCode::SUCCESS })
}

const ALERT_TITLES: [&str; 9] =
    ["alert", "severity", "", "since", "value", "now", "when", "action", "runbook"];

fn alert_row(alert: &Alert) -> [String; ALERT_TITLES.len()] {
    let Alert { alert, region, severity, state, since, value, now, when, action, runbook_url, .. } = alert;
    [
        in_region(alert, region.as_deref()),
        text(severity),
        text(state),
        text(since),
        text(value),
        text(now),
        text(when),
        text(action),
        text(runbook_url),
    ]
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

pub(super) fn percent(share: f64) -> String {
    format!("{:.2} %", 100.0 * share)
}

/// Formats milliseconds for display.
pub(super) fn duration(ms: f64) -> String {
    if ms < 1_000.0 {
        format!("{ms:.1} ms")
    } else if ms < 120_000.0 {
        format!("{:.1} s", ms / 1_000.0)
    } else if ms < 7_200_000.0 {
        format!("{:.1} min", ms / 60_000.0)
    } else if ms < 172_800_000.0 {
        format!("{:.1} h", ms / 3_600_000.0)
    } else {
        format!("{:.1} d", ms / 86_400_000.0)
    }
}
