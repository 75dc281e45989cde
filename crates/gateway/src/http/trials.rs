//! Routes of trials and scores.

use std::sync::Arc;

use api::{
    ApiError, Done, Right,
    sessions::{TrialRequest, parse_id},
};
use axum::{
    extract::{Path, State},
    http::HeaderMap,
    response::Response,
};

use super::{Body, Caller, Json, history::created, parse, sessions::idempotency_key};
use crate::{rights, state::Gateway};

pub(super) async fn start(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (key, id) = (idempotency_key(&headers)?, parse_id(&id)?);
    let request: TrialRequest = parse(body)?;
    caller.require(Right::SessionsStart)?;
    // What runs for real follows a decision that has been used, and so gets round the approvals of its workflow.
    if request.workflow_source.is_some() || !request.live.is_empty() {
        rights::check_source(&caller)?;
    }
    request.queues.iter().try_for_each(|queue| caller.require_queue_start(queue))?;
    let starting = gateway.sessions.starts.start_trial(&caller.tenant, id, request, key.as_deref());
    Ok(created(&Box::pin(starting).await?))
}

pub(super) async fn score(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    body: Body,
) -> Result<Json<Done>, ApiError> {
    let by = rights::starter(&gateway, &caller);
    gateway.sessions.steering.score(&caller.tenant, parse_id(&id)?, parse(body)?, by.as_deref()).await?;
    Ok(Json(Done {}))
}
