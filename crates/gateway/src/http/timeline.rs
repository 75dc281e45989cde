//! The steps of a session over time, and its profile.

use std::sync::Arc;

use api::{
    ApiError,
    sessions::parse_id,
    timeline::{Profile, StepsQuery},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    response::{IntoResponse as _, Response},
};
use tokio::task::block_in_place;

use super::{Json, Tenant};
use crate::state::Gateway;

pub(super) async fn steps(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<StepsQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let page = gateway.sessions.reads.steps(&tenant, parse_id(&id)?, query).await?;
    // A page may have megabytes.
    Ok(block_in_place(|| Json(page).into_response()))
}

pub(super) async fn profile(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Result<Json<Profile>, ApiError> {
    gateway.sessions.reads.profile(&tenant, parse_id(&id)?).await.map(Json)
}
