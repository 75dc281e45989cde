//! Routes of sessions.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use api::{
    ApiError, Done, WholeNumber,
    sessions::{
        Audit, BatchResults, CancelRequest, DescribeQuery, Description, ListQuery, RetryRequest, SessionPage,
        SessionQuery, SignalRequest, StartQuery, StartRequest, Started, durability, is_stale, parse_id,
    },
};
use auth::Principal;
use axum::{
    Extension,
    extract::{ConnectInfo, Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use edge::{Endpoints, batch, parse_with_value};
use ids::TRACE_LABEL;
use machine::limits;
use serde_json::Value;
use service::{
    large_values::{INLINE_BYTES_MAX, Output, Rendered, link_session, output_placeholder},
    reads::Filter,
    starts::{BeginFields, Start},
};
use tokio::time::Instant;

use super::{
    Body, Caller, Json, Tenant,
    large::{streamed, whole},
    parse,
};
use crate::{
    decoding,
    pipeline::{TracedSession, Waited},
    rights,
    state::Gateway,
};

type Reply<T = Response> = Result<T, ApiError>;

/// The idempotency key, by which a repeated request is recognized.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    let key = value.to_str().unwrap_or_default();
    if (1..=limits::NAME_BYTES_MAX).contains(&key.len()) {
        return Ok(Some(key.to_owned()));
    }
    let expected = format!("expected 1 to {} visible ASCII characters", limits::NAME_BYTES_MAX);
    Err(ApiError::invalid(format!("Idempotency-Key: {expected}")))
}

pub(super) async fn start(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<StartQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let Query(query) = query?;
    let mut start = parse_start(&caller, &headers, body)?;
    start.starter = rights::starter(&gateway, &caller);
    let trace = start.trace;
    // A start of a batch never waits, and must not release the memory of the others.
    let waits = query.wait_ms > 0;
    let mut waited = None;
    let on_commit = |_| {
        if waits {
            decoding::release();
            waited = Some(Waited::from_now());
        }
    };
    let started =
        gateway.sessions.starts.start_and_wait(&caller.tenant, start, query.wait_ms, on_commit).await?;
    let (output, output_url) = match started.output {
        Some(Output::Inline(text)) if text.len() <= INLINE_BYTES_MAX => {
            match Output::Inline(text).parse(started.id) {
                Output::Inline(output) => (Some(output), None),
                Output::Url(url) => (None, Some(url)),
            }
        }
        Some(_) => (Some(output_placeholder()), None),
        None => (None, None),
    };
    let body = Started {
        id: started.id.into(),
        position: started.position,
        output,
        output_url,
        error: started.error.map(|error| *error),
        durability: started.durability.into(),
        status: started.status.into(),
        warnings: started.warnings.as_deref().unwrap_or_default().to_vec(),
        key_suffix: gateway.sessions.starts.key_suffix(),
    };
    let suffix = body.key_suffix.as_deref().map(|suffix| [(api::headers::KEY_SUFFIX, suffix.to_owned())]);
    let code = if started.created { StatusCode::CREATED } else { StatusCode::OK };
    let body = match body.output {
        Some(_) => whole(&gateway, started.id, &body)?,
        None => Json(body).into_response(),
    };
    let mut response = (code, suffix, Extension(TracedSession(started.id, trace)), body).into_response();
    if let Some(waited) = waited {
        response.extensions_mut().insert(waited);
    }
    Ok(response)
}

pub(super) fn parse_start(caller: &Principal, headers: &HeaderMap, body: Body) -> Result<Start, ApiError> {
    let (body, large_input) = parse_with_value::<StartRequest>(body, "input")?;
    if body.deadline.is_some() {
        return Err(ApiError::not_supported("deadline (use budget.duration_ms)"));
    }
    let asked = match body.workflow {
        None => [None, None, body.queue],
        Some(Value::String(name)) => [Some(name), None, body.queue],
        // JSON is YAML, so an inline workflow is also valid source.
        Some(inline @ Value::Object(_)) => [None, Some(inline.to_string()), body.queue],
        Some(_) => return Err(ApiError::invalid("workflow: expected a name or an inline workflow")),
    };
    let workflow = rights::workflow(caller, asked)?
        .ok_or_else(|| ApiError::invalid("body: expected exactly one of `workflow` and `queue`"))?;
    let number = |name: &str, number: Option<WholeNumber>| number.map(|number| number.read(name)).transpose();
    let begin = BeginFields {
        conversation: body.conversation,
        lock_key: body.lock_key,
        lock_limit: number("lock_limit", body.lock_limit)?,
        lock_hold_ms: number("lock_hold_ms", body.lock_hold_ms)?,
        if_locked: body.if_locked,
        priority: body.priority,
        delay_ms: number("delay_ms", body.delay_ms)?,
        start_at: body.start_at,
        fairness_key: body.fairness_key,
        fairness_weight: number("fairness_weight", body.fairness_weight)?,
        budget_key: body.budget_key,
        budget_period_ms: number("budget_period_ms", body.budget_period_ms)?,
        fixed_input: caller.scope.as_ref().and_then(|scope| scope.fixed_input()).map(Box::new),
    };
    let key = idempotency_key(headers)?;
    Ok(Start {
        workflow,
        input: large_input.unwrap_or_else(|| body.input.into()),
        id: body.id.as_deref().map(parse_id).transpose()?,
        idempotency_key: key,
        begin: begin.parse()?,
        labels: body.labels,
        limits: body.budget.map(|budget| budget.limits()).transpose()?.unwrap_or_default(),
        durability: durability(body.durability.as_deref())?,
        trace: headers.get(TRACE_LABEL).and_then(|value| value.to_str().ok()?.parse().ok()),
        is_outside_home_region: headers.contains_key(api::headers::AWAY),
        starter: None,
    })
}

pub(super) async fn start_batch(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    ConnectInfo(endpoints): ConnectInfo<Endpoints>,
    request: Parts,
    body: Body,
) -> Reply<Json<BatchResults<Value>>> {
    let address = Some(gateway.edge.client(endpoints.client.ip(), &request.headers));
    let (gateway, caller, is_first) = (&gateway, &caller, &AtomicBool::new(true));
    let admit_and_start = |headers, body| async move {
        // Each start counts towards the rate limits. The request has paid for the first one.
        if !is_first.swap(false, Ordering::Relaxed)
            && let Some(refusal) = gateway.limits.take(address, Some(caller.tenant.as_str())).refusal()
        {
            return Err(refusal);
        }
        let query = Ok(Query(StartQuery { wait_ms: 0 }));
        start(State(Arc::clone(gateway)), Caller(Arc::clone(caller)), query, headers, Ok(body)).await
    };
    // Each start is timed by itself, as it is at a router and in a stream. No target suits batches of all sizes.
    let start_one = |headers, body| async move {
        let began = Instant::now();
        let response = admit_and_start(headers, body).await;
        let failed = response.as_ref().is_err_and(|error| error.code.status >= 500);
        gateway.slos.record_response(&caller.tenant, gateway.node.clock().wall(), began.elapsed(), failed);
        response
    };
    let declared_lock = |workflow, input| gateway.sessions.starts.lock_of(&caller.tenant, workflow, input);
    batch::start_all(&request, body, declared_lock, start_one).await
}

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Reply<Json<SessionPage>> {
    let Query(query) = query?;
    let mut filter = Filter::new(&query)?;
    if query.orphaned {
        filter = filter.changed_since(gateway.regions.orphaned_since().await?);
    }
    let stale = is_stale(query.consistency.as_deref())? || query.orphaned;
    let mut page =
        gateway.sessions.reads.list(&tenant, (query.limit, query.cursor.as_deref()), &filter, stale).await?;
    if query.progress {
        gateway.sessions.reads.add_progress(&mut page).await;
    }
    Ok(Json(page))
}

pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<SessionQuery>, QueryRejection>,
) -> Reply {
    let (Query(query), id) = (query?, parse_id(&id)?);
    let mut session =
        gateway.sessions.reads.get(&tenant, id, is_stale(query.consistency.as_deref())?).await?;
    if query.links {
        link_session(&mut session);
    }
    whole(&gateway, id, &session)
}

