//! Routes of sessions.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension, Json,
    body::Body as ResponseBody,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response, Sse, sse},
};
use futures_util::{Stream, stream};
use ids::{Seq, SessionId, TRACE_LABEL};
use machine::{Decision, SessionStatus, limits};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::broadcast;

use super::{
    About, Body, Tenant, UNBUFFERED, Waited, accepts,
    consistency::{ReadQuery, is_stale},
    parse,
};
use crate::{
    app::App,
    error::{self, ApiError},
    limits::WaitPermit,
    partner::orphaned_since,
    sessions::{BeginFields, EVENTS_PAGE_MAX, Filter, Start, WorkflowRef, budget, durability, whole_number},
};

type Reply = Result<Response, ApiError>;

/// Maximum time that a start waits for its session to end.
const WAIT_MS_MAX: u64 = 3_600_000;
/// Keep-alive interval of an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How long a stream waits for updates before it checks for events anyway.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn parse_id(id: &str) -> Result<SessionId, ApiError> {
    id.parse().map_err(|error: ids::ParseError| ApiError::invalid(error.to_string()))
}

fn ok(value: impl Serialize) -> Reply {
    Ok(Json(value).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartBody {
    workflow: Option<Value>,
    queue: Option<String>,
    #[serde(default)]
    input: Value,
    id: Option<String>,
    durability: Option<String>,
    lock_key: Option<String>,
    lock_limit: Option<Value>,
    lock_hold_ms: Option<Value>,
    if_locked: Option<String>,
    priority: Option<String>,
    delay_ms: Option<Value>,
    start_at: Option<String>,
    fairness_key: Option<String>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    deadline: Option<Value>,
    budget: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StartQuery {
    #[serde(default)]
    wait_ms: u64,
}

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
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    query: Result<Query<StartQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let Query(query) = query?;
    let body: StartBody = parse(body)?;
    if body.deadline.is_some() {
        return Err(ApiError::not_supported("deadline (use budget.duration_ms)"));
    }
    let workflow = match (body.workflow, body.queue) {
        (Some(Value::String(name)), None) => WorkflowRef::Name(name),
        // JSON is YAML, so an inline workflow is also valid source.
        (Some(inline @ Value::Object(_)), None) => WorkflowRef::Source(inline.to_string()),
        (Some(_), None) => return Err(ApiError::invalid("workflow: expected a name or an inline workflow")),
        (None, Some(queue)) => WorkflowRef::Source(workflow::task(&queue)),
        _ => return Err(ApiError::invalid("body: expected exactly one of `workflow` and `queue`")),
    };
    let number = |name: &str, value: Option<Value>| {
        let number = |value| whole_number(&value).ok_or_else(|| format!("{name}: expected a whole number"));
        value.map(number).transpose().map_err(ApiError::invalid)
    };
    let begin = BeginFields {
        lock_key: body.lock_key,
        lock_limit: number("lock_limit", body.lock_limit)?,
        lock_hold_ms: number("lock_hold_ms", body.lock_hold_ms)?,
        if_locked: body.if_locked,
        priority: body.priority,
        delay_ms: number("delay_ms", body.delay_ms)?,
        start_at: body.start_at,
        fairness_key: body.fairness_key,
    };
    let key = idempotency_key(&headers)?;
    let start = Start {
        workflow,
        input: body.input,
        id: body.id.as_deref().map(parse_id).transpose()?,
        idempotency_key: key,
        begin: begin.parse()?,
        labels: body.labels,
        limits: budget(body.budget.as_ref())?,
        durability: durability(body.durability.as_deref())?,
        trace: headers.get(TRACE_LABEL).and_then(|value| value.to_str().ok()?.parse().ok()),
    };
    let trace = start.trace;
    let _permit = (query.wait_ms > 0).then(|| app.wait_limit.acquire(&tenant)).transpose()?;
    let started = app.sessions.start(&tenant, start).await?;
    if started.created {
        app.metrics.sessions_started.inc();
    }
    let code = if started.created { StatusCode::CREATED } else { StatusCode::OK };
    let mut status = started.status;
    let mut body = json!({"id": started.id.to_string(), "position": started.position});
    if query.wait_ms > 0 {
        let wait = Duration::from_millis(query.wait_ms.min(WAIT_MS_MAX));
        status = app.sessions.wait_ended(started.id, wait).await?;
        if status == SessionStatus::Completed {
            match app.sessions.output(started.id)? {
                Ok(output) => body["output"] = output,
                Err(url) => body["output_url"] = url.into(),
            }
        }
    }
    body["durability"] = app.sessions.durability_of(&started).into();
    body["status"] = status.name().into();
    let mut response = (code, Extension(About(started.id, trace)), Json(body)).into_response();
    if query.wait_ms > 0 {
        response.extensions_mut().insert(Waited);
    }
    Ok(response)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    #[serde(default = "default_limit")]
    limit: usize,
    cursor: Option<String>,
    status: Option<String>,
    workflow: Option<String>,
    label: Option<String>,
    consistency: Option<String>,
    #[serde(default)]
    orphaned: bool,
}

fn default_limit() -> usize {
    50
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    let mut filter = Filter::new(query.status.as_deref(), query.workflow, query.label.as_deref())?;
    if query.orphaned {
        filter = filter.changed_since(orphaned_since(&app).await?);
    }
    let stale = is_stale(query.consistency.as_deref())? || query.orphaned;
    ok(app.sessions.list(&tenant, (query.limit, query.cursor.as_deref()), &filter, stale).await?)
}

pub(super) async fn get(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<ReadQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    ok(app.sessions.get(&tenant, parse_id(&id)?, query.is_stale()?).await?)
}

pub(super) async fn describe(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply {
    ok(app.sessions.describe(&tenant, parse_id(&id)?).await?)
}

pub(super) async fn audit(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply {
    ok(app.sessions.audit(&tenant, parse_id(&id)?).await?)
}

/// Streams the whole output, whatever its size.
pub(super) async fn output(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply {
    let chunks = app.sessions.stream_output(&tenant, parse_id(&id)?).await?;
    let headers = [(header::CONTENT_TYPE, "application/json")];
    let chunks = stream::unfold(chunks, |mut chunks| async { Some((chunks.recv().await?, chunks)) });
    Ok((headers, ResponseBody::from_stream(chunks)).into_response())
}

/// A result file: an element `{path, content}` of the session's output, or of its field `files`.
pub(super) async fn file(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path((id, path)): Path<(String, String)>,
) -> Reply {
    let session = app.sessions.get(&tenant, parse_id(&id)?, false).await?;
    let output = &session.output;
    let files = output.get("files").unwrap_or(output).as_array().map(Vec::as_slice).unwrap_or_default();
    let found = files.iter().find(|file| file["path"].as_str() == Some(&path));
    match found.and_then(|file| file["content"].as_str()) {
        Some(content) => {
            let headers = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
            Ok((headers, content.to_owned()).into_response())
        }
        None => {
            let url = session.output_url;
            let hint = url.map(|url| format!("; the full output is at {url}")).unwrap_or_default();
            let detail = format!("file {path:?} in the output of session {id}{hint}");
            Err(ApiError::not_found(detail))
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EventsQuery {
    #[serde(default)]
    from: u64,
    #[serde(default = "default_events")]
    limit: usize,
    consistency: Option<String>,
}

fn default_events() -> usize {
    EVENTS_PAGE_MAX
}

pub(super) async fn events(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<EventsQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Reply {
    let Query(query) = query?;
    let id = parse_id(&id)?;
    if !accepts(&headers, "text/event-stream") {
        let (from, limit) = (Seq(query.from), query.limit);
        let page = match is_stale(query.consistency.as_deref())? {
            true => app.sessions.read_events(&tenant, id, from, limit, false).await?,
            false => app.sessions.events(&tenant, id, from, limit, true).await?,
        };
        return ok(json!({"events": page.events, "next": page.next.0, "ended": page.ended}));
    }
    let from = match headers.get("last-event-id").map(|value| value.to_str().map(str::parse::<u64>)) {
        None => query.from,
        Some(Ok(Ok(last))) => last.saturating_add(1),
        Some(_) => return Err(ApiError::invalid("Last-Event-ID: expected the number of an event")),
    };
    let permit = app.wait_limit.acquire(&tenant)?;
    // The first page shows whether the session exists.
    let first = app.sessions.events(&tenant, id, Seq(from), 1, true).await?;
    if first.events.is_empty() && first.ended {
        // Without this status, a browser that has all events would reconnect forever (WHATWG, server-sent events).
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let keep_alive = sse::KeepAlive::new().interval(KEEP_ALIVE);
    let stream = Sse::new(follow(app, tenant, id, Seq(from), permit)).keep_alive(keep_alive);
    Ok((UNBUFFERED, stream).into_response())
}

struct Follow {
    app: Arc<App>,
    tenant: String,
    id: SessionId,
    next: Seq,
    updates: Option<broadcast::Receiver<consensus::SessionUpdate>>,
    ready: Vec<sse::Event>,
    ended: bool,
    _permit: WaitPermit,
}

/// Streams a session's events until it ends. Each has its sequence number as id, so that a client can resume.
fn follow(
    app: Arc<App>,
    tenant: String,
    id: SessionId,
    next: Seq,
    permit: WaitPermit,
) -> impl Stream<Item = Result<sse::Event, Infallible>> {
    let updates = app.sessions.watch(id).ok();
    let state = Follow { app, tenant, id, next, updates, ready: Vec::new(), ended: false, _permit: permit };
    stream::unfold(state, |mut state| async move {
        loop {
            if let Some(event) = state.ready.pop() {
                return Some((Ok(event), state));
            }
            if state.ended || *state.app.stopping.borrow() {
                return None;
            }
            let sessions = &state.app.sessions;
            let page =
                match sessions.events(&state.tenant, state.id, state.next, EVENTS_PAGE_MAX, false).await {
                    // No other region has them yet.
                    Err(error) if error.code == error::NOT_COPIED => {
                        state.wait().await;
                        continue;
                    }
                    page => page.ok()?,
                };
            (state.next, state.ended) = (page.next, page.ended);
            state.ready = page
                .events
                .iter()
                .rev()
                .map(|event| {
                    let data = serde_json::to_string(event).unwrap_or_default();
                    sse::Event::default().id(event.seq.to_string()).event(event.kind).data(data)
                })
                .collect();
            if state.ready.is_empty() && !state.ended {
                state.wait().await;
            }
        }
    })
}

impl Follow {
    /// Returns when there may be more events.
    async fn wait(&mut self) {
        let Some(updates) = &mut self.updates else { return tokio::time::sleep(UPDATE_TIMEOUT).await };
        let mut stopping = self.app.stopping.clone();
        let (id, next) = (self.id, self.next);
        let more = async {
            loop {
                match updates.recv().await {
                    Ok(watch) if watch.session == id && watch.next > next => return,
                    Ok(_) => {}
                    // Updates were missed: check for events.
                    Err(_) => return,
                }
            }
        };
        tokio::select! {
            () = more => {}
            () = tokio::time::sleep(UPDATE_TIMEOUT) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SignalBody {
    name: String,
    #[serde(default)]
    payload: Value,
}

pub(super) async fn signal(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let body: SignalBody = parse(body)?;
    let key = idempotency_key(&headers)?;
    app.sessions.signal(&tenant, parse_id(&id)?, body.name, &body.payload, key.as_deref()).await?;
    ok(json!({}))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ApproveBody {
    #[serde(default = "default_decision")]
    decision: String,
    step: Option<String>,
    value: Option<Value>,
    #[serde(default)]
    reason: String,
}

fn default_decision() -> String {
    "approve".into()
}

/// Parses a decision.
pub(crate) fn decision(decision: &str, value: Option<Value>, reason: String) -> Result<Decision, ApiError> {
    match (decision, value) {
        ("approve", None) => Ok(Decision::Approve),
        ("edit", Some(value)) => Ok(Decision::Edit(value.to_string().into())),
        ("edit", None) => Err(ApiError::invalid("value: `edit` needs the value to continue with")),
        ("reject", None) => Ok(Decision::Reject { reason }),
        ("approve" | "reject", Some(_)) => Err(ApiError::invalid("value: only allowed with `edit`")),
        _ => {
            Err(ApiError::invalid(format!("decision: expected approve, edit or reject; found {decision:?}")))
        }
    }
}

pub(super) async fn approve(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let key = idempotency_key(&headers)?;
    let body: ApproveBody = parse(body)?;
    let decision = decision(&body.decision, body.value, body.reason)?;
    app.sessions.approve(&tenant, parse_id(&id)?, body.step.as_deref(), decision, key.as_deref()).await?;
    ok(json!({}))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CancelBody {
    #[serde(default)]
    reason: String,
}

pub(super) async fn cancel(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let key = idempotency_key(&headers)?;
    let body: CancelBody = parse(body)?;
    app.sessions.cancel(&tenant, parse_id(&id)?, body.reason, key.as_deref()).await?;
    ok(json!({}))
}

pub(super) async fn retry(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Reply {
    let key = idempotency_key(&headers)?;
    app.sessions.retry(&tenant, parse_id(&id)?, key.as_deref()).await?;
    ok(json!({}))
}

pub(super) async fn delete(
    State(app): State<Arc<App>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
) -> Reply {
    app.sessions.delete(&tenant, parse_id(&id)?).await?;
    ok(json!({}))
}
