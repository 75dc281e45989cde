//! Finding sessions.

use api::sessions::{LIST, ListQuery, SessionPage};
use clap::Args;
use ids::Timestamp;
use jiff::{civil::DateTime, tz::TimeZone};
use serde_json::json;

use crate::{
    client::{Client, Reply},
    output::now,
};

/// The filters of a list of sessions.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// Only sessions with this status: queued, running, waiting, completed, failed or canceled.
    #[arg(long)]
    status: Option<String>,
    /// Only sessions of this workflow.
    #[arg(long)]
    workflow: Option<String>,
    /// Only sessions with this label: key=value.
    #[arg(long)]
    label: Option<String>,
    /// Only the children of this session.
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    /// Only sessions started at or after this time: an age such as 2h, a date in UTC, or a time in RFC 3339.
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<String>,
    /// Only sessions started before this time.
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<String>,
    /// Only sessions that took at least this long, such as 30s.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    min_duration: Option<u64>,
    /// Only sessions that took at most this long.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_duration: Option<u64>,
    /// Only sessions with this text, in any case, in their id, workflow, labels, error or input.
    #[arg(long)]
    text: Option<String>,
    /// Only sessions that have failed in a task of this queue: its dead letters.
    #[arg(long, value_name = "QUEUE")]
    failed_queue: Option<String>,
    /// Also the trials that `eval` has started.
    #[arg(long)]
    trials: bool,
}

impl FilterArgs {
    pub(super) fn into_query(self) -> ListQuery {
        let Self {
            status,
            workflow,
            label,
            parent,
            since,
            until,
            min_duration,
            max_duration,
            text,
            failed_queue,
            trials,
        } = self;
        ListQuery {
            status,
            workflow,
            label,
            parent,
            since,
            until,
            min_duration_ms: min_duration,
            max_duration_ms: max_duration,
            text,
            failed_queue,
            trials,
            ..ListQuery::default()
        }
    }
}

fn duration(text: &str) -> Result<u64, &'static str> {
    workflow::duration_ms(text).ok_or("expected a duration such as 500ms, 30s, 5m, 2h or 7d")
}

/// Turns an age, a date or a time into a time in RFC 3339.
pub(super) fn time(text: &str) -> Result<String, &'static str> {
    if let Some(ms) = workflow::duration_ms(text) {
        return Ok(Timestamp(now().0.saturating_sub(ms.saturating_mul(1_000))).to_string());
    }
    let in_utc = |_| text.parse::<DateTime>().and_then(|time| TimeZone::UTC.to_timestamp(time));
    let time = text.parse::<jiff::Timestamp>().or_else(in_utc).map(|time| time.to_string());
    time.map_err(
        |_| "expected an age such as 2h, a date such as 2026-12-31, or a time such as 2026-12-31T08:30:00Z",
    )
}

/// Reads pages until there are `limit` sessions or no more, and returns them as one. A page may be short or empty.
pub(super) async fn search(client: &Client, query: &ListQuery) -> anyhow::Result<Reply<SessionPage>> {
    let (mut query, mut all, mut entries) = (query.clone(), SessionPage::default(), Vec::new());
    loop {
        let mut reply = client.call(&LIST).query(&query).send().await?;
        entries.extend(reply.take_json_list("sessions"));
        let Reply { body: page, mut json } = reply;
        query.limit = query.limit.saturating_sub(page.sessions.len());
        all.sessions.extend(page.sessions);
        all.geo_pending.extend(page.geo_pending);
        all.next_cursor.clone_from(&page.next_cursor);
        // Each further page would wait for the missing regions again.
        if query.limit == 0 || page.next_cursor.is_none() || !page.missing_regions.is_empty() {
            all.missing_regions = page.missing_regions;
            json["sessions"] = entries.into();
            if !all.geo_pending.is_empty() {
                json["geo_pending"] = json!(all.geo_pending);
            }
            return Ok(Reply { body: all, json });
        }
        query.cursor = page.next_cursor;
    }
}
