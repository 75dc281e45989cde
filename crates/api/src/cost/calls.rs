//! A row for each call of a model, and the pages of these rows.

use std::{collections::BTreeMap, fmt, ops::Range};

use ids::{SessionId, StepId, Timestamp};
use machine::ledger::{self, CallCursor};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sla::{Measured, Period, Series, Window};

use crate::{
    cursor::{self, Scan},
    display::decimal_dollars,
    error::{ApiError, Result},
    sessions::Charge,
    sla::ReportFormat,
    spreadsheet,
    text::Text,
};

const PAGE_DEFAULT: usize = 1_000;
const PAGE_MAX: usize = 10_000;

const COLUMNS: [&str; 25] = [
    "at",
    "region",
    "tenant",
    "session",
    "step",
    "workflow",
    "version",
    "root_workflow",
    "role",
    "provider",
    "model",
    "labels",
    "latency_ms",
    "error",
    "tokens_in",
    "tokens_out",
    "tokens_cached",
    "tokens_cache_written",
    "tokens_reasoning",
    "cost_usd",
    "cost_microusd",
    "pricing",
    "estimated",
    "interrupted",
    "cursor",
];

/// Selects a page of calls.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BilledCallsQuery {
    /// A window such as `24h`, or a month such as `2027-01`. By default `month`, the current calendar month in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of a window: the beginning, as a date in UTC or in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end, which is not included; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Only this tenant. By default all if the caller has the right `tenants.read`, and otherwise its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The `next_cursor` of the previous page, or the `cursor` of the last row that was read. It keeps the period of
    /// the first page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The page size; values outside 1 to 10,000 are clamped. By default 1,000 for JSON, and all rows for CSV.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `csv` gives a table for spreadsheets. By default, `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<ReportFormat>,
}

impl BilledCallsQuery {
    /// The number of calls in a full page.
    #[must_use]
    pub fn page_size(&self) -> usize {
        self.limit.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX)
    }

    /// Where the page begins, in a ledger whose records begin at `records_since`.
    ///
    /// # Errors
    ///
    /// The cursor or the period is malformed, or calls of the period are not kept.
    pub fn position(&self, records_since: Option<Timestamp>, now: Timestamp) -> Result<CallPosition> {
        let position = if let Some(cursor) = &self.cursor {
            CallPosition::parse(cursor)?
        } else {
            let period =
                Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?;
            let period = period.unwrap_or_else(|| Window::CalendarMonth.period(now));
            let mut records = Measured::default();
            records.records_since = records_since;
            records.check(period)?;
            CallPosition { period: period.since..period.until, after: None }
        };
        let oldest = ledger::oldest_call(now);
        if position.period.start < oldest {
            return Err(ApiError::invalid(format!(
                "the period begins at {}, but single calls are kept only since {oldest}: begin later, or get the \
                 sums of earlier months from /v1/sla/cost",
                position.period.start
            )));
        }
        Ok(position)
    }
}

/// A position in a list of calls. It has the period, so that a window does not move between pages.
#[derive(Debug, Clone)]
pub struct CallPosition {
    /// The period of the list.
    pub period: Range<Timestamp>,
    /// The last call that was listed.
    pub after: Option<CallCursor>,
}

impl CallPosition {
    fn parse(cursor: &str) -> Result<Self> {
        let parse = || {
            let (since, rest) = cursor.split_once('.')?;
            let (until, after) = rest.split_once('.')?;
            let period = Timestamp(since.parse().ok()?)..Timestamp(until.parse().ok()?);
            let after = if after.is_empty() { None } else { Some(after.parse().ok()?) };
            (!period.is_empty()).then_some(Self { period, after })
        };
        parse().ok_or_else(|| ApiError::invalid("cursor: expected the `next_cursor` of a previous page"))
    }

    fn cursor_after(&self, call: CallCursor) -> String {
        Self { period: self.period.clone(), after: Some(call) }.to_string()
    }
}

impl fmt::Display for CallPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.", self.period.start.0, self.period.end.0)?;
        self.after.as_ref().map_or(Ok(()), |after| write!(f, "{after}"))
    }
}

/// A page of calls.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BilledCallPage {
    /// The calls, by tenant and then oldest first.
    pub calls: Vec<BilledCall>,
    /// The `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// On the first page, if the period has cost from before feature level 5, which has no rows: the time since which
    /// every call has one.
    pub complete_since: Option<Text<Timestamp>>,
}

