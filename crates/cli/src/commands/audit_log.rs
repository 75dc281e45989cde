//! `audit log` and `audit verify --cluster`: the log of administrative actions and denials.

use std::{collections::HashSet, process::ExitCode, time::Duration};

use api::{
    Text, TextForm,
    audit::{self, Anchor, AuditEntry, AuditFault, AuditFinding, AuditQuery, PAGE_MAX, VerifyAuditQuery},
};
use clap::Args;
use ids::Timestamp;
use serde_json::Value;

use crate::{
    Remote,
    output::{self, Format, json, line, table, text, warn},
};

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// A verification reads every row.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3_600);
const STALE: &str = "the node has no quorum or belongs to a standby, so it may lack the latest rows";

#[derive(Debug, Args)]
pub(crate) struct Log {
    /// How far to go back: a duration such as 30m or 400d, or a time in UTC such as 2030-01-31T12:00:00Z.
    #[arg(long, default_value = "24h", value_parser = since)]
    since: Timestamp,
    /// Only the entries of this subject.
    #[arg(long)]
    subject: Option<String>,
    /// Only those of the subjects of this tenant.
    #[arg(long)]
    tenant: Option<String>,
    /// Only those of this action, as the log names it.
    #[arg(long)]
    action: Option<String>,
    /// Only denials.
    #[arg(long)]
    denied: bool,
    /// Keep printing new entries.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    remote: Remote,
}

fn since(given: &str) -> Result<Timestamp, String> {
    let ago = |ms: u64| Timestamp(output::now().0.saturating_sub(ms.saturating_mul(1_000)));
    let since = workflow::duration_ms(given).map(ago).or_else(|| <Timestamp as TextForm>::parse(given));
    since.ok_or_else(|| "expected a duration such as 30m, or a time such as 2030-01-31T12:00:00Z".to_owned())
}

pub(super) async fn log(args: Log) -> anyhow::Result<ExitCode> {
    let Log { since, subject, tenant, action, denied, follow, remote } = args;
    let client = remote.client()?;
    let mut query = AuditQuery {
        since: Some(Text(since)),
        subject,
        tenant,
        action,
        denied,
        limit: Some(PAGE_MAX),
        ..AuditQuery::default()
    };
    // An entry that was printed while it waited is not printed again with its row.
    let (mut printed, mut was_stale) = (HashSet::new(), false);
    loop {
        let mut page = client.call(&audit::LIST).query(&query).send_with_retries().await?;
        let objects = [page.take_json_list("entries"), page.take_json_list("waiting")].concat();
        let page = page.body;
        let mut is_new = |entry: &AuditEntry| match entry.seq {
            Some(_) => !printed.remove(&entry.id),
            None => printed.insert(entry.id.clone()),
        };
        let entries = page.entries.iter().chain(&page.waiting).zip(objects);
        let entries: Vec<_> = entries.filter(|(entry, _)| is_new(entry)).collect();
        print(remote.output, &entries);
        if page.stale && !was_stale {
            warn(STALE);
        }
        if page.more_waiting && !follow {
            warn("earlier entries wait as well, and are listed once they are chained");
        }
        (query.after, was_stale) = (Some(page.next), page.stale);
        if !page.more {
            if !follow {
                return Ok(ExitCode::SUCCESS);
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
    }
}

fn print(format: Format, entries: &[(&AuditEntry, Value)]) {
    const TITLES: [&str; 10] =
        ["row", "at", "subject", "action", "outcome", "count", "object", "tenant", "address", "request"];
    if format == Format::Json {
        entries.iter().for_each(|(_, object)| line(object));
    } else if !entries.is_empty() {
        let cells = |entry: &AuditEntry| {
            let row = match entry.seq {
                Some(seq) if entry.suspect => format!("{seq} SUSPECT"),
                Some(seq) => seq.to_string(),
                None => "waiting".to_owned(),
            };
            [
                row,
                text(&entry.at),
                text(&entry.subject),
                text(&entry.action),
                text(&entry.outcome),
                text(&entry.count),
                text(&entry.object),
                text(&entry.tenant),
                text(&entry.address),
                text(&entry.request),
            ]
        };
        table(&TITLES, entries.iter().map(|(entry, _)| cells(entry)));
    }
}

pub(super) async fn verify(remote: &Remote, head: Option<Anchor>) -> anyhow::Result<ExitCode> {
    let (client, query) = (remote.client()?, VerifyAuditQuery { head: head.map(|head| head.to_string()) });
    let reply = client.call(&audit::VERIFY).query(&query).timeout(VERIFY_TIMEOUT).send().await?;
    let verdict = &reply.body;
    if remote.output == Format::Json {
        json(&reply.json);
    } else {
        verdict.findings.iter().for_each(|finding| line(describe(finding)));
        if verdict.more_findings {
            line(format!("further findings follow these {}", verdict.findings.len()));
        }
        let state = if verdict.intact { "intact" } else { "BROKEN" };
        let (node, head) = (text(&verdict.node), text(&verdict.head));
        line(format!("audit log of {node}: {state}, {} rows, head {head}", verdict.rows));
    }
    if verdict.stale {
        warn(STALE);
    }
    Ok(if verdict.intact { ExitCode::SUCCESS } else { ExitCode::from(4) })
}

fn describe(&AuditFinding { fault, from, to }: &AuditFinding) -> String {
    let rows = if from == to { format!("row {from}") } else { format!("rows {from} to {to}") };
    let fault = match fault {
        AuditFault::Changed => "changed",
        AuditFault::Removed => "removed",
        AuditFault::Added => "added",
        AuditFault::UnknownKey => "changed, or written under a key that is missing from audit.other_keys_env",
        AuditFault::Unsealed => {
            "the head was missing or not authentic here, so later rows may have been removed"
        }
    };
    format!("{rows}: {fault}")
}
