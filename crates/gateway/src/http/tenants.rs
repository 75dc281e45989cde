//! Routes of the quotas and the status of tenants.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    ApiError, Done,
    paging::Paging,
    tenants::{SetQuotasRequest, TenantList, TenantQuery},
};
use axum::extract::{Path, Query, State, rejection::QueryRejection};
use machine::TenantStatus;

use super::{Body, Json, Tenant, parse};
use crate::state::Gateway;

/// The caller's tenant.
pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
) -> Result<Json<TenantList>, ApiError> {
    Ok(Json(gateway.quotas.list(Some(&tenant), BTreeSet::new(), &Paging::default()).await?))
}

/// Any tenant, or all.
pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    query: Result<Query<TenantQuery>, QueryRejection>,
) -> Result<Json<TenantList>, ApiError> {
    let Query(TenantQuery { tenant, limit, cursor }) = query?;
    let mut named = gateway.tokens.tenants();
    if tenant.is_none() {
        let (stored, now) = (gateway.token_store.rows.list(None).await?, gateway.node.clock().wall());
        named
            .extend(stored.into_iter().filter(|row| row.ended_at(now).is_none()).map(|row| row.token.tenant));
    }
    Ok(Json(gateway.quotas.list(tenant.as_deref(), named, &Paging { limit, cursor }).await?))
}

/// Changes some quotas of a tenant.
pub(super) async fn set(
    State(gateway): State<Arc<Gateway>>,
    Path(tenant): Path<String>,
    body: Body,
) -> Result<Json<Done>, ApiError> {
    let request: SetQuotasRequest = parse(body)?;
    gateway.quotas.set(&tenant, request.changes()?).await?;
    Ok(Json(Done {}))
}

/// Suspends a tenant.
pub(super) async fn suspend(
    State(gateway): State<Arc<Gateway>>,
    Tenant(caller): Tenant,
    Path(tenant): Path<String>,
) -> Result<Json<Done>, ApiError> {
    gateway.quotas.set_status(&caller, &tenant, TenantStatus::Suspended).await?;
    Ok(Json(Done {}))
}

/// Makes a tenant active again.
pub(super) async fn resume(
    State(gateway): State<Arc<Gateway>>,
    Tenant(caller): Tenant,
    Path(tenant): Path<String>,
) -> Result<Json<Done>, ApiError> {
    gateway.quotas.set_status(&caller, &tenant, TenantStatus::Active).await?;
    Ok(Json(Done {}))
}

/// Begins the deletion of a tenant.
pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Tenant(caller): Tenant,
    Path(tenant): Path<String>,
) -> Result<Json<Done>, ApiError> {
    gateway.quotas.set_status(&caller, &tenant, TenantStatus::Deleting).await?;
    Ok(Json(Done {}))
}
