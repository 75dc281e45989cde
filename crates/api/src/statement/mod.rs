//! The statement of a tenant's month: its service levels and its cost, in a form that a customer can be sent.

mod csv;
mod html;

use std::{borrow::Cow, collections::BTreeSet};

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::{Indicator, Measured, Period, Span};

use crate::{
    cost::{CostFigures, CostGroup, CostQuery, OTHER_TENANT},
    endpoint::{Describe, Endpoint},
    error::{ApiError, Result},
    operations::Operation,
    sla::{OutageSummary, Outcome, ServiceLevels, State, TakeoverSummary},
    text::Text,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&GET];

/// Gives the statement of a month.
pub const GET: Endpoint<StatementQuery, (), Statement> = Endpoint::new(Operation::GetStatement, |doc| {
    doc.summary("Get a tenant's statement of service levels and cost for a month")
        .description("It shows nothing of other tenants or of nodes. Needs feature level 5.")
        .response::<Statement>(200, "Success")
        .media::<String>(200, "text/html")
        .media::<String>(200, "text/csv")
        .problem(403, OTHER_TENANT);
});

/// Selects a statement.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StatementQuery {
    /// A calendar month in UTC, such as `2027-01`. By default the last full one, or the current one if the records
    /// begin in that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9]{4}-[0-9]{2}$"))]
    pub month: Option<String>,
    /// The tenant; by default, the caller's. Another one needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// `html` gives a page that needs nothing else, and `csv` a table for spreadsheets. By default, `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<StatementFormat>,
}

/// The format of a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum StatementFormat {
    Json,
    Html,
    Csv,
}

/// Checks that a text names a calendar month, and not another kind of window.
///
/// # Errors
///
/// It has another form. The error says what was expected.
pub fn check_month(text: &str) -> Result<(), &'static str> {
    let is_month = text.len() == 7 && format!("{text}-01").parse::<jiff::civil::Date>().is_ok();
    if is_month { Ok(()) } else { Err("expected a month such as 2027-01") }
}

impl StatementQuery {
    /// The month of the statement, in a ledger whose records begin at `records_since`.
    ///
    /// # Errors
    ///
    /// The month is malformed or not kept.
    pub fn period(&self, records_since: Option<Timestamp>, now: Timestamp) -> Result<Period> {
        if let Some(month) = &self.month {
            check_month(month)
                .map_err(|problem| ApiError::invalid(format!("month: {problem}; found {month:?}")))?;
        }
        let current = Span::Month.slot(now);
        let has_previous = records_since.is_some_and(|since| Span::Month.slot(since) < current);
        let default = || Period::month(Span::Month.begin(current - u64::from(has_previous)), now);
        // The error names the parameter by which reports take a month.
        let named = Period::parse(self.month.as_deref(), None, None, now)
            .map_err(|error| ApiError::invalid(error.to_string().replacen("window:", "month:", 1)))?;
        Ok(named.unwrap_or_else(default))
    }
}

/// The service levels and the cost of a tenant in a calendar month.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Statement {
    /// The tenant.
    pub tenant: String,
    /// The month, such as `2027-01`.
    pub month: String,
    /// When the month begins.
    pub since: Text<Timestamp>,
    /// When the next month begins.
    pub until: Text<Timestamp>,
    /// When the statement was made.
    pub at: Text<Timestamp>,
    /// Whether the month has ended.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// When the records begin, if that is within the month. Earlier time is left out of all figures.
    pub recorded_since: Option<Text<Timestamp>>,
    /// The result of each objective.
    pub objectives: Vec<StatementObjective>,
    /// The share of time in which sessions could be started and advanced, without announced maintenance.
    pub uptime: Option<f64>,
    /// The minutes that count against the uptime.
    pub downtime_minutes: Option<f64>,
    /// The outages, oldest first.
    pub outages: Vec<OutageSummary>,
    /// The forced takeovers. The sessions and calls that one has lost are in no figure.
    pub takeovers: Vec<TakeoverSummary>,
    /// The announced periods of maintenance in the month, in words.
    pub maintenance: Vec<String>,
    /// All sessions and calls.
    pub total: CostFigures,
    /// Sessions and their own calls, by `workflow`.
    pub workflows: Vec<CostGroup>,
    /// Calls, by `provider` and `model`.
    pub models: Vec<CostGroup>,
}

