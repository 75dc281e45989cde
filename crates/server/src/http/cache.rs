//! Routes of the cache of model answers.

use std::sync::Arc;

use axum::extract::{Query, State, rejection::QueryRejection};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Admin, Caller, Json, not_admin};
use crate::{app::App, cache, error::ApiError};

/// The caches of all nodes. They hold the answers of all tenants.
pub(super) async fn state(State(app): State<Arc<App>>, _admin: Admin) -> Json<Value> {
    Json(cache::all(&app).await)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClearQuery {
    #[serde(default)]
    all_tenants: bool,
}

/// Stops the reuse of earlier answers, for the caller's tenant or for all tenants.
pub(super) async fn clear(
    State(app): State<Arc<App>>,
    Caller(caller): Caller,
    query: Result<Query<ClearQuery>, QueryRejection>,
) -> Result<Json<Value>, ApiError> {
    let Query(ClearQuery { all_tenants }) = query?;
    if all_tenants && !caller.admin {
        return Err(not_admin());
    }
    app.sessions.clear_cache((!all_tenants).then_some(caller.tenant)).await?;
    Ok(Json(json!({})))
}
