//! `sla cost`, `sla calls` and `sla statement`.

use std::{path::PathBuf, process::ExitCode};

use api::{
    cost::{self, BilledCall, BilledCallsQuery, CostFigures, CostQuery, CostReport},
    display::{dollars, duration},
    sla::{Cost, ReportFormat},
    statement::{self, StatementFormat, StatementQuery},
};
use clap::{Args, ValueEnum};

use super::period::{Scope, month};
use crate::{
    Remote,
    client::Reply,
    commands::{merged::warn_of_missing, save},
    output::{Format, file_content, json as print_json, line, table, text, warn},
};

#[derive(Debug, Args)]
pub(crate) struct CostArgs {
    #[command(flatten)]
    scope: Scope,
    /// Group by any of tenant, workflow, version, root_workflow (cost with children), role, provider, model, region,
    /// day, and label:NAME for a label in `sla.labels`, comma-separated.
    #[arg(long, default_value = "workflow")]
    by: Vec<String>,
    /// Only the sessions of this workflow, without their children.
    #[arg(long)]
    workflow: Option<String>,
    /// Only the calls of agents with this role.
    #[arg(long)]
    role: Option<String>,
    /// Only the calls of this provider.
    #[arg(long)]
    provider: Option<String>,
    /// Only the calls of this model.
    #[arg(long)]
    model: Option<String>,
    /// Print CSV, for a spreadsheet.
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn cost(args: CostArgs) -> anyhow::Result<ExitCode> {
    let CostArgs { scope, by, workflow, role, provider, model, csv, remote } = args;
    let Scope { window, month, since, until, tenant } = scope;
    let (window, by, format) = (window.or(month), Some(by.join(",")), csv.then_some(ReportFormat::Csv));
    let query = CostQuery { window, since, until, by, tenant, workflow, role, provider, model, format };
    let client = remote.client()?;
    let call = client.call(&cost::REPORT).query(&query);
    if csv {
        file_content(call.text().await?.as_bytes());
        return Ok(ExitCode::SUCCESS);
    }
    let Reply { body: report, json } = call.send().await?;
    match remote.output {
        Format::Json => print_json(&json),
        Format::Table | Format::Markdown => print_cost(&report),
    }
    warn_of_missing(&report.missing_regions, "calls");
    Ok(if report.missing_regions.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(4) })
}

fn print_cost(report: &CostReport) {
    let has_sessions = report.groups.first().map_or(&report.total, |group| &group.figures).sessions.is_some();
    let mut titles: Vec<&str> = report.by.iter().map(String::as_str).collect();
    titles.extend(["cost", "calls", "tokens in", "tokens out", "cached", "reasoning"]);
    if has_sessions {
        titles.extend(["started", "completed", "failed", "canceled", "P50", "P95"]);
    }
    let row = |mut cells: Vec<String>, CostFigures { cost, sessions }: &CostFigures| {
        cells.push(dollars(cost.cost_microusd));
        let counts = [cost.calls, cost.tokens_in, cost.tokens_out, cost.tokens_cached, cost.tokens_reasoning];
        cells.extend(counts.iter().map(text));
        if let Some(sessions) = sessions.filter(|_| has_sessions) {
            cells.extend(
                [sessions.started, sessions.completed, sessions.failed, sessions.canceled].iter().map(text),
            );
            cells.extend([sessions.p50, sessions.p95].map(|ms| text(&ms.map(duration))));
        }
        cells
    };
    let key = |group: &cost::CostGroup| report.by.iter().map(|name| text(&group.key.get(name))).collect();
    let groups = report.groups.iter().map(|group| row(key(group), &group.figures));
    let total = (0..report.by.len()).map(|column| if column == 0 { "total" } else { "" }.to_owned());
    line(format!("from {} until {}", text(&report.period.since), text(&report.period.until)));
    table(&titles, groups.chain([row(total.collect(), &report.total)]));
    print_caveats(&report.total.cost);
}

