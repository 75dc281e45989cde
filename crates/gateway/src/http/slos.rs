//! Routes of service level objectives and alerts.

use std::sync::Arc;

use api::{
    ApiError, Right,
    sla::{
        AlertList, HistoryQuery, Measurements, MeasurementsQuery, ObjectiveHistory, ReportFormat,
        ReportQuery, SeriesQuery, Trend, parse_window,
    },
    spreadsheet,
};
use auth::Principal;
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
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let window = parse_window(query.window.as_deref())?;
    let node = &gateway.node;
    let report =
        gateway.slos.report(&node.peers(), node.clock().wall(), window, shown_tenant(&caller, None)?).await;
    Ok(match query.format {
        Some(ReportFormat::Csv) => {
            ([(header::CONTENT_TYPE, spreadsheet::MEDIA_TYPE)], report.to_csv()).into_response()
        }
        Some(ReportFormat::Json) | None => Json(report).into_response(),
    })
}

pub(super) async fn series(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<SeriesQuery>, QueryRejection>,
) -> Result<Json<Trend>, ApiError> {
    let (Query(query), node) = (query?, &gateway.node);
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    gateway.slos.trend(&node.peers(), node.clock().wall(), &query, tenant).await.map(Json)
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
    let tenant = shown_tenant(&caller, None)?;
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
    let MeasurementsQuery { window, objective, indicator, tenant } = query;
    let (peers, now) = (gateway.node.peers(), gateway.node.clock().wall());
    let tenant = shown_tenant(&caller, tenant.as_deref())?;
    if indicator.is_some() {
        let query = SeriesQuery { window, objective, indicator, ..SeriesQuery::default() };
        return gateway.slos.export_indicator(&peers, now, &query, tenant).await.map(Json);
    }
    let wanted = (objective.as_deref(), parse_window(window.as_deref())?);
    Ok(Json(gateway.slos.export(&peers, now, wanted, tenant).await))
}

/// The tenant whose measurements a caller gets; `None` for all.
fn shown_tenant<'a>(caller: &'a Principal, wanted: Option<&'a str>) -> Result<Option<&'a str>, ApiError> {
    match wanted.filter(|wanted| !wanted.is_empty()) {
        Some(other) if other != caller.tenant => caller.require(Right::TenantsRead).map(|()| Some(other)),
        None if caller.has(Right::TenantsRead) => Ok(None),
        _ => Ok(Some(&caller.tenant)),
    }
}