/// One call of a model.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BilledCall {
    /// When it was recorded, which decides the period that it is billed in.
    pub at: Text<Timestamp>,
    /// The number of its region; at a router, the name.
    pub region: String,
    /// The tenant that it is billed to.
    pub tenant: String,
    /// Its session; null for a call outside sessions, such as the embedding of a record.
    pub session: Option<Text<SessionId>>,
    /// The `ref` of its step.
    pub step: Option<Text<StepId>>,
    /// The workflow of its session.
    pub workflow: Option<String>,
    /// The version of that workflow, if it has one.
    pub version: Option<u32>,
    /// The workflow of the session's oldest ancestor, or its own if it is no child.
    pub root_workflow: Option<String>,
    /// The agent's role.
    pub role: Option<String>,
    /// The provider that was called.
    pub provider: String,
    /// The model that was called.
    pub model: String,
    /// The labels of the session that `sla.labels` declares.
    pub labels: BTreeMap<String, String>,
    /// How long it took, in milliseconds.
    pub latency_ms: u64,
    /// The code of its failure.
    pub error: Option<String>,
    /// What it used and cost.
    #[serde(flatten)]
    pub charge: Charge,
    /// The `cursor` for the calls after it.
    pub cursor: String,
}

impl BilledCall {
    fn new(region: &str, cursor: String, call: ledger::BilledCall) -> Self {
        let Series { tenant, workflow, version, root_workflow, role, provider, model, labels, .. } =
            call.series;
        let present = |label: String| Some(label).filter(|label| !label.is_empty());
        let workflow = present(workflow);
        Self {
            at: Text(call.at),
            region: region.to_owned(),
            tenant,
            session: call.session.map(Text),
            step: call.step.map(Text),
            root_workflow: present(root_workflow).or_else(|| workflow.clone()),
            workflow,
            version: Some(version).filter(|version| *version > 0),
            role: present(role),
            provider,
            model,
            labels: labels.into_iter().collect(),
            latency_ms: call.latency_ms,
            error: call.failure,
            charge: call.charge.into(),
            cursor,
        }
    }
}

impl BilledCallPage {
    /// The page of a region, from the calls that follow a position: one more than `limit`, if there are so many.
    #[must_use]
    pub fn new(
        region: &str,
        (position, limit): (&CallPosition, usize),
        found: Vec<(CallCursor, ledger::BilledCall)>,
    ) -> Self {
        let row = |(cursor, call): (CallCursor, _)| {
            (cursor.clone(), BilledCall::new(region, position.cursor_after(cursor), call))
        };
        let scan = Scan { found: found.into_iter().map(row).collect(), until: None };
        Self::from_scans(vec![scan], position, limit)
    }

    /// Merges the pages with which regions have answered the same request. Each is given with its region's name.
    ///
    /// # Errors
    ///
    /// A page has a cursor that cannot be read.
    pub fn merge(pages: Vec<(String, Self)>, position: &CallPosition, limit: usize) -> Result<Self> {
        let complete_since = pages.iter().filter_map(|(_, page)| page.complete_since).max();
        let call_at = |cursor: &str| CallPosition::parse(cursor).map(|position| position.after);
        let mut scans = Vec::new();
        for (region, page) in pages {
            let until = page.next_cursor.as_deref().map(call_at).transpose()?.flatten();
            let mut found = Vec::with_capacity(page.calls.len());
            for call in page.calls {
                let cursor = call_at(&call.cursor)?;
                found.extend(cursor.map(|cursor| (cursor, BilledCall { region: region.clone(), ..call })));
            }
            scans.push(Scan { found, until });
        }
        Ok(Self { complete_since, ..Self::from_scans(scans, position, limit) })
    }

    fn from_scans(scans: Vec<Scan<BilledCall, CallCursor>>, position: &CallPosition, limit: usize) -> Self {
        let (calls, next) = cursor::page(scans, limit);
        let next_cursor = next.map(|next| position.cursor_after(next));
        Self { calls, next_cursor, complete_since: None }
    }

    /// The calls as rows of a table. The first page of a table begins with the names of the columns.
    #[must_use]
    pub fn to_csv(&self, is_first: bool) -> Vec<u8> {
        let rows = self.calls.iter().map(|call| {
            let mut row = json!(call);
            row["cost_usd"] = decimal_dollars(call.charge.cost_microusd).into();
            row
        });
        if is_first { spreadsheet::table(&COLUMNS, rows) } else { spreadsheet::rows(&COLUMNS, rows) }
    }
}
