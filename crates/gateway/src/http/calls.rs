//! What the models of a session were asked, and what they answered.

use std::sync::Arc;

use api::{ApiError, calls::CallsQuery, error, sessions::parse_id};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    response::{IntoResponse as _, Response},
};

use super::{Json, Tenant};
use crate::state::Gateway;

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<CallsQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(query) = query?;
    let page = gateway.sessions.reads.calls(&tenant, parse_id(&id)?, query).await?;
    // A page may have whole files.
    let writing = tokio::task::spawn_blocking(move || Json(page).into_response());
    writing.await.map_err(|cause| ApiError::new(error::INTERNAL, cause.to_string()))
}
