//! What a node serves about itself: metrics, log levels, the description of the API, and the dashboard.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
};

/// Reads the metrics of a node.
pub const METRICS: Endpoint<(), (), ()> = Endpoint::new(Operation::GetMetrics, |doc| {
    doc.summary("Get metrics, in the OpenMetrics format or Prometheus' text format")
        .description("If tokens are configured, this needs one with `metrics` or `admin`.")
        .media::<String>(200, "text/plain")
        .media::<String>(200, "application/openmetrics-text");
});

/// Reads the log levels of a node.
pub const GET_LOG_LEVELS: Endpoint<(), (), LogLevels> = Endpoint::new(Operation::GetLogLevels, |doc| {
    doc.summary("Get the log levels of this node").response::<LogLevels>(200, "The log levels in effect");
});

/// Changes the log levels of a node.
pub const SET_LOG_LEVELS: Endpoint<(), LogBody, LogLevels> = Endpoint::new(Operation::SetLogLevels, |doc| {
    doc.summary("Change the log levels of this node until it stops")
        .response::<LogLevels>(200, "The log levels in effect");
});

/// Reads the description of the API.
pub const OPENAPI: Endpoint<(), (), Map<String, Value>> = Endpoint::new(Operation::GetOpenapi, |doc| {
    doc.summary("Get the description of this API in OpenAPI");
});

/// Explains an error code.
pub const EXPLAIN_ERROR: Endpoint<(), (), ()> = Endpoint::new(Operation::ExplainError, |doc| {
    doc.summary("Explain an error code").media::<String>(200, "text/plain");
});

/// Reads the runbook of an alert.
pub const RUNBOOK: Endpoint<(), (), ()> = Endpoint::new(Operation::GetRunbook, |doc| {
    doc.summary("Get the runbook of an alert, in Markdown").media::<String>(200, "text/plain");
});

/// Reads the page of the dashboard.
pub const DASHBOARD: Endpoint<(), (), ()> = Endpoint::new(Operation::GetDashboard, |doc| {
    doc.summary("Get the dashboard").media::<String>(200, "text/html");
});

/// Reads a file that the dashboard loads.
pub const DASHBOARD_FILE: Endpoint<(), (), ()> = Endpoint::new(Operation::GetDashboardFile, |doc| {
    doc.summary("Get a file of the dashboard")
        .media::<String>(200, "text/javascript")
        .media::<String>(200, "text/css")
        .media::<String>(200, "text/html");
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[
    &METRICS,
    &GET_LOG_LEVELS,
    &SET_LOG_LEVELS,
    &OPENAPI,
    &EXPLAIN_ERROR,
    &RUNBOOK,
    &DASHBOARD,
    &DASHBOARD_FILE,
];

/// New log levels.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogBody {
    /// A level, optionally with levels per module, such as `info,engine=debug`.
    #[schemars(length(min = 1))]
    pub level: String,
}

/// The log levels of a node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LogLevels {
    /// The levels, as they were set.
    pub level: String,
}
