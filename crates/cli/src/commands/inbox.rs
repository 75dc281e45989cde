//! `inbox`: what waits for a person.

use std::process::ExitCode;

use api::{
    approvals::{INBOX, InboxPage, InboxQuery},
    sessions::Shown,
};
use clap::Args;
use serde_json::Value;

use super::budget::{TENANT_ADVICE, figures, is_tenant_budget};
use crate::{
    Remote,
    client::{Client, Reply},
    output::{Format, fitted_table, json as print_json, line, shortened, text},
};

/// Number of approvals that one request asks for.
const PAGE_LEN: usize = 100;
/// The value comes early, because a narrow terminal hides the last columns.
const COLUMNS: [&str; 7] = ["session", "step", "value", "since", "until", "workflow", "digest"];

#[derive(Debug, Args)]
pub(crate) struct InboxArgs {
    /// Maximum number of approvals and paused sessions; by default all.
    #[arg(long)]
    limit: Option<std::num::NonZeroUsize>,
    #[command(flatten)]
    remote: Remote,
}

pub(crate) async fn inbox(args: InboxArgs) -> anyhow::Result<ExitCode> {
    let Reply { body: inbox, json } =
        pages(&args.remote.client()?, args.limit.map_or(usize::MAX, usize::from)).await?;
    if args.remote.output == Format::Json {
        print_json(&json);
        return Ok(ExitCode::SUCCESS);
    }
    let mut is_shortened = false;
    let rows = inbox.approvals.iter().map(|approval| {
        let shown = match &approval.shown.value {
            // It is too large for a page.
            None => "…".to_owned(),
            Some(value) if args.remote.wide => value.to_string(),
            Some(value) => shortened(value),
        };
        is_shortened |= shown.ends_with('…');
        let shown = approval
            .shown
            .prompt
            .as_ref()
            .map_or_else(|| shown.clone(), |prompt| format!("{prompt} {shown}"));
        [
            text(&approval.session),
            text(&approval.step),
            text(&shown),
            text(&approval.since),
            text(&approval.until),
            text(&approval.workflow),
            text(&approval.shown.digest),
        ]
    });
    let whole_columns = fitted_table(&COLUMNS, rows);
    if is_shortened || COLUMNS[whole_columns..].contains(&"value") {
        line("\nvalues that end in … are shortened: `orchestra sessions describe SESSION` shows them whole");
    }
    let (by_tenant, by_session): (Vec<_>, Vec<_>) =
        inbox.paused.iter().partition(|paused| is_tenant_budget(&paused.pause));
    for (sessions, title) in [
        (
            by_session,
            "paused: `orchestra sessions resume SESSION --raise BUDGET=AMOUNT --pause PAUSE` lets a session go on"
                .to_owned(),
        ),
        (by_tenant, format!("paused by the tenant's budget: {TENANT_ADVICE}")),
    ] {
        if sessions.is_empty() {
            continue;
        }
        let rows = sessions.iter().map(|paused| {
            let [name, spent, limit] = figures(&paused.pause);
            let (number, until) = (text(&paused.pause.pause), text(&paused.pause.until));
            [text(&paused.session), name, spent, limit, number, until, text(&paused.workflow)]
        });
        line(format!("\n{title}"));
        fitted_table(&["session", "budget", "spent", "limit", "pause", "until", "workflow"], rows);
    }
    for region in &inbox.missing_regions {
        line(format!("region {} does not answer: its approvals are missing", text(region)));
    }
    for id in &inbox.geo_pending {
        line(format!("{} is not shown: no other region has its latest state", text(id)));
    }
    if inbox.next_cursor.is_some() {
        line("there are more: raise --limit, or leave it out");
    }
    Ok(ExitCode::SUCCESS)
}

/// The whole value of an approval as indented JSON, also if the node has left it out of a response.
pub(super) async fn whole_value(client: &Client, approval: &Shown) -> anyhow::Result<String> {
    let Some(url) = &approval.value_url else {
        return Ok(format!("{:#}", approval.value.as_ref().unwrap_or(&Value::Null)));
    };
    let json = client.linked_text(url).await?;
    // A value that is nested too deeply to be parsed is shown as it is.
    Ok(serde_json::from_str::<Value>(&json).map_or(json, |value| format!("{value:#}")))
}

/// Joins the pages of the inbox into one of at most `limit` approvals.
async fn pages(client: &Client, limit: usize) -> anyhow::Result<Reply<InboxPage>> {
    let (mut inbox, mut approvals) = (InboxPage::default(), Vec::new());
    let mut paused = Vec::new();
    loop {
        let query = InboxQuery {
            limit: PAGE_LEN.min(limit - approvals.len() - paused.len()),
            cursor: inbox.next_cursor,
        };
        let mut page = client.call(&INBOX).query(&query).send().await?;
        approvals.extend(page.take_json_list("approvals"));
        paused.extend(page.take_json_list("paused"));
        // What one page lacks, the whole list lacks.
        add_new(&mut inbox.missing_regions, page.body.missing_regions);
        add_new(&mut inbox.geo_pending, page.body.geo_pending);
        inbox.next_cursor = page.body.next_cursor;
        if inbox.next_cursor.is_none() || approvals.len() + paused.len() >= limit {
            let mut json = serde_json::to_value(inbox)?;
            json["approvals"] = approvals.into();
            if !paused.is_empty() {
                json["paused"] = paused.into();
            }
            return Reply::from_json(json);
        }
    }
}

fn add_new(all: &mut Vec<String>, mut names: Vec<String>) {
    names.retain(|name| !all.contains(name));
    all.extend(names);
}
