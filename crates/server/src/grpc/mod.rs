//! The gRPC API: the same calls as over HTTP, and the connections of workers.

mod convert;
mod measure;
mod memory;
mod schedules;
mod services;
mod workers;

use std::{
    convert::Infallible,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{Stream, stream};
use ids::{Seq, SessionId, TRACE_LABEL, TraceContext};
use machine::SessionStatus;
use proto::api::{self, session_service_server::SessionService};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{
    Code, Request, Response, Status, body::Body, metadata::MetadataMap, transport::server::Connected,
};
use tower::service_fn;

use self::{
    convert::{
        optional, parse_decision, parse_id, parse_json, to_event, to_json, to_limits, to_session, to_text,
    },
    measure::Call,
    services::Services,
};
use crate::{
    accept,
    app::App,
    error::{self, ApiError},
    http,
    sessions::{BeginFields, EVENTS_PAGE_MAX, Filter, Start, WorkflowRef, durability},
};

/// A silent connection is pinged after the interval, and closed if no answer arrives within the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum time that a start waits for its session to end.
const WAIT_MS_MAX: u32 = 3_600_000;

type HttpRequest = axum::http::Request<Body>;
type HttpResponse = axum::http::Response<Body>;

/// Serves connections until `stopped` completes.
pub(crate) async fn serve<Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static>(
    app: Arc<App>,
    incoming: impl Stream<Item = io::Result<Io>>,
    stopped: impl Future<Output = ()>,
) -> Result<(), String> {
    let services = Arc::new(Services::new(&app)?);
    // Not a middleware of axum, which would box every call twice more.
    let service = service_fn(move |request| {
        let services = Arc::clone(&services);
        Box::pin(async move { Ok::<_, Infallible>(measure::measure(&services, request).await) })
    });
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_concurrent_streams(accept::STREAMS_MAX);
    server.serve_with_incoming_shutdown(service, incoming, stopped).await.map_err(|error| error.to_string())
}

pub(crate) struct Service {
    app: Arc<App>,
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let code = match error.code.status {
            400 | 413 | 422 => Code::InvalidArgument,
            401 => Code::Unauthenticated,
            403 => Code::PermissionDenied,
            404 => Code::NotFound,
            409 => Code::FailedPrecondition,
            429 | 507 => Code::ResourceExhausted,
            421 | 503 => Code::Unavailable,
            _ => Code::Internal,
        };
        let mut metadata = MetadataMap::new();
        if let Ok(name) = error.code.name.parse() {
            metadata.insert("orchestra-code", name);
        }
        if let Some(Ok(seconds)) = error.retry_after_ms.map(|ms| ms.div_ceil(1000).to_string().parse()) {
            metadata.insert("retry-after", seconds);
        }
        Self::with_metadata(code, error.detail, metadata)
    }
}

type Reply<T> = Result<Response<T>, Status>;

impl Service {
    fn tenant<T>(&self, request: &Request<T>) -> Result<String, Status> {
        if let Some(call) = request.extensions().get::<Arc<Call>>() {
            call.reached.store(true, Ordering::Relaxed);
        }
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        Ok(http::tenant(&self.app, header)?)
    }

    /// Parses the session id of a call. If the tenant owns the session, the call becomes part of its trace.
    fn session<T>(&self, request: &Request<T>, tenant: &str, id: &str) -> Result<SessionId, ApiError> {
        let session = parse_id(id)?;
        // A client that may not see a session must leave no span in its trace.
        if let Some(row) = self.app.sessions.row_of(session).filter(|row| row.tenant == tenant) {
            set_session(request.extensions().get(), session, crate::traces::client_context(&row));
        }
        Ok(session)
    }
}

/// Records the session that a call is about, for its trace.
fn set_session(call: Option<&Arc<Call>>, session: SessionId, given: Option<TraceContext>) {
    if let Some(call) = call {
        // A call is about one session, so this is set only once.
        let _ = call.about.set(http::About(session, given));
    }
}

