//! The report on all objectives.

use std::{borrow::Cow, collections::HashMap};

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::{
    Cost, Counts, Detail, Indicator, Maintenance, Measured, Objective, Outage, Period, PeriodBounds, Plan,
    SeriesRef, Takeover, Window,
    health::Verdict,
    report::{self, BURN_WINDOWS, Outcome},
};

use crate::{error::Result, text::Text};

/// What a node judges its measurements by.
#[derive(Debug, Clone, Copy)]
pub struct Scope<'a> {
    /// The number of its region.
    pub region: &'a str,
    /// The objectives of the region that the caller may know of.
    pub objectives: &'a [Objective],
    /// The announced periods of maintenance.
    pub maintenance: &'a [Maintenance],
    /// The time of the request.
    pub now: Timestamp,
}

/// Selects the period of a report.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportQuery {
    /// The window for all objectives, instead of their own:
    /// `1m`, `5m`, `30m`, `1h`, `6h`, `24h`, `3d`, `30d`, `month` (the current calendar month in UTC), or a month such
    /// as `2027-01`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of `window`: the start of a range, as a date in UTC or an RFC 3339 time. It may be a full hour within
    /// the last 48 hours, and a full minute within the last two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end of that range, exclusive; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Only the measurements of this tenant. Another one than the caller's needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// `csv` gives a table for spreadsheets, with a row for each objective and series. By default, `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<ReportFormat>,
}

impl ReportQuery {
    /// The period that it names, if any.
    ///
    /// # Errors
    ///
    /// The period is malformed, or is not kept.
    pub fn period(&self, now: Timestamp) -> Result<Option<Period>> {
        Ok(Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?)
    }
}

/// The format of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum ReportFormat {
    Json,
    Csv,
}

/// How the objectives are met, and the measurements behind them.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ServiceLevels {
    /// When the report was made.
    pub at: Text<Timestamp>,
    /// The number of the region of the node or router that has answered.
    pub region: String,
    /// Whether users suffer now, whatever the window.
    pub health: Verdict,
    /// The result of each objective.
    pub objectives: Vec<Outcome>,
    /// The period of the next four fields: the one that was asked for, or the current month. A node of release 0.4
    /// sends none of them.
    #[serde(default)]
    pub period: Option<PeriodBounds>,
    /// What all calls of models have used.
    #[serde(default)]
    pub cost: Option<Cost>,
    /// The outages outside maintenance, oldest first.
    #[serde(default)]
    pub outages: Vec<OutageSummary>,
    /// The minutes that count against the uptime: those of `outages`, and what release 0.4 has recorded. At a router,
    /// the sum of the regions. Null before the upgrade to release 0.5 is finalized.
    #[serde(default)]
    pub downtime_minutes: Option<f64>,
    /// The forced takeovers, which may have lost sessions.
    #[serde(default)]
    pub takeovers: Vec<TakeoverSummary>,
    /// The time before which nothing was recorded.
    #[serde(default)]
    pub records_since: Option<Text<Timestamp>>,
    /// The window of `series`: the one that was asked for, or `1h`.
    pub series_window: Cow<'static, str>,
    /// Every series with a measurement in that window.
    pub series: Vec<SeriesSummary>,
    /// The announced periods of maintenance.
    pub maintenance: Vec<MaintenancePeriod>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
    /// At a router: the results of each region. `objectives` then has those of all regions together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionLevels>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// How the objectives are met in one region.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RegionLevels {
    /// The name of the region.
    pub region: String,
    /// Its number, by which objectives and series name it.
    #[serde(default)]
    pub number: u16,
    /// The result of each objective.
    pub objectives: Vec<Outcome>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
}

impl ServiceLevels {
    /// The period of the cost and the outages in a report for which this one was asked, or none.
    #[must_use]
    pub fn summary_period(period: Option<Period>, now: Timestamp) -> Period {
        period.unwrap_or_else(|| Window::CalendarMonth.period(now))
    }

    /// The cells that a report needs.
    #[must_use]
    pub fn plan(scope: &Scope<'_>, period: Option<Period>) -> Plan {
        let now = scope.now;
        let mut plan = Plan::new(&BURN_WINDOWS.map(|window| window.period(now)), Detail::Totals);
        for objective in scope.objectives {
            // Health is about now, also in the report of another period.
            let windows = BURN_WINDOWS.into_iter().chain([objective.window]).map(|window| window.period(now));
            windows.chain(period).for_each(|period| plan.add_objective(objective, period));
        }
        plan.add(Self::summary_period(period, now), Detail::Totals);
        plan.add(series_period(period, now), Detail::Full);
        plan
    }

    /// The report of one region, with no node missing.
    ///
    /// # Errors
    ///
    /// The period ends before the records begin.
    pub fn new(scope: &Scope<'_>, period: Option<Period>, measured: &Measured) -> Result<Self> {
        period.map(|period| measured.check(period)).transpose()?;
        Ok(Self::unchecked(scope, period, measured))
    }

