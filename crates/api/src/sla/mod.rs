//! Service levels and alerts.

mod measurements;
mod report;
mod series;

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sla::PeriodError;
pub use sla::{
    Cost, PeriodBounds,
    alert::Subject,
    health::{Condition, Verdict},
    report::{Outcome, Point, State},
    trend::{DurationBucket, Grouping, Trend},
};

pub use self::{
    measurements::{CellDetail, Measurements, MeasurementsQuery},
    report::{
        MaintenancePeriod, OutageSummary, RegionLevels, ReportFormat, ReportQuery, Scope, SeriesSummary,
        ServiceLevels, TakeoverSummary,
    },
    series::{HistoryQuery, ObjectiveHistory, SeriesQuery},
};
use crate::{
    endpoint::{Describe, Endpoint},
    error::ApiError,
    operations::Operation,
    text::Text,
};

const OTHER_TENANT: &str = "`tenant` is another tenant, and the caller lacks the right `tenants.read`";

/// Reports how the objectives are met.
pub const REPORT: Endpoint<ReportQuery, (), ServiceLevels> =
    Endpoint::new(Operation::GetServiceLevels, |doc| {
        doc.summary("Get the results of all objectives, with outages and cost")
            .description("An admin sees the sessions and requests of all tenants; any other tenant, its own.")
            .response::<ServiceLevels>(200, "Success")
            .media::<String>(200, "text/csv")
            .problem(403, OTHER_TENANT);
    });

/// Reports an indicator over time.
pub const SERIES: Endpoint<SeriesQuery, (), Trend> = Endpoint::new(Operation::GetServiceLevelSeries, |doc| {
    doc.summary("Get the percentiles, the error budget and the cost of an indicator over time")
        .description(
            "The query has either `objective` or `indicator`. Only `agent_response` has tokens and cost.",
        )
        .problem(403, OTHER_TENANT);
});

/// Reports how one objective was met over time.
pub const HISTORY: Endpoint<HistoryQuery, (), ObjectiveHistory> =
    Endpoint::new(Operation::GetServiceLevelHistory, |doc| {
        doc.summary("Get the history of an objective")
            .description("Lists measurements, misses and the remaining error budget per time slot.")
            .problem(403, OTHER_TENANT);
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

impl From<PeriodError> for ApiError {
    fn from(error: PeriodError) -> Self {
        Self::invalid(error.to_string())
    }
}

/// The alert rules of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// Every rule, whether or not its condition holds.
    pub alerts: Vec<Alert>,
    /// What has become of notifications and heartbeats, for each node that sends them: the one that evaluates the
    /// rules, or all while alerts cannot be recorded. A receiver is absent if no node is known to send to it.
    #[serde(default)]
    pub deliveries: Vec<Delivery>,
    /// Nodes that did not respond, so that their gauges and deliveries are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// Whether a receiver accepts what a node sends it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AlertDelivery")]
pub struct Delivery {
    /// The receiver of notifications, or that of heartbeats.
    #[schemars(extend("enum" = ["webhook", "heartbeat"]))]
    pub receiver: Cow<'static, str>,
    /// The node that sends. Its log has the cause of each failure.
    pub node: u64,
    /// The result of the last attempt; `untried` if there was none since the node started.
    #[schemars(extend("enum" = ["unconfigured", "untried", "accepted", "failing"]))]
    pub state: Cow<'static, str>,
    /// When the last attempt ended.
    pub attempted_at: Option<Text<Timestamp>>,
    /// Since when every attempt has failed.
    pub failing_since: Option<Text<Timestamp>>,
    /// The HTTP status with which the receiver refused the last attempt; null if it accepted it or was not reached.
    pub status: Option<u16>,
    /// In a list of a router: the name of the node's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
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
    /// The time of `now`.
    #[serde(default)]
    pub evaluated_at: Option<Text<Timestamp>>,
    /// The measurements that the rule judges; null for a rule on a gauge.
    #[serde(default)]
    pub subject: Option<Subject>,
    /// In a list of a router: the name of the region that has raised it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}