/// Says why a cost may differ from a vendor's bill, and what the cache has saved.
pub(super) fn print_caveats(cost: &Cost) {
    let counts = [
        (
            "unpriced calls",
            cost.unpriced_calls,
            "their models have no price, so the cost leaves them out".to_owned(),
        ),
        ("estimated calls", cost.estimated_calls, "their providers reported no tokens".to_owned()),
        ("interrupted calls", cost.interrupted_calls, "their providers may have billed more".to_owned()),
        (
            "repeated attempts",
            cost.repeated_attempts,
            "a new leader took them over, begun or not; only a lost node's calls are missing".to_owned(),
        ),
        ("answers from the cache", cost.cache_hits, format!("they saved {}", dollars(cost.saved_microusd))),
    ];
    for (kind, count, meaning) in counts.into_iter().filter(|(_, count, _)| *count > 0) {
        line(format!("{kind}: {count}; {meaning}"));
    }
}

#[derive(Debug, Args)]
pub(crate) struct CallsArgs {
    #[command(flatten)]
    scope: Scope,
    /// Print CSV with all columns, for a spreadsheet.
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    remote: Remote,
}

pub(super) async fn calls(CallsArgs { scope, csv, remote }: CallsArgs) -> anyhow::Result<()> {
    let Scope { window, month, since, until, tenant } = scope;
    let mut query =
        BilledCallsQuery { window: window.or(month), since, until, tenant, ..BilledCallsQuery::default() };
    let client = remote.client()?;
    loop {
        let mut reply = client.call(&cost::CALLS).query(&query).send_when_allowed().await?;
        let is_first = query.cursor.is_none();
        if let Some(since) = reply.body.complete_since.filter(|_| is_first) {
            warn(&format!("calls before {since} have no rows, though `sla cost` counts them"));
        }
        if csv {
            file_content(&reply.body.to_csv(is_first));
        } else if remote.output == Format::Json {
            reply.take_json_list("calls").iter().for_each(line);
        } else {
            table(&CALL_TITLES, reply.body.calls.iter().map(call_row));
        }
        query.cursor = reply.body.next_cursor;
        if query.cursor.is_none() {
            return Ok(());
        }
    }
}

const CALL_TITLES: [&str; 11] = [
    "at",
    "tenant",
    "workflow",
    "provider",
    "model",
    "cost",
    "price",
    "tokens in",
    "tokens out",
    "error",
    "session",
];

fn call_row(call: &BilledCall) -> [String; CALL_TITLES.len()] {
    let mark = |applies, mark| if applies { mark } else { "" };
    let marks = (mark(call.charge.estimated, ", estimated"), mark(call.charge.interrupted, ", interrupted"));
    [
        text(&call.at),
        text(&call.tenant),
        text(&call.workflow),
        text(&call.provider),
        text(&call.model),
        dollars(call.charge.cost_microusd),
        text(&call.charge.pricing) + marks.0 + marks.1,
        text(&call.charge.tokens_in),
        text(&call.charge.tokens_out),
        text(&call.error),
        text(&call.session),
    ]
}

#[derive(Debug, Args)]
pub(crate) struct StatementArgs {
    /// A calendar month in UTC, such as 2027-01. By default the last full one, or this one if the records begin in it.
    #[arg(long, value_parser = month)]
    month: Option<String>,
    /// The tenant; by default that of the token.
    #[arg(long)]
    tenant: Option<String>,
    /// The format; by default that of the file's extension, else html, or json with `--output json`.
    #[arg(long, value_enum)]
    format: Option<Document>,
    /// File to write, or `-` for standard output.
    #[arg(long, value_name = "PATH", default_value = "-")]
    file: PathBuf,
    /// Replace a file that has other content.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    remote: Remote,
}

/// The format of a statement.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Document {
    /// One page that needs nothing else, to send or to print.
    Html,
    /// A table, for a spreadsheet.
    Csv,
    /// JSON, for scripts.
    Json,
}

pub(super) async fn statement(args: StatementArgs) -> anyhow::Result<()> {
    let StatementArgs { month, tenant, format, file, force, remote } = args;
    let named = file.extension().and_then(|extension| Document::from_str(extension.to_str()?, true).ok());
    let format = match (format.or(named), remote.output) {
        (Some(Document::Json), _) | (None, Format::Json) => StatementFormat::Json,
        (Some(Document::Csv), _) => StatementFormat::Csv,
        (Some(Document::Html) | None, _) => StatementFormat::Html,
    };
    let query = StatementQuery { month, tenant, format: Some(format) };
    let document = remote.client()?.call(&statement::GET).query(&query).text().await?;
    save::write(&file, document.as_bytes(), force)
}