/// How an objective was met in the month of a statement. Durations are in milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StatementObjective {
    /// Its name.
    pub name: String,
    /// The number of the only region that has to meet it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<u16>,
    /// The indicator.
    pub indicator: Cow<'static, str>,
    /// The statistic, such as p95, mean or ratio.
    pub statistic: String,
    /// `<` or `>=`.
    pub comparator: Cow<'static, str>,
    /// The target: milliseconds, or a share.
    pub target: f64,
    /// `ms` or `share`.
    pub unit: Cow<'static, str>,
    /// Whether it is met.
    pub state: State,
    /// The value of the statistic.
    pub value: Option<f64>,
    /// Number of measurements behind it.
    pub n: u64,
    /// Number of failures. They have no duration.
    pub failed: u64,
    /// The median duration.
    pub p50: Option<f64>,
    /// The 95th percentile of the durations.
    pub p95: Option<f64>,
    /// The 99th percentile of the durations.
    pub p99: Option<f64>,
    /// The share of measurements that met the target.
    pub compliance: Option<f64>,
    /// The share of the error budget that is left; below 0 if it is overspent.
    pub budget_left: Option<f64>,
}

impl From<Outcome> for StatementObjective {
    fn from(outcome: Outcome) -> Self {
        let Outcome { name, indicator, statistic, comparator, target, unit, state, value, .. } = outcome;
        let Outcome { region, n, failed, p50, p95, p99, compliance, budget_left, .. } = outcome;
        Self {
            name,
            region,
            indicator,
            statistic,
            comparator,
            target,
            unit,
            state,
            value,
            n,
            failed,
            p50,
            p95,
            p99,
            compliance,
            budget_left,
        }
    }
}

impl Statement {
    /// Makes a statement from the tenant's report of a month, and its cells with all labels in each region.
    ///
    /// # Errors
    ///
    /// No region has records of the month.
    pub fn new(
        tenant: &str,
        month: Period,
        report: ServiceLevels,
        regions: &[(&str, &Measured)],
    ) -> Result<Self> {
        let cost = |by: &str| {
            let query = CostQuery { by: Some(by.to_owned()), ..CostQuery::default() };
            query.request_for(month)?.report(regions)
        };
        let (workflows, models) = (cost("workflow")?, cost("provider,model")?);
        let records_since = regions.iter().filter_map(|(_, measured)| measured.records_since).min();
        let seconds = regions.iter().map(|(_, measured)| measured.total(Indicator::Uptime, month));
        let (up, down) = seconds.fold((0, 0), |(up, down), counts| (up + counts.good, down + counts.bad));
        let is_about_service = |outcome: &Outcome| outcome.indicator != Indicator::NodeAvailability.name();
        let announced = report.maintenance.into_iter().filter(|period| period.in_period);
        let maintenance: BTreeSet<String> = announced.map(|period| period.when).collect();
        Ok(Self {
            tenant: tenant.to_owned(),
            month: month.name().into_owned(),
            since: Text(month.since),
            until: Text(month.until),
            at: Text(month.now()),
            is_final: month.is_past(),
            recorded_since: records_since.filter(|since| *since > month.since).map(Text),
            objectives: report.objectives.into_iter().filter(is_about_service).map(Into::into).collect(),
            uptime: (up + down > 0).then(|| up as f64 / (up + down) as f64),
            downtime_minutes: report.downtime_minutes,
            outages: report.outages,
            takeovers: report.takeovers,
            maintenance: maintenance.into_iter().collect(),
            total: workflows.total,
            workflows: workflows.groups,
            models: models.groups,
        })
    }
}

#[cfg(test)]
mod tests;
