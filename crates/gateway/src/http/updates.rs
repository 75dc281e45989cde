//! Routes of updates and published values.

use std::sync::Arc;

use api::{
    ApiError,
    sessions::{Published, UpdateQuery, UpdateRequest, parse_id},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};

use super::{Body, Json, Tenant, large::whole, parse, sessions::idempotency_key};
use crate::{decoding, state::Gateway};

pub(super) async fn update(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<UpdateQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (Query(query), id) = (query?, parse_id(&id)?);
    let request = (parse::<UpdateRequest>(body)?, idempotency_key(&headers)?);
    let updated =
        gateway.sessions.updates.update((&tenant, id), request, query.wait_ms, decoding::release).await?;
    let status = if updated.reply.is_some() { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, whole(&gateway, id, &updated)?).into_response())
}

pub(super) async fn published(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Result<Json<Published>, ApiError> {
    gateway.sessions.updates.published(&tenant, parse_id(&id)?).await.map(Json)
}
