//! Routes of the audit log.

use std::sync::Arc;

use api::{
    ApiError, Result,
    audit::{AuditPage, AuditQuery, AuditVerdict, VerifyAuditQuery},
    error,
};
use axum::extract::{Query, State, rejection::QueryRejection};
use service::audit::Audit;

use super::Json;
use crate::state::Gateway;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    query: Result<Query<AuditQuery>, QueryRejection>,
) -> Result<Json<AuditPage>> {
    let (audit, Query(query)) = (configured(&gateway)?, query?);
    audit.list(&query).await.map(Json)
}

pub(super) async fn verify(
    State(gateway): State<Arc<Gateway>>,
    query: Result<Query<VerifyAuditQuery>, QueryRejection>,
) -> Result<Json<AuditVerdict>> {
    let (audit, Query(query)) = (configured(&gateway)?, query?);
    audit.verify(&query).await.map(Json)
}

fn configured(gateway: &Gateway) -> Result<&Audit> {
    let detail = "this node keeps no audit log: set `key_env` in [audit]";
    gateway.audit.as_deref().ok_or_else(|| ApiError::new(error::NOT_FOUND, detail))
}
