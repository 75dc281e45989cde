//! Routes for whoever looks for a fault: the doctor's checks, and the runbooks of alerts.

use std::sync::Arc;

use api::{
    ApiError, Result,
    doctor::{Diagnose, Diagnosis},
};
use axum::extract::{Path, State};
use telemetry::{alerts::RUNBOOKS, doctor::Probe};

use super::{Body, Json, Tenant, parse};
use crate::state::Gateway;

pub(super) async fn diagnose(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    body: Body,
) -> Result<Json<Diagnosis>> {
    let Diagnose { probe } = parse(body)?;
    let probe = if probe { Probe::For(&tenant) } else { Probe::None };
    Ok(Json(Box::pin(telemetry::doctor::diagnose(&gateway.cluster, probe)).await))
}

/// Serves a runbook as plain text, which every browser shows.
pub(super) async fn runbook(Path(file): Path<String>) -> Result<&'static str> {
    let name = file.strip_suffix(".md").unwrap_or(&file);
    let found = RUNBOOKS.iter().find(|(page, _)| *page == name).map(|(_, text)| *text);
    found.ok_or_else(|| ApiError::not_found(format!("runbook {file:?}; GET /v1/alerts links to each")))
}
