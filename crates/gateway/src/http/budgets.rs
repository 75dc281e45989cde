//! Routes of the budgets of tenants.

use std::sync::Arc;

use api::{
    ApiError, Done, Right,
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
