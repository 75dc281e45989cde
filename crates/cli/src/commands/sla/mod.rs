//! `sla`.

mod billing;
mod period;
mod report;

use std::process::ExitCode;

use api::sla::{self, Alert};
use clap::Subcommand;

pub(super) use self::report::percent;
use super::merged::{in_region, warn_of_missing};
use crate::{
    Remote,
    output::{Format, fitted_table, json as print_json, line, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show every objective: target, current value, percentiles, failures (which have no duration and do not
    /// count towards percentiles), the remaining error budget, and when it runs out at the rate of the last
    /// hour; then outages and cost. Without a period, each objective has its own window, and outages and cost are
    /// those of this month. A router shows the total of all regions, and each region. Exit code 4 if an objective is
    /// breached, a region is missing, or health is failing and the period has not ended.
    Report(report::ReportArgs),
    /// Show cost, tokens and sessions in groups, and their total; by default for this month. Exit code 4 if a region
    /// is missing.
    Cost(billing::CostArgs),
    /// List every call of a model with its tokens, its cost and the source of its price; by default for this month.
    /// Calls are kept for this month and the two before. `--output json` prints one object per line.
    Calls(billing::CallsArgs),
    /// Write a tenant's statement for a month: objectives, uptime, outages, sessions and cost.
    Statement(billing::StatementArgs),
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
    match command {
        Command::Report(args) => return report::run(args).await,
        Command::Cost(args) => return billing::cost(args).await,
        Command::Calls(args) => billing::calls(args).await?,
        Command::Statement(args) => billing::statement(args).await?,
        Command::Alerts { active, remote } => return alerts(active, &remote).await,
        Command::Rules { remote } => line(remote.client()?.call(&sla::RULES).text().await?.trim_end()),
    }
    Ok(ExitCode::SUCCESS)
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
