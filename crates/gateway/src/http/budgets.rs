//! Routes of the budgets of tenants and of keys.

use std::sync::Arc;

use api::{
    ApiError, Done, Right,
    budget_keys::{BudgetKeyPage, KeyQuery, KeysQuery},
    budgets::{BudgetList, BudgetQuery, SetBudgetRequest},
    paging::Paging,
};
use axum::extract::{Path, Query, State, rejection::QueryRejection};
use service::Tenants;

use super::{Body, Caller, Json, parse};
use crate::state::Gateway;

/// The spend and the budget of the caller's tenant, or of all.
pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<BudgetQuery>, QueryRejection>,
) -> Result<Json<BudgetList>, ApiError> {
    let Query(BudgetQuery { all_tenants, limit, cursor }) = query?;
    if all_tenants {
        caller.require(Right::TenantsRead)?;
    }
    let tenants = if all_tenants { Tenants::All } else { Tenants::One(&caller.tenant) };
    Ok(Json(gateway.budgets.list(tenants, &Paging { limit, cursor }).await?))
}

/// Sets the budget of a tenant.
pub(super) async fn set(
    State(gateway): State<Arc<Gateway>>,
    Path(tenant): Path<String>,
    body: Body,
) -> Result<Json<Done>, ApiError> {
    let request: SetBudgetRequest = parse(body)?;
    if !gateway.tokens.may_name(&tenant) {
        gateway.budgets.check_exists(&tenant).await?;
    }
    gateway.budgets.change(tenant, &request).await?;
    Ok(Json(Done {}))
}

/// Removes the budget of a tenant.
pub(super) async fn remove(
    State(gateway): State<Arc<Gateway>>,
    Path(tenant): Path<String>,
) -> Result<Json<Done>, ApiError> {
    gateway.budgets.set(tenant, None).await?;
    Ok(Json(Done {}))
}

/// What the keys of the caller's tenant have spent.
pub(super) async fn list_keys(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<KeysQuery>, QueryRejection>,
) -> Result<Json<BudgetKeyPage>, ApiError> {
    let Query(query) = query?;
    Ok(Json(gateway.budgets.keys().list(&caller.tenant, query).await?))
}

/// Removes what a key has spent.
pub(super) async fn reset_key(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<KeyQuery>, QueryRejection>,
) -> Result<Json<Done>, ApiError> {
    let Query(KeyQuery { key }) = query?;
    gateway.budgets.keys().reset(&caller.tenant, &key).await?;
    Ok(Json(Done {}))
}
