//! Routes of service level objectives and alerts.

use std::sync::Arc;

use axum::{
    extract::{Query, State, rejection::QueryRejection},
    http::header,
    response::{IntoResponse as _, Response},
};
use serde::Deserialize;
use serde_json::Value;
use sla::Window;

use super::{Admin, Caller, Json};
use crate::{alerts, app::App, error::ApiError};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReportQuery {
    window: Option<String>,
}

/// Objectives and alerts as Prometheus rules.
pub(super) async fn rules(State(app): State<Arc<App>>, _caller: Caller) -> Response {
    ([(header::CONTENT_TYPE, "application/yaml")], app.slos.rules()).into_response()
}

/// Every alert rule with its current value as `now`, and the state of its alert. `value` is from when it fired.
pub(super) async fn alerts(State(app): State<Arc<App>>, _admin: Admin) -> Json<Value> {
    Json(alerts::list(&app).await)
}

/// How the objectives are met: for all sessions if the caller is an admin, else for the tenant's.
pub(super) async fn report(
    State(app): State<Arc<App>>,
    Caller(caller): Caller,
    query: Result<Query<ReportQuery>, QueryRejection>,
) -> Result<Json<Value>, ApiError> {
    let Query(query) = query?;
    let window = window(query.window.as_deref())?;
    let node = app.sessions.node();
    let tenant = (!caller.admin).then_some(caller.tenant.as_str());
    Ok(Json(app.slos.report(&node.peers(), node.clock().wall(), window, tenant).await))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryQuery {
    objective: String,
    window: Option<String>,
}

/// How one objective was met, slot by slot, and how much of its error budget was used.
pub(super) async fn history(
    State(app): State<Arc<App>>,
    Caller(caller): Caller,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Json<Value>, ApiError> {
    let Query(query) = query?;
    let of = (query.objective.as_str(), window(query.window.as_deref())?);
    let node = app.sessions.node();
    let tenant = (!caller.admin).then_some(caller.tenant.as_str());
    let history = app.slos.history(&node.peers(), node.clock().wall(), of, tenant).await;
    history.map(Json).ok_or_else(|| ApiError::not_found(format!("objective {:?}", query.objective)))
}

fn window(name: Option<&str>) -> Result<Option<Window>, ApiError> {
    let Some(name) = name else { return Ok(None) };
    let window = Window::named(name);
    window.map(Some).ok_or_else(|| {
        let known = Window::ALL.map(Window::name).join(", ");
        ApiError::invalid(format!("window: expected one of {known}; found {name:?}"))
    })
}
