//! Cost and sessions, added up in groups.

use std::collections::BTreeMap;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sla::{
    Counts, Detail, Indicator, Measured, Period, PeriodError, Series, Spending, Window, trend::Grouping,
};

use crate::{
    display::decimal_dollars,
    error::{ApiError, Result},
    sla::{Cost, PeriodBounds, ReportFormat},
    spreadsheet,
    text::Text,
};

/// The indicators whose cells have cost or count sessions.
const INDICATORS: [Indicator; 5] = [
    Indicator::AgentResponse,
    Indicator::SessionStart,
    Indicator::SessionCompletion,
    Indicator::SessionCancellation,
    Indicator::SessionRetry,
];

/// Selects calls and sessions, and how they are grouped.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CostQuery {
    /// A window such as `24h`, or a month such as `2027-01`. By default `month`, the current calendar month in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of a window: the beginning, as a date in UTC or in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end, which is not included; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Any of `tenant`, `workflow`, `version`, `root_workflow`, `role`, `provider`, `model`, `region`, `day`, and
    /// `label:NAME` for a label in `sla.labels`, separated by commas. `root_workflow` gives cost with children.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Only this tenant. By default all if the caller has the right `tenants.read`, and otherwise its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Only the sessions of this workflow, without their children.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Only the calls of agents with this role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// Only the calls of this provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// Only the calls of this model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// `csv` gives a table for spreadsheets, with a row for each group and one for the total. By default, `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<ReportFormat>,
}

impl CostQuery {
    /// Checks the query, and resolves its period.
    ///
    /// # Errors
    ///
    /// The period is malformed or not kept, or a grouping is unknown or repeated.
    pub fn request(&self, now: Timestamp) -> Result<CostRequest<'_>> {
        let period =
            Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?;
        self.request_for(period.unwrap_or_else(|| Window::CalendarMonth.period(now)))
    }

    /// The request for a given period, whichever one the query names.
    pub(crate) fn request_for(&self, period: Period) -> Result<CostRequest<'_>> {
        let mut by: Vec<(String, Dimension)> = Vec::new();
        for name in given(self.by.as_ref()).into_iter().flat_map(|names| names.split(',')).map(str::trim) {
            if by.iter().any(|(known, _)| known == name) {
                return Err(ApiError::invalid(format!("by: {name:?} is named twice")));
            }
            by.push((name.to_owned(), Dimension::parse(name)?));
        }
        let has_days = by.iter().any(|(_, dimension)| matches!(dimension, Dimension::Day));
        Ok(CostRequest {
            query: self,
            period: if has_days { period.by_slot() } else { period },
            has_days,
            by,
        })
    }
}

/// The value of a parameter. An empty one, as a form sends it, selects everything.
fn given(parameter: Option<&String>) -> Option<&str> {
    parameter.map(String::as_str).filter(|value| !value.is_empty())
}

/// Something by which cost is grouped.
#[derive(Debug)]
enum Dimension {
    Day,
    Series(Grouping),
}

/// The value of a dimension. Versions are sorted as numbers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum KeyPart {
    Absent,
    Number(u32),
    Text(String),
}

impl Dimension {
    fn parse(name: &str) -> Result<Self> {
        if name == "day" {
            return Ok(Self::Day);
        }
        name.parse().map(Self::Series).map_err(|_| {
            ApiError::invalid(format!(
                "by: expected any of tenant, workflow, version, root_workflow, role, provider, model, region, day \
                 and label:NAME, separated by commas; found {name:?}"
            ))
        })
    }

    /// Whether only calls have it. A session may call several models, so it belongs to no such group.
    fn is_about_calls(&self) -> bool {
        matches!(self, Self::Series(Grouping::Role | Grouping::Provider | Grouping::Model))
    }

    fn value(&self, region: &str, at: Timestamp, series: &Series) -> KeyPart {
        match self {
            Self::Day => KeyPart::Text(format!("{:.10}", at.to_string())),
            Self::Series(Grouping::Version) if series.version > 0 => KeyPart::Number(series.version),
            Self::Series(Grouping::Version) => KeyPart::Absent,
            Self::Series(grouping) => match grouping.value(region, series) {
                text if text.is_empty() => KeyPart::Absent,
                text => KeyPart::Text(text.into_owned()),
            },
        }
    }
}

