//! Routes of service level objectives and alerts.

use std::sync::Arc;

use api::{
    ApiError, Right,
    slos::{
        AlertList, HistoryQuery, Measurements, MeasurementsQuery, ObjectiveHistory, ReportQuery,
        ServiceLevels, parse_window,
    },
};
use axum::{
    extract::{Query, State, rejection::QueryRejection},
    http::header,
    response::{IntoResponse as _, Response},
};

use super::{Caller, Json};
use crate::state::Gateway;

/// Objectives and alerts as Prometheus rules.
pub(super) async fn rules(State(gateway): State<Arc<Gateway>>) -> Response {
    ([(header::CONTENT_TYPE, "application/yaml")], gateway.slos.rules()).into_response()
}

pub(super) async fn alerts(State(gateway): State<Arc<Gateway>>) -> Json<AlertList> {
    Json(gateway.exporter.alerts.list().await)
}

/// How the objectives are met: for all sessions if the caller has `tenants.read`, else for the tenant's.
pub(super) async fn report(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<ReportQuery>, QueryRejection>,
) -> Result<Json<ServiceLevels>, ApiError> {
    let Query(query) = query?;
    let window = parse_window(query.window.as_deref())?;
    let node = &gateway.node;
    let tenant = (!caller.has(Right::TenantsRead)).then_some(caller.tenant.as_str());
    Ok(Json(gateway.slos.report(&node.peers(), node.clock().wall(), window, tenant).await))
}

/// How one objective was met, slot by slot, and how much of its error budget was used.
pub(super) async fn history(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Json<ObjectiveHistory>, ApiError> {
    let Query(query) = query?;
    let wanted = (query.objective.as_str(), parse_window(query.window.as_deref())?);
    let node = &gateway.node;
    let tenant = (!caller.has(Right::TenantsRead)).then_some(caller.tenant.as_str());
    let history = gateway.slos.history(&node.peers(), node.clock().wall(), wanted, tenant).await;
    history.map(Json).ok_or_else(|| ApiError::not_found(format!("objective {:?}", query.objective)))
}

/// The histograms behind the objectives, for a router.
pub(super) async fn measurements(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<MeasurementsQuery>, QueryRejection>,
) -> Result<Json<Measurements>, ApiError> {
    let Query(query) = query?;
    let wanted = (query.objective.as_deref(), parse_window(query.window.as_deref())?);
    let node = &gateway.node;
    let tenant = (!caller.has(Right::TenantsRead)).then_some(caller.tenant.as_str());
    Ok(Json(gateway.slos.export(&node.peers(), node.clock().wall(), wanted, tenant).await))
}
