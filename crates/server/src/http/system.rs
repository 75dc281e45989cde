//! Routes of the node itself.

use std::sync::Arc;

use axum::{
    extract::{Path, State},
    http::{HeaderMap, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use providers::BreakerState;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Admin, Body, Json, MetricsReader, accepts, parse};

use crate::{
    CODES, alerts,
    app::App,
    error::{self, ApiError},
    gauges,
    metrics::NameLabels,
};

/// The description of the API, served at `/openapi.json`.
pub(super) const OPENAPI: &str = include_str!("../../openapi.json");

pub(super) async fn health() -> Json<Value> {
    Json(json!({"status": "ok"}))
}

pub(super) async fn live() -> Json<Value> {
    Json(json!({"status": "alive"}))
}

pub(super) async fn ready(State(app): State<Arc<App>>) -> Response {
    let errors = app.sessions.not_ready();
    let (readable, writable) = app.sessions.readable_and_writable();
    if errors.is_empty() {
        let body = json!({"status": "ready", "readable": readable, "writable": writable});
        return Json(body).into_response();
    }
    let body = json!({"status": "not ready", "readable": readable, "writable": writable, "errors": errors});
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

pub(super) async fn metrics(state: State<Arc<App>>, _reader: MetricsReader, headers: HeaderMap) -> Response {
    metrics_without_token(state, headers).await
}

/// Serves `OpenMetrics` to clients that ask for it, as Prometheus does, else the older text format.
pub(super) async fn metrics_without_token(State(app): State<Arc<App>>, headers: HeaderMap) -> Response {
    let (status, metrics) = (app.sessions.status(), &app.metrics);
    let led = app.sessions.node().groups().values().filter(|group| group.leads()).count();
    metrics.shards_led.set(i64::try_from(led).unwrap_or(i64::MAX));
    metrics.work_running.set(i64::try_from(app.sessions.running_count()).unwrap_or(i64::MAX));
    metrics.log_syncs.set(status.log_syncs);
    metrics.state_unflushed_bytes.set(status.unflushed_bytes);
    metrics.state_bytes.set(status.state_bytes);
    let age = app.backups.newest().map(|(_, at)| app.sessions.node().clock().wall().0.saturating_sub(at.0));
    metrics.backup_age.set(age.map_or(-1, |micros| i64::try_from(micros / 1_000_000).unwrap_or(i64::MAX)));
    metrics.backup_overdue.set(i64::from(app.backups.is_overdue()));
    metrics.writes_stopped.set(i64::from(status.writes_stopped.is_some()));
    for provider in app.sessions.providers() {
        let name = NameLabels { name: provider.name };
        let in_flight = i64::try_from(provider.in_flight).unwrap_or(i64::MAX);
        metrics.provider_in_flight.get_or_create(&name).set(in_flight);
        metrics.provider_open.get_or_create(&name).set(i64::from(provider.breaker != BreakerState::Closed));
    }
    app.sessions.create_series(&app.slos);
    let down = *metrics.nodes_down.lock();
    let more = [
        app.slos.exposition(app.metrics_by_tenant),
        gauges::aliases(&app, metrics.work_running.get()),
        gauges::process(),
        gauges::node(app.sessions.node()),
        gauges::standby(&app),
        gauges::capacity(&app),
        gauges::certificates(&app),
        gauges::connections(&app),
        alerts::gauges(&gauges::collect(&app), down),
        alerts::exposition(&app),
    ]
    .concat();
    let text = metrics.encode(&more);
    if accepts(&headers, "application/openmetrics-text") {
        let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        return ([(header::CONTENT_TYPE, kind)], text).into_response();
    }
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], crate::metrics::to_text_format(&text)).into_response()
}

/// The log levels of this node.
pub(super) async fn log(State(app): State<Arc<App>>, _admin: Admin) -> Json<Value> {
    Json(json!({"level": app.logs.levels()}))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LogBody {
    level: String,
}

/// Changes the log levels until the node stops.
pub(super) async fn set_log(
    State(app): State<Arc<App>>,
    _admin: Admin,
    body: Body,
) -> Result<Json<Value>, ApiError> {
    let body: LogBody = parse(body)?;
    app.logs.set(&body.level).map_err(|error| ApiError::invalid(format!("level: {error}")))?;
    tracing::warn!(levels = body.level, "changed log levels until the node stops");
    Ok(Json(json!({"level": app.logs.levels()})))
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

/// Explains an error code. Every problem links here.
pub(super) async fn error_page(Path(code): Path<String>) -> Result<String, ApiError> {
    let found = CODES.iter().find(|known| known.name == code);
    found
        .map(|code| format!("{} (HTTP {})\n\n{}\n", code.name, code.status, code.meaning))
        .ok_or_else(|| ApiError::not_found(format!("error code {code:?}")))
}

pub(super) async fn method_not_allowed(method: Method, uri: axum::http::Uri) -> ApiError {
    ApiError::new(error::METHOD_NOT_ALLOWED, format!("{} does not support {method}", uri.path()))
}

pub(super) async fn not_found(uri: axum::http::Uri) -> ApiError {
    ApiError::not_found(format!("route {}; GET /openapi.json lists them", uri.path()))
}
