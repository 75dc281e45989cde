//! Routes of approvals: the inbox, the value of one, and decisions, also about budgets.

use std::sync::Arc;

use api::{
    ApiError, Done,
    approvals::{ApproveRequest, InboxPage, InboxQuery, decision},
    sessions::{ResumeRequest, parse_id},
};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{Extensions, HeaderMap},
    response::Response,
};
use edge::parse_with_value;
use service::approvals::ApprovalRef;

use super::{Body, Caller, Json, Tenant, large::streamed, parse, sessions::idempotency_key};
use crate::{audit, rights, state::Gateway};

pub(super) async fn inbox(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<InboxQuery>, QueryRejection>,
) -> Result<Json<InboxPage>, ApiError> {
    let Query(query) = query?;
    gateway.sessions.approvals.inbox(&tenant, query.limit, query.cursor.as_deref()).await.map(Json)
}

/// Streams the value of an approval, whatever its size.
pub(super) async fn value(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path((id, step)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let expected = || format!("ref: expected the number of a step, such as 0.3; found {step:?}");
    let number = step.parse().map_err(|_| ApiError::invalid(expected()))?;
    gateway.sessions.large_values.stream_approval(&tenant, parse_id(&id)?, number).await.map(streamed)
}

pub(super) async fn approve(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    extensions: Extensions,
    body: Body,
) -> Result<Json<Done>, ApiError> {
    let key = idempotency_key(&headers)?;
    let (body, large) = parse_with_value::<ApproveRequest>(body, "value")?;
    let decision = decision(&body.decision, large.or_else(|| body.value.map(Into::into)), body.reason)?;
    let target = ApprovalRef { step: body.step.as_deref(), digest: body.digest.as_deref() };
    audit::summarize(&extensions, &audit::decided(&decision, target.step));
    let decision = (rights::decider(&gateway, &caller), decision);
    gateway
        .sessions
        .approvals
        .approve(&caller.tenant, parse_id(&id)?, target, decision, key.as_deref())
        .await?;
    Ok(Json(Done {}))
}

pub(super) async fn resume(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<Done>, ApiError> {
    let key = idempotency_key(&headers)?;
    let body: ResumeRequest = parse(body)?;
    let decision = (body.raise.amounts()?, body.pause.map(|pause| pause.read("pause")).transpose()?);
    gateway.sessions.steering.resume(&tenant, parse_id(&id)?, decision, key.as_deref()).await?;
    Ok(Json(Done {}))
}
