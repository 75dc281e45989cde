//! Routes of service level objectives and alerts.

use std::sync::Arc;

use api::{
    ApiError, Right,
    sla::{
        AlertList, HistoryQuery, Measurements, MeasurementsQuery, ObjectiveHistory, ReportFormat,
        ReportQuery, SeriesQuery, Trend,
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

/// How the objectives are met: for all sessions or those of any tenant with `tenants.read`, else for the caller's.
pub(super) async fn report(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<ReportQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    let ledger = gateway.slos.ledger(&gateway.node).await;
    let report = ledger.report(query.period(ledger.now())?, tenant).await?;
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
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    gateway.slos.ledger(&gateway.node).await.trend(&query, tenant).await.map(Json)
}

/// How one objective was met, slot by slot, and how much of its error budget was used.
pub(super) async fn history(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<HistoryQuery>, QueryRejection>,
) -> Result<Json<ObjectiveHistory>, ApiError> {
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    gateway.slos.ledger(&gateway.node).await.history(&query, tenant).await.map(Json)
}

/// The histograms behind the objectives, for a router.
pub(super) async fn measurements(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<MeasurementsQuery>, QueryRejection>,
) -> Result<Json<Measurements>, ApiError> {
    let Query(query) = query?;
    let tenant = shown_tenant(&caller, query.tenant.as_deref())?;
    gateway.slos.ledger(&gateway.node).await.export(&query, tenant).await.map(Json)
}

/// The tenant whose measurements a caller gets; `None` for all.
pub(super) fn shown_tenant<'a>(
    caller: &'a Principal,
    wanted: Option<&'a str>,
) -> Result<Option<&'a str>, ApiError> {
    match wanted.filter(|wanted| !wanted.is_empty()) {
        Some(other) if other != caller.tenant => caller.require(Right::TenantsRead).map(|()| Some(other)),
        None if caller.has(Right::TenantsRead) => Ok(None),
        _ => Ok(Some(&caller.tenant)),
    }
}
