//! Routes of the cache of model answers.

use std::sync::Arc;

use api::{
    ApiError, Done, Right,
    cache::{CacheList, ClearQuery},
};
use axum::extract::{Query, State, rejection::QueryRejection};

use super::{Caller, Json};
use crate::state::Gateway;

/// The caches of all nodes. They hold the answers of all tenants.
pub(super) async fn state(State(gateway): State<Arc<Gateway>>) -> Json<CacheList> {
    Json(gateway.cache.all().await)
}

/// Stops the reuse of earlier answers, for the caller's tenant or for all tenants.
pub(super) async fn clear(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<ClearQuery>, QueryRejection>,
) -> Result<Json<Done>, ApiError> {
    let Query(ClearQuery { all_tenants }) = query?;
    if all_tenants {
        caller.require(Right::TenantsWrite)?;
    }
    gateway.cache.clear((!all_tenants).then(|| caller.tenant.clone())).await?;
    Ok(Json(Done {}))
}
