//! Routes of the node itself.

use std::sync::Arc;

use api::{
    ApiError, CODES, OPENAPI, error,
    system::{LogBody, LogLevels},
};
use axum::{
    extract::{Path, State},
    http::{HeaderMap, Method, header},
    response::{IntoResponse as _, Response},
};
use telemetry::metrics::to_text_format;

use super::{Body, Json, accepts, parse};
use crate::state::Gateway;

/// Serves `OpenMetrics` to clients that ask for it, as Prometheus does, else the older text format.
pub(super) async fn metrics(State(gateway): State<Arc<Gateway>>, headers: HeaderMap) -> Response {
    let text = gateway.exporter.encode().await;
    if accepts(&headers, "application/openmetrics-text") {
        let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        return ([(header::CONTENT_TYPE, kind)], text).into_response();
    }
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, kind)], to_text_format(&text)).into_response()
}

pub(super) async fn dashboard(State(gateway): State<Arc<Gateway>>) -> Response {
    gateway.dashboard.page()
}

pub(super) async fn dashboard_file(
    State(gateway): State<Arc<Gateway>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    gateway.dashboard.file(&name, &headers)
}

/// The log levels of this node.
pub(super) async fn log(State(gateway): State<Arc<Gateway>>) -> Json<LogLevels> {
    Json(LogLevels { level: gateway.logs.levels() })
}

/// Changes the log levels until the node stops.
pub(super) async fn set_log(
    State(gateway): State<Arc<Gateway>>,
    body: Body,
) -> Result<Json<LogLevels>, ApiError> {
    let body: LogBody = parse(body)?;
    gateway.logs.set(&body.level).map_err(|error| ApiError::invalid(format!("level: {error}")))?;
    tracing::warn!(levels = body.level, "changed log levels until the node stops");
    Ok(Json(LogLevels { level: gateway.logs.levels() }))
}

pub(super) async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI.as_str()).into_response()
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
