//! Service levels and alerts.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sla::{Indicator, Labels, Objective, Window, report::Measured, trend::Selection};
pub use sla::{
    health::Verdict,
    report::{Outcome, Point, State},
    trend::{DurationBucket, Grouping, Trend},
};

use crate::{
    endpoint::{Describe, Endpoint},
    error::{ApiError, Result},
    operations::Operation,
    text::Text,
};

/// Reports how the objectives are met.
pub const REPORT: Endpoint<ReportQuery, (), ServiceLevels> =
    Endpoint::new(Operation::GetServiceLevels, |doc| {
        doc.summary("Get the results of all objectives")
            .description("An admin sees the sessions and requests of all tenants; any other tenant, its own.")
            .response::<ServiceLevels>(200, "Success")
            .media::<String>(200, "text/csv");
    });

/// Reports an indicator over time.
pub const SERIES: Endpoint<SeriesQuery, (), Trend> = Endpoint::new(Operation::GetServiceLevelSeries, |doc| {
    doc.summary("Get the percentiles, the error budget and the cost of an indicator over time")
        .description(
            "The query has either `objective` or `indicator`. Only `agent_response` has tokens and cost.",
        )
        .problem(403, "`tenant` is another tenant, and the caller lacks the right `tenants.read`");
});

/// Reports how one objective was met over time.
pub const HISTORY: Endpoint<HistoryQuery, (), ObjectiveHistory> =
    Endpoint::new(Operation::GetServiceLevelHistory, |doc| {
        doc.summary("Get the history of an objective")
            .description("Lists measurements, misses and the remaining error budget per time slot.");
    });

/// Exports the measurements of a region, for a router.
pub const MEASUREMENTS: Endpoint<MeasurementsQuery, (), Measurements> = Endpoint::new(
    Operation::GetMeasurements,
    |doc| {
        doc.summary("Get the histograms behind the objectives")
        .description("Routers add up those of all regions. An admin gets those of all tenants; any other tenant, its own.");
    },
);

/// Exports a rule file for Prometheus.
pub const RULES: Endpoint<(), (), ()> = Endpoint::new(Operation::GetPrometheusRules, |doc| {
    doc.summary("Get the objectives and alerts as Prometheus rules")
        .media::<Map<String, Value>>(200, "application/yaml");
});

/// Lists the alert rules.
pub const ALERTS: Endpoint<(), (), AlertList> = Endpoint::new(Operation::ListAlerts, |doc| {
    doc.summary("List all alert rules of the cluster with the state of their alerts")
        .description("Needs an admin token.");
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&REPORT, &SERIES, &HISTORY, &MEASUREMENTS, &RULES, &ALERTS];

/// Selects the window of a report.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportQuery {
    /// The window for all objectives, instead of their own. `month` is the calendar month in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Window::ALL.map(Window::name)))]
    pub window: Option<String>,
    /// `csv` gives a table for spreadsheets, with a row for each objective and series. By default, `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<ReportFormat>,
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

/// Selects measurements, and how they are grouped.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SeriesQuery {
    /// Name of an objective, whose measurements are compared with its target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objective: Option<String>,
    /// Instead of an objective: an indicator.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Indicator::ALL.map(Indicator::name)))]
    pub indicator: Option<String>,
    /// The window; by default, that of the objective, or `24h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Window::ALL.map(Window::name)))]
    pub window: Option<String>,
    /// The label by which the measurements are grouped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<Grouping>,
    /// Only the measurements of this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Only those of this workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Only those of this provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// Only those of agents with this role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
}

impl SeriesQuery {
    /// What it selects among these objectives, and in which window.
    ///
    /// # Errors
    ///
    /// It does not name exactly one objective or indicator that exists, or its window is unknown.
    pub fn select<'a>(&'a self, objectives: &'a [Objective]) -> Result<(Selection<'a>, Window)> {
        let (indicator, objective) = match (&self.objective, &self.indicator) {
            (Some(name), None) => {
                let objective = objectives.iter().find(|objective| objective.name == *name);
                let objective =
                    objective.ok_or_else(|| ApiError::not_found(format!("objective {name:?}")))?;
                (objective.indicator, Some(objective))
            }
            (None, Some(name)) => {
                let known = Indicator::ALL.map(Indicator::name).join(", ");
                let unknown =
                    || ApiError::invalid(format!("indicator: expected one of {known}; found {name:?}"));
                (Indicator::named(name).ok_or_else(unknown)?, None)
            }
            _ => return Err(ApiError::invalid("query: expected exactly one of `objective` and `indicator`")),
        };
        let [tenant, workflow, provider, role] = [&self.tenant, &self.workflow, &self.provider, &self.role]
            .map(|label| label.as_deref().unwrap_or(""));
        let labels = Labels { tenant, workflow, provider, role, node: "" };
        let own = objective.map_or(Window::Day, |objective| objective.window);
        Ok((Selection { indicator, objective, labels }, parse_window(self.window.as_deref())?.unwrap_or(own)))
    }
}