impl From<KeyPart> for Value {
    fn from(part: KeyPart) -> Self {
        match part {
            KeyPart::Absent => Self::Null,
            KeyPart::Number(number) => number.into(),
            KeyPart::Text(text) => text.into(),
        }
    }
}

/// A query of cost that has been checked.
#[derive(Debug)]
pub struct CostRequest<'a> {
    query: &'a CostQuery,
    /// The period, whose cells are needed with all labels.
    pub period: Period,
    /// Whether the period must be read in slots of a day at most.
    pub has_days: bool,
    by: Vec<(String, Dimension)>,
}

impl CostRequest<'_> {
    /// Adds up the measurements of regions, which are given with their names.
    ///
    /// # Errors
    ///
    /// No region has records of the period, or none declares a label by which the query groups.
    pub fn report(&self, regions: &[(&str, &Measured)]) -> Result<CostReport> {
        self.check(regions)?;
        let CostQuery { workflow, role, provider, model, .. } = self.query;
        let filters = [workflow, role, provider, model].map(|filter| given(filter.as_ref()));
        let has_sessions = filters[1..].iter().all(Option::is_none);
        let groups_have_sessions = has_sessions && !self.by.iter().any(|(_, by)| by.is_about_calls());
        let (mut total, mut groups) = (Sums::default(), BTreeMap::<Vec<KeyPart>, Sums>::new());
        for (region, measured) in regions {
            let cells =
                INDICATORS.into_iter().flat_map(|kind| measured.cells(kind, self.period, Detail::Full));
            for (at, series, counts) in cells {
                if !is_selected(filters, series) {
                    continue;
                }
                total.add(series.indicator, counts);
                let is_grouped = match series.indicator {
                    Indicator::AgentResponse => counts.spending != Spending::default(),
                    _ => groups_have_sessions,
                };
                if is_grouped && !self.by.is_empty() {
                    let key = self.by.iter().map(|(_, by)| by.value(region, at, series)).collect();
                    groups.entry(key).or_default().add(series.indicator, counts);
                }
            }
        }
        let by: Vec<String> = self.by.iter().map(|(name, _)| name.clone()).collect();
        let group = |(key, sums): (Vec<KeyPart>, Sums)| CostGroup {
            key: by.iter().cloned().zip(key.into_iter().map(Value::from)).collect(),
            figures: sums.figures(groups_have_sessions),
        };
        let groups = groups.into_iter().map(group).collect();
        Ok(CostReport {
            at: Text(self.period.now()),
            period: self.period.bounds(),
            by,
            total: total.figures(has_sessions),
            groups,
            missing_regions: Vec::new(),
        })
    }

    fn check(&self, regions: &[(&str, &Measured)]) -> Result<()> {
        // What one region knows is enough: others may be younger, or declare other labels.
        let in_any = |check: &dyn Fn(&Measured) -> Result<(), PeriodError>| {
            let results = regions.iter().map(|(_, measured)| check(measured));
            results.reduce(|first, next| if next.is_ok() { next } else { first }).unwrap_or(Ok(()))
        };
        for (_, dimension) in &self.by {
            if let Dimension::Series(grouping) = dimension {
                in_any(&|measured| grouping.check(measured))?;
            }
        }
        Ok(in_any(&|measured| measured.check(self.period))?)
    }
}

/// Whether a series passes the filters for workflow, role, provider and model. A model may be named as in a role.
fn is_selected([workflow, role, provider, model]: [Option<&str>; 4], series: &Series) -> bool {
    let is_model =
        |name: &str| name == series.model || name.split_once('/') == Some((&series.provider, &series.model));
    [(workflow, &series.workflow), (role, &series.role), (provider, &series.provider)]
        .into_iter()
        .all(|(filter, label)| filter.is_none_or(|name| name == label))
        && model.is_none_or(is_model)
}

/// The cells of a group, added up.
#[derive(Default)]
struct Sums {
    spending: Spending,
    started: u64,
    completions: Counts,
    canceled: u64,
    retried: u64,
}

impl Sums {
    fn add(&mut self, indicator: Indicator, counts: &Counts) {
        let count = counts.good + counts.bad;
        match indicator {
            Indicator::SessionStart => self.started += count,
            Indicator::SessionCompletion => self.completions += counts,
            Indicator::SessionCancellation => self.canceled += count,
            Indicator::SessionRetry => self.retried += count,
            _ => self.spending += counts.spending,
        }
    }