pub(super) async fn describe(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    query: Result<Query<DescribeQuery>, QueryRejection>,
) -> Reply<Json<Description>> {
    let description =
        gateway.sessions.reads.describe(&caller.tenant, parse_id(&id)?, query?.first_step()?).await?;
    Ok(Json(rights::visible(&caller, description)))
}

pub(super) async fn audit(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply<Json<Audit>> {
    Ok(Json(gateway.sessions.reads.audit(&tenant, parse_id(&id)?).await?))
}

/// Streams the whole output, whatever its size.
pub(super) async fn output(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply {
    gateway.sessions.large_values.stream_output(&tenant, parse_id(&id)?).await.map(streamed)
}

pub(super) async fn file(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path((id, path)): Path<(String, String)>,
) -> Reply {
    let content = match gateway.sessions.reads.file(&tenant, parse_id(&id)?, &path).await? {
        Rendered::Whole(text) => axum::body::Body::from(text),
        Rendered::Streamed(chunks) => axum::body::Body::from_stream(chunks),
    };
    Ok(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], content).into_response())
}

pub(super) async fn signal(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply<Json<Done>> {
    let (SignalRequest { name, payload }, large) = parse_with_value(body, "payload")?;
    let payload = large.unwrap_or_else(|| payload.into());
    let key = idempotency_key(&headers)?;
    gateway.sessions.steering.signal(&tenant, parse_id(&id)?, name, payload, key.as_deref()).await?;
    Ok(Json(Done {}))
}

pub(super) async fn cancel(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply<Json<Done>> {
    let key = idempotency_key(&headers)?;
    let body: CancelRequest = parse(body)?;
    gateway.sessions.steering.cancel(&tenant, parse_id(&id)?, body.reason, key.as_deref()).await?;
    Ok(Json(Done {}))
}

pub(super) async fn retry(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply<Json<Done>> {
    let key = idempotency_key(&headers)?;
    let (id, retry) = (parse_id(&id)?, parse::<RetryRequest>(body)?);
    if !retry.workflow_source.is_empty() {
        rights::check_source(&caller)?;
    }
    gateway.sessions.steering.retry(&caller.tenant, id, retry, key.as_deref()).await?;
    Ok(Json(Done {}))
}

pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply<Json<Done>> {
    gateway.sessions.steering.delete(&tenant, parse_id(&id)?).await?;
    Ok(Json(Done {}))
}