    pub(super) fn unchecked(scope: &Scope<'_>, period: Option<Period>, measured: &Measured) -> Self {
        let Scope { region, objectives, maintenance, now } = *scope;
        let (summary, shown) = (Self::summary_period(period, now), series_period(period, now));
        let announced = |period: &Maintenance| MaintenancePeriod {
            when: period.to_string(),
            now: period.covers(now),
            in_period: period.overlaps(summary.since..summary.until),
        };
        Self {
            at: now.into(),
            region: region.to_owned(),
            health: Verdict::new(objectives, measured, now),
            objectives: objectives
                .iter()
                .map(|objective| report::evaluate(objective, period, measured, now))
                .collect(),
            period: Some(summary.bounds()),
            cost: Some(measured.cost(summary)),
            outages: OutageSummary::list(measured, summary),
            downtime_minutes: measured.downtime_minutes(summary),
            takeovers: TakeoverSummary::list(measured, summary),
            records_since: measured.records_since.map(Text),
            series_window: shown.name(),
            series: SeriesSummary::list(region, measured, shown),
            maintenance: maintenance.iter().map(announced).collect(),
            nodes_missing: Vec::new(),
            regions: Vec::new(),
            missing_regions: Vec::new(),
        }
    }
}

fn series_period(period: Option<Period>, now: Timestamp) -> Period {
    period.unwrap_or_else(|| Window::Hour.period(now))
}

/// A time outside maintenance in which some sessions could not be started or advanced, as far as it is in the period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Outage")]
pub struct OutageSummary {
    /// Its start.
    pub from: Text<Timestamp>,
    /// Its end; now if it is open.
    pub until: Text<Timestamp>,
    /// Its length.
    pub minutes: f64,
    /// Whether it still lasts.
    pub open: bool,
    /// At a router: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl OutageSummary {
    /// The outages of one region in a period.
    #[must_use]
    pub fn list(measured: &Measured, period: Period) -> Vec<Self> {
        let summary = |Outage { from, until, is_open }| {
            let minutes = until.since(from).as_secs_f64() / 60.0;
            Self { from: from.into(), until: until.into(), minutes, open: is_open, region: None }
        };
        measured.outages.iter().filter_map(|outage| outage.within(period)).map(summary).collect()
    }
}

/// A takeover by a standby that may have lacked the last entries of the owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ForcedTakeover")]
pub struct TakeoverSummary {
    /// When it happened.
    pub at: Text<Timestamp>,
    /// The epoch that it began.
    pub epoch: u64,
    /// Number of acknowledged sessions that it lost. While that is not known it is null, and no objective of
    /// `data_persistence` is met.
    pub lost_sessions: Option<u64>,
    /// At a router: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl TakeoverSummary {
    /// The forced takeovers of one region in a period.
    #[must_use]
    pub fn list(measured: &Measured, period: Period) -> Vec<Self> {
        let summary = |&Takeover { at, epoch, lost_sessions }: &Takeover| Self {
            at: at.into(),
            epoch,
            lost_sessions,
            region: None,
        };
        measured.takeovers.iter().filter(|takeover| period.contains(takeover.at)).map(summary).collect()
    }
}

/// The measurements of an indicator with one set of labels. Labels that do not apply are empty, and durations are in
/// milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SeriesSummary {
    /// What is measured.
    pub indicator: Cow<'static, str>,
    /// The number of the region.
    pub region: String,
    /// The tenant of the sessions or requests.
    pub tenant: String,
    /// The name of the workflow.
    pub workflow: String,
    /// The agent's role.
    pub role: String,
    /// The provider that answered.
    pub provider: String,
    /// The node that is measured.
    pub node: String,
    /// Number of successes.
    pub n: u64,
    /// Number of failures. They have no duration.
    pub failed: u64,
    /// The median duration.
    pub p50: Option<f64>,
    /// The 95th percentile of the durations.
    pub p95: Option<f64>,
    /// The 99th percentile of the durations.
    pub p99: Option<f64>,
    /// The longest duration.
    pub max: Option<f64>,
    /// The mean duration.
    pub mean: Option<f64>,
    /// The cost of model calls, in millionths of a US dollar.
    #[serde(default)]
    pub cost_microusd: u64,
}

impl SeriesSummary {
    /// Every series with a measurement in a period, in order. Those that differ only in other labels are added up.
    fn list(region: &str, measured: &Measured, period: Period) -> Vec<Self> {
        let mut sums: HashMap<SeriesRef<'_>, Counts> = HashMap::new();
        for indicator in Indicator::ALL {
            for (_, series, counts) in measured.cells(indicator, period, Detail::Full) {
                let shown =
                    SeriesRef { workflow: &series.workflow, node: &series.node, ..series.as_ref().totals() };
                *sums.entry(shown).or_default() += counts;
            }
        }
        let mut sums: Vec<_> = sums.into_iter().filter(|(_, counts)| *counts != Counts::default()).collect();
        sums.sort_unstable_by_key(|(series, _)| *series);
        sums.iter().map(|(series, counts)| Self::new(region, series, counts)).collect()
    }

    fn new(region: &str, series: &SeriesRef<'_>, counts: &Counts) -> Self {
        let [p50, p95, p99] = report::percentiles(counts);
        Self {
            indicator: series.indicator.name().into(),
            region: region.to_owned(),
            tenant: series.tenant.to_owned(),
            workflow: series.workflow.to_owned(),
            role: series.role.to_owned(),
            provider: series.provider.to_owned(),
            node: series.node.to_owned(),
            n: counts.good,
            failed: counts.bad,
            p50,
            p95,
            p99,
            max: report::max_millis(counts),
            mean: report::mean_millis(counts),
            cost_microusd: counts.spending.usage.cost_microusd,
        }
    }
}

/// A period in which outages do not count against the uptime.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MaintenancePeriod {
    /// Its time and its reason, in words.
    pub when: String,
    /// Whether it is under way.
    pub now: bool,
    /// Whether any of it falls into the `period` of the report.
    #[serde(default)]
    pub in_period: bool,
}