/// Selects an objective and a window.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// Name of the objective.
    pub objective: String,
    /// The window, instead of the objective's own. `month` is the calendar month in UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Window::ALL.map(Window::name)))]
    pub window: Option<String>,
}

/// Parses the parameter `window`.
///
/// # Errors
///
/// No window has this name.
pub fn parse_window(name: Option<&str>) -> Result<Option<Window>> {
    let Some(name) = name else { return Ok(None) };
    Window::named(name).map(Some).ok_or_else(|| {
        let known = Window::ALL.map(Window::name).join(", ");
        ApiError::invalid(format!("window: expected one of {known}; found {name:?}"))
    })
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
    /// The result of each objective.
    pub objectives: Vec<Outcome>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
}

/// Selects the measurements that a router needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MeasurementsQuery {
    /// The window for all objectives, instead of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Window::ALL.map(Window::name)))]
    pub window: Option<String>,
    /// Only the objective with this name, if there is one, and no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objective: Option<String>,
    /// Instead of objectives: all series of this indicator, and no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Indicator::ALL.map(Indicator::name)))]
    pub indicator: Option<String>,
    /// Only the measurements of this tenant. Another one than the caller's needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// The measurements of a region, in a form that can be added to those of others.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Measurements {
    /// The objectives and their histograms: `orchestra.sla.v1.Export`, in base64.
    pub histograms: String,
    /// The region's own report.
    pub report: Option<ServiceLevels>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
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

/// A period in which unreachable nodes do not count against the uptime.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MaintenancePeriod {
    /// Its time and its reason, in words.
    pub when: String,
    /// Whether it is under way.
    pub now: bool,
}

/// How an objective was met over time.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveHistory {
    /// Name of the objective.
    pub objective: String,
    /// The window that the history covers.
    pub window: Cow<'static, str>,
    /// The length of a time slot.
    pub slot_seconds: u32,
    /// The slots, oldest first.
    pub points: Vec<Point>,
    /// The durations of the whole window.
    pub histogram: Vec<DurationBucket>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

impl ObjectiveHistory {
    /// The history of an objective in a window up to now, with nothing missing.
    #[must_use]
    pub fn new(objective: &Objective, window: Window, measured: &Measured, now: Timestamp) -> Self {
        let (slot_seconds, points) = sla::report::history(objective, window, measured, now);
        Self {
            objective: objective.name.clone(),
            window: window.name().into(),
            slot_seconds,
            points,
            histogram: DurationBucket::all(&measured.for_objective(objective, window, now)),
            nodes_missing: Vec::new(),
            missing_regions: Vec::new(),
        }
    }
}

/// The alert rules of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// Every rule, whether or not its condition holds.
    pub alerts: Vec<Alert>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// An alert rule with the state of its alert.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Name of the rule.
    pub alert: String,
    /// The condition, as it was written.
    pub when: String,
    /// How long the condition must hold before the alert fires.
    pub for_ms: u64,
    /// `warning` or `critical`.
    pub severity: Cow<'static, str>,
    /// Instructions for the recipient of the alert; may be empty.
    pub action: String,
    /// The page that says what to do; null if the rule has none.
    #[serde(default)]
    pub runbook_url: Option<String>,
    /// An alert is pending while its condition has not held for long enough.
    #[schemars(extend("enum" = ["inactive", "pending", "firing", "resolved"]))]
    pub state: Cow<'static, str>,
    /// The value that raised the alert.
    pub value: Option<String>,
    /// When the condition began to hold.
    pub since: Option<Text<Timestamp>>,
    /// When the alert fired.
    pub fired_at: Option<Text<Timestamp>>,
    /// When it was resolved.
    pub resolved_at: Option<Text<Timestamp>>,
    /// Whether the webhook has accepted the notification of this state.
    pub notified: bool,
    /// The current value; null if there is too little data.
    pub now: Option<String>,
    /// In a list of a router: the name of the region that has raised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}