#[tonic::async_trait]
impl SessionService for Service {
    async fn start_session(
        &self,
        request: Request<api::StartSessionRequest>,
    ) -> Reply<api::StartSessionResponse> {
        let tenant = self.tenant(&request)?;
        let trace = request.metadata().get(TRACE_LABEL).and_then(|value| value.to_str().ok()?.parse().ok());
        let call = request.extensions().get().cloned();
        let request = request.into_inner();
        let given = [request.workflow, request.workflow_source, request.queue]
            .map(|of| Some(of).filter(|of| !of.is_empty()));
        let workflow = match given {
            [Some(name), None, None] => WorkflowRef::Name(name),
            [None, Some(source), None] => WorkflowRef::Source(source),
            [None, None, Some(queue)] => WorkflowRef::Source(workflow::task(&queue)),
            _ => {
                let detail = "expected exactly one of `workflow`, `workflow_source` and `queue`";
                return Err(ApiError::invalid(detail).into());
            }
        };
        let wait = Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX).into());
        let number = |number: u64| Some(number).filter(|number| *number > 0);
        let begin = BeginFields {
            lock_key: optional(request.lock_key),
            lock_limit: number(request.lock_limit.into()),
            lock_hold_ms: number(request.lock_hold_ms.into()),
            if_locked: optional(request.if_locked),
            priority: optional(request.priority),
            delay_ms: number(request.delay_ms),
            start_at: optional(request.start_at),
            fairness_key: optional(request.fairness_key),
            fairness_weight: number(request.fairness_weight.into()),
        };
        let start = Start {
            workflow,
            input: parse_json("input_json", &request.input_json)?,
            id: None,
            idempotency_key: optional(request.idempotency_key),
            begin: begin.parse()?,
            labels: request.labels.into_iter().collect(),
            limits: request.budget.map(to_limits).unwrap_or_default(),
            durability: durability(optional(request.durability).as_deref())?,
            trace,
        };
        let _permit = (wait > Duration::ZERO).then(|| self.app.wait_limit.acquire(&tenant)).transpose()?;
        let started = self.app.sessions.start(&tenant, start).await?;
        set_session(call.as_ref(), started.id, trace);
        if started.created {
            self.app.metrics.sessions_started.inc();
        }
        let (mut status, mut output_json, mut output_url) = (started.status, String::new(), String::new());
        if wait > Duration::ZERO {
            status = self.app.sessions.wait_ended(started.id, wait, &self.app.stopping).await?;
            if status == SessionStatus::Completed {
                match self.app.sessions.output(started.id)? {
                    Ok(output) => output_json = output,
                    Err(url) => output_url = url,
                }
            }
        }
        let (id, status) = (started.id.to_string(), status.name().to_owned());
        let (created, durability) = (started.created, self.app.sessions.durability_of(&started).to_owned());
        let started = api::StartSessionResponse { id, status, created, output_json, output_url, durability };
        let mut response = Response::new(started);
        if wait > Duration::ZERO {
            response.extensions_mut().insert(http::Waited);
        }
        Ok(response)
    }

    async fn get_session(&self, request: Request<api::GetSessionRequest>) -> Reply<api::Session> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let id = parse_id(&request.id)?;
        let session = self.app.sessions.get(&tenant, id, request.stale).await?;
        Ok(Response::new(to_session(&session.summary, to_json(&session)?)))
    }

    async fn describe_session(
        &self,
        request: Request<api::DescribeSessionRequest>,
    ) -> Reply<api::DescribeSessionResponse> {
        let tenant = self.tenant(&request)?;
        let description = self.app.sessions.describe(&tenant, parse_id(&request.into_inner().id)?).await?;
        Ok(Response::new(api::DescribeSessionResponse { json: to_json(&description)? }))
    }

    async fn audit_session(
        &self,
        request: Request<api::AuditSessionRequest>,
    ) -> Reply<api::AuditSessionResponse> {
        let tenant = self.tenant(&request)?;
        let audit = self.app.sessions.audit(&tenant, parse_id(&request.into_inner().id)?).await?;
        Ok(Response::new(api::AuditSessionResponse {
            intact: audit.intact,
            events: audit.events,
            head: to_text(audit.head),
            first_broken_seq: audit.first_broken_seq,
            reason: audit.reason.unwrap_or_default(),
        }))
    }

    async fn list_sessions(
        &self,
        request: Request<api::ListSessionsRequest>,
    ) -> Reply<api::ListSessionsResponse> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let limit = if request.limit == 0 { 50 } else { request.limit as usize };
        let (cursor, status) = (optional(request.cursor), optional(request.status));
        let (workflow, label) = (optional(request.workflow), optional(request.label));
        let filter = Filter::new(status.as_deref(), workflow, label.as_deref())?;
        let page = self.app.sessions.list(&tenant, (limit, cursor.as_deref()), &filter, false).await?;
        let sessions = page.sessions.iter().map(|session| Ok(to_session(session, to_json(session)?)));
        Ok(Response::new(api::ListSessionsResponse {
            sessions: sessions.collect::<Result<_, ApiError>>()?,
            next_cursor: page.next_cursor.unwrap_or_default(),
            geo_pending: page.geo_pending,
        }))
    }

    type StreamEventsStream = Pin<Box<dyn Stream<Item = Result<api::Event, Status>> + Send>>;

    async fn stream_events(
        &self,
        request: Request<api::StreamEventsRequest>,
    ) -> Reply<Self::StreamEventsStream> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let id = parse_id(&request.id)?;
        let follow = request.follow;
        let permit = self.app.wait_limit.acquire(&tenant)?;
        self.app.sessions.events(&tenant, id, Seq(request.from_seq), 1, true).await?;
        let updates = self.app.sessions.watch(id)?;
        let (app, from) = (Arc::clone(&self.app), Seq(request.from_seq));
        let state = (app, tenant, from, Vec::new(), false, updates, permit);
        let events = stream::unfold(
            state,
            move |(app, tenant, mut next, mut ready, mut done, mut updates, permit)| async move {
                loop {
                    if let Some(event) = ready.pop() {
                        return Some((Ok(event), (app, tenant, next, ready, done, updates, permit)));
                    }
                    if done {
                        return None;
                    }
                    if *app.stopping.borrow() {
                        let error =
                            ApiError::new(error::UNAVAILABLE, "the node is stopping; ask another one");
                        return Some((Err(error.into()), (app, tenant, next, ready, true, updates, permit)));
                    }
                    match app.sessions.events(&tenant, id, next, EVENTS_PAGE_MAX, false).await {
                        // No other region has them yet.
                        Err(error) if error.code == error::NOT_COPIED && follow => {}
                        Err(error) => {
                            let state = (app, tenant, next, ready, true, updates, permit);
                            return Some((Err(error.into()), state));
                        }
                        Ok(page) => {
                            done = page.ended || (!follow && page.events.is_empty());
                            next = page.next;
                            ready = page.events.iter().rev().map(to_event).collect();
                        }
                    }
                    if ready.is_empty() && !done {
                        updates.wait(next, app.stopping.clone()).await;
                    }
                }
            },
        );
        Ok(Response::new(Box::pin(events)))
    }

    async fn signal_session(
        &self,
        request: Request<api::SignalSessionRequest>,
    ) -> Reply<api::SignalSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let request = request.into_inner();
        let payload = parse_json("payload_json", &request.payload_json)?;
        let key = optional(request.idempotency_key);
        self.app.sessions.signal(&tenant, id, request.name, &payload, key.as_deref()).await?;
        Ok(Response::new(api::SignalSessionResponse {}))
    }

    async fn approve_step(
        &self,
        request: Request<api::ApproveStepRequest>,
    ) -> Reply<api::ApproveStepResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let request = request.into_inner();
        let value = optional(request.value_json).map(|text| parse_json("value_json", &text)).transpose()?;
        let decision = parse_decision(&request.decision, value, request.reason)?;
        let (step, key) = (optional(request.step), optional(request.idempotency_key));
        self.app.sessions.approve(&tenant, id, step.as_deref(), decision, key.as_deref()).await?;
        Ok(Response::new(api::ApproveStepResponse {}))
    }

    async fn cancel_session(
        &self,
        request: Request<api::CancelSessionRequest>,
    ) -> Reply<api::CancelSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let api::CancelSessionRequest { reason, idempotency_key, .. } = request.into_inner();
        self.app.sessions.cancel(&tenant, id, reason, optional(idempotency_key).as_deref()).await?;
        Ok(Response::new(api::CancelSessionResponse {}))
    }

    async fn retry_session(
        &self,
        request: Request<api::RetrySessionRequest>,
    ) -> Reply<api::RetrySessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let key = optional(request.into_inner().idempotency_key);
        self.app.sessions.retry(&tenant, id, key.as_deref()).await?;
        Ok(Response::new(api::RetrySessionResponse {}))
    }

    async fn delete_session(
        &self,
        request: Request<api::DeleteSessionRequest>,
    ) -> Reply<api::DeleteSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        self.app.sessions.delete(&tenant, id).await?;
        Ok(Response::new(api::DeleteSessionResponse {}))
    }

    async fn apply_workflow(
        &self,
        request: Request<api::ApplyWorkflowRequest>,
    ) -> Reply<api::ApplyWorkflowResponse> {
        let tenant = self.tenant(&request)?;
        let applied = self.app.sessions.apply_workflow(&tenant, &request.into_inner().source).await?;
        let api::Workflow { name, definition, version, .. } = applied.into();
        Ok(Response::new(api::ApplyWorkflowResponse { name, definition, version }))
    }

    async fn list_workflows(
        &self,
        request: Request<api::ListWorkflowsRequest>,
    ) -> Reply<api::ListWorkflowsResponse> {
        let tenant = self.tenant(&request)?;
        let list = self.app.sessions.workflows(&tenant).await?;
        let workflows = list.into_iter().map(api::Workflow::from).collect();
        Ok(Response::new(api::ListWorkflowsResponse { workflows }))
    }

    async fn get_workflow(&self, request: Request<api::GetWorkflowRequest>) -> Reply<api::Workflow> {
        let tenant = self.tenant(&request)?;
        Ok(Response::new(self.app.sessions.workflow(&tenant, &request.into_inner().name).await?.into()))
    }
}