    fn figures(&self, has_sessions: bool) -> CostFigures {
        let [p50, p95, p99] = sla::report::percentiles(&self.completions);
        let Self { started, canceled, retried, .. } = *self;
        let (completed, failed) = (self.completions.good, self.completions.bad);
        let sessions = SessionCounts { started, completed, failed, canceled, retried, p50, p95, p99 };
        CostFigures { cost: self.spending.into(), sessions: has_sessions.then_some(sessions) }
    }
}

/// Cost and sessions of a period.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CostReport {
    /// When the report was made.
    pub at: Text<Timestamp>,
    /// The period that it covers.
    pub period: PeriodBounds,
    /// The groupings, in the order in which the groups are sorted.
    pub by: Vec<String>,
    /// All selected calls and sessions together.
    pub total: CostFigures,
    /// Every group; none without `by`.
    pub groups: Vec<CostGroup>,
    /// At a router: the regions that take no requests, and are left out. CSV is refused instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// The calls and sessions that have some labels in common.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CostGroup {
    /// The value of each grouping: a number for `version`, a date in UTC for `day`, and null if it does not apply.
    pub key: Map<String, Value>,
    /// What they add up to.
    #[serde(flatten)]
    pub figures: CostFigures,
}

/// What some calls have cost, and how their sessions have ended.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CostFigures {
    /// Cost, tokens and numbers of calls.
    #[serde(flatten)]
    pub cost: Cost,
    /// The sessions; null if calls are selected or grouped by role, provider or model.
    pub sessions: Option<SessionCounts>,
}

/// Numbers of sessions. Each counts once when it starts, and once at its first end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionCounts {
    /// Sessions that were started. Starts before feature level 5 were not recorded.
    pub started: u64,
    /// Sessions that have completed.
    pub completed: u64,
    /// Sessions that have failed.
    pub failed: u64,
    /// Sessions that were canceled.
    pub canceled: u64,
    /// Further ends of sessions that were retried.
    pub retried: u64,
    /// The median duration of the completed ones in milliseconds, without waits for people.
    pub p50: Option<f64>,
    /// The 95th percentile of these durations.
    pub p95: Option<f64>,
    /// The 99th percentile of these durations.
    pub p99: Option<f64>,
}

impl CostFigures {
    /// The columns of [`Self::to_row`].
    pub(crate) const COLUMNS: [&str; 22] = [
        "cost_usd",
        "cost_microusd",
        "calls",
        "unpriced_calls",
        "estimated_calls",
        "interrupted_calls",
        "repeated_attempts",
        "tokens_in",
        "tokens_out",
        "tokens_cached",
        "tokens_cache_written",
        "tokens_reasoning",
        "cache_hits",
        "saved_microusd",
        "sessions_started",
        "sessions_completed",
        "sessions_failed",
        "sessions_canceled",
        "sessions_retried",
        "p50_ms",
        "p95_ms",
        "p99_ms",
    ];

    /// The figures by the names of their columns in a table.
    pub(crate) fn to_row(&self) -> Value {
        let (mut row, sessions) = (json!(self.cost), json!(self.sessions));
        row["cost_usd"] = decimal_dollars(self.cost.cost_microusd).into();
        for column in Self::COLUMNS {
            if let Some(field) = column.strip_prefix("sessions_").or_else(|| column.strip_suffix("_ms")) {
                row[column] = sessions[field].clone();
            }
        }
        row
    }
}

impl CostGroup {
    /// The key and the figures by the names of their columns in a table.
    pub(crate) fn to_row(&self) -> Value {
        let mut row = self.figures.to_row();
        self.key.iter().for_each(|(name, value)| row[name] = value.clone());
        row
    }
}

impl CostReport {
    /// The report as a table: a row for each group, and one for the total.
    #[must_use]
    pub fn to_csv(&self) -> Vec<u8> {
        let by = self.by.iter().map(String::as_str);
        let columns: Vec<&str> =
            ["row", "since", "until"].into_iter().chain(by).chain(CostFigures::COLUMNS).collect();
        let groups = self.groups.iter().map(|group| ("group", group.to_row()));
        let rows = groups.chain([("total", self.total.to_row())]).map(|(kind, mut row)| {
            (row["row"], row["since"], row["until"]) =
                (kind.into(), json!(self.period.since), json!(self.period.until));
            row
        });
        spreadsheet::table(&columns, rows)
    }
}
