//! The gRPC service of sessions and workflows.

use std::sync::Arc;

use ::api::{
    ApiError,
    calls::CallsQuery,
    sessions::{ListQuery, parse_id},
};
use axum::{extract::ConnectInfo, http::Extensions};
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use ids::{Seq, TRACE_LABEL};
use proto::api::{self, session_service_server::SessionService};
use service::{approvals::ApprovalRef, reads::Filter};
use tonic::{Request, Response, Status, Streaming};

use super::{
    Reply, Service,
    convert::{
        check_rest, optional, page_size, parse_decision, parse_value, to_event, to_json, to_raise,
        to_session, to_stream_item, to_text,
    },
    measure::Call,
    services::remote_address,
    starts, workflows,
};
use crate::rights;

#[tonic::async_trait]
impl SessionService for Service {
    async fn start_session(
        &self,
        request: Request<api::StartSessionRequest>,
    ) -> Reply<api::StartSessionResponse> {
        let caller = Arc::clone(self.caller(&request)?);
        let trace = request.metadata().get(TRACE_LABEL).and_then(|value| value.to_str().ok()?.parse().ok());
        let call: Arc<Call> = request.extensions().get().cloned().unwrap_or_default();
        let is_outside_home_region = request.metadata().contains_key(::api::headers::AWAY);
        let (started, _permit) = starts::start(
            &self.gateway,
            &caller,
            request.into_inner(),
            (trace, is_outside_home_region),
            &call,
        )
        .await?;
        Ok(Response::new(started))
    }

    type StartSessionsStream = BoxStream<'static, Result<api::StartSessionsResponse, Status>>;

    async fn start_sessions(
        &self,
        request: Request<Streaming<api::StartSessionsRequest>>,
    ) -> Reply<Self::StartSessionsStream> {
        let caller = Arc::clone(self.caller(&request)?);
        let mut response = Response::new(starts::stream(Arc::clone(&self.gateway), caller, request)?.boxed());
        response.metadata_mut().insert(::api::headers::BATCHES, 1.into());
        Ok(response)
    }

    async fn wait_session(
        &self,
        request: Request<api::WaitSessionRequest>,
    ) -> Reply<api::StartSessionResponse> {
        let caller = Arc::clone(self.caller(&request)?);
        Ok(Response::new(starts::wait(&self.gateway, &caller, request.into_inner()).await?.0))
    }

    async fn call_http(&self, request: Request<api::CallHttpRequest>) -> Reply<api::CallHttpResponse> {
        let (metadata, mut outer, call) = request.into_parts();
        let (Some(routes), Some(client)) = (outer.remove(), remote_address(&outer)) else {
            return Err(Status::internal("the call has no connection"));
        };
        let mut connection = Extensions::new();
        connection.insert(ConnectInfo(edge::Endpoints { client, local: None }));
        if let Some(remote) = outer.remove::<edge::Remote>() {
            connection.insert(remote);
        }
        Ok(Response::new(edge::tunnel::call(routes, (metadata.into_headers(), connection), call).await?))
    }

    async fn get_session(&self, request: Request<api::GetSessionRequest>) -> Reply<api::Session> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let id = parse_id(&request.id)?;
        let mut session = self.gateway.sessions.reads.get(&tenant, id, request.stale).await?;
        self.gateway.sessions.large_values.link_large(&mut session)?;
        let json = self.gateway.sessions.large_values.render_text(id, &session)?;
        Ok(Response::new(to_session(&session.summary, json)))
    }

    type ReadValueStream = BoxStream<'static, Result<api::ReadValueResponse, Status>>;

    async fn read_value(&self, request: Request<api::ReadValueRequest>) -> Reply<Self::ReadValueStream> {
        let tenant = self.tenant(&request)?;
        let api::ReadValueRequest { id, url } = request.into_inner();
        let chunks = self.gateway.sessions.large_values.stream_linked(&tenant, parse_id(&id)?, &url).await?;
        let messages = |chunk: Vec<u8>| {
            let pieces = proto::pieces::cut(chunk.into());
            stream::iter(pieces.map(|data| Ok::<_, Status>(api::ReadValueResponse { data })))
        };
        let chunks = chunks.map_err(|error| Status::internal(error.to_string()));
        Ok(Response::new(chunks.map_ok(messages).try_flatten().boxed()))
    }

    async fn describe_session(
        &self,
        request: Request<api::DescribeSessionRequest>,
    ) -> Reply<api::DescribeSessionResponse> {
        let caller = Arc::clone(self.caller(&request)?);
        let api::DescribeSessionRequest { id, cursor } = request.into_inner();
        let query = ::api::sessions::DescribeQuery { cursor: optional(cursor) };
        let description =
            self.gateway.sessions.reads.describe(&caller.tenant, parse_id(&id)?, query.first_step()?).await?;
        let description = rights::visible(&caller, description);
        Ok(Response::new(api::DescribeSessionResponse { json: to_json(&description)? }))
    }

    async fn audit_session(
        &self,
        request: Request<api::AuditSessionRequest>,
    ) -> Reply<api::AuditSessionResponse> {
        let tenant = self.tenant(&request)?;
        let audit = self.gateway.sessions.reads.audit(&tenant, parse_id(&request.into_inner().id)?).await?;
        Ok(Response::new(api::AuditSessionResponse {
            intact: audit.intact,
            events: audit.events,
            head: to_text(audit.head),
            first_broken_seq: audit.first_broken_seq,
            reason: audit.reason.unwrap_or_default(),
        }))
    }

    async fn list_session_calls(
        &self,
        request: Request<api::ListSessionCallsRequest>,
    ) -> Reply<api::ListSessionCallsResponse> {
        let tenant = self.tenant(&request)?;
        let api::ListSessionCallsRequest { id, from, limit, full } = request.into_inner();
        let query = CallsQuery { from, limit: page_size(limit), full };
        let page = self.gateway.sessions.reads.calls(&tenant, parse_id(&id)?, query).await?;
        // A page may have whole files.
        let json = tokio::task::spawn_blocking(move || to_json(&page)).await;
        let json = json.map_err(|cause| ApiError::new(::api::error::INTERNAL, cause.to_string()))??;
        Ok(Response::new(api::ListSessionCallsResponse { json }))
    }

    async fn list_sessions(
        &self,
        request: Request<api::ListSessionsRequest>,
    ) -> Reply<api::ListSessionsResponse> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let limit = page_size(request.limit);
        let cursor = optional(request.cursor);
        let filter = Filter::new(&ListQuery {
            status: optional(request.status),
            workflow: optional(request.workflow),
            label: optional(request.label),
            parent: optional(request.parent),
            since: optional(request.since),
            until: optional(request.until),
            active_since: optional(request.active_since),
            min_duration_ms: request.min_duration_ms,
            max_duration_ms: request.max_duration_ms,
            text: optional(request.text),
            failed_queue: optional(request.failed_queue),
            ..ListQuery::default()
        })?;
        let page =
            self.gateway.sessions.reads.list(&tenant, (limit, cursor.as_deref()), &filter, false).await?;
        let sessions = page.sessions.iter().map(|session| Ok(to_session(session, to_json(session)?)));
        Ok(Response::new(api::ListSessionsResponse {
            sessions: sessions.collect::<Result<_, ApiError>>()?,
            next_cursor: page.next_cursor.unwrap_or_default(),
            geo_pending: page.geo_pending,
            missing_regions: page.missing_regions,
        }))
    }

    type StreamEventsStream = BoxStream<'static, Result<api::Event, Status>>;

    async fn stream_events(
        &self,
        request: Request<api::StreamEventsRequest>,
    ) -> Reply<Self::StreamEventsStream> {
        let tenant = self.tenant(&request)?;
        let (metadata, _, request) = request.into_parts();
        let id = parse_id(&request.id)?;
        let streams = &self.gateway.sessions.streams;
        let hash = metadata.get(::api::headers::AFTER_HASH).and_then(|hash| hash.to_str().ok());
        let is_reset = match request.from_seq.checked_sub(1).zip(hash) {
            Some((last, hash)) => !streams.has_event(&tenant, id, Seq(last), hash).await?,
            None => false,
        };
        let reset = is_reset.then(|| Ok(api::Event { r#type: "reset".to_owned(), ..api::Event::default() }));
        let from = Seq(if is_reset { 0 } else { request.from_seq });
        let events = streams.stream_events(tenant, id, from, request.follow).await?;
        let values = self.gateway.sessions.large_values.clone();
        let events = events
            .encode(move |event| values.render_event_data(id, event).map(|data| to_event(event, data)))
            .map(|event| event.and_then(std::convert::identity).map_err(Status::from));
        Ok(Response::new(stream::iter(reset).chain(events).boxed()))
    }

    type StreamSessionStream = BoxStream<'static, Result<api::StreamItem, Status>>;

    async fn stream_session(
        &self,
        request: Request<api::StreamSessionRequest>,
    ) -> Reply<Self::StreamSessionStream> {
        let tenant = self.tenant(&request)?;
        let request = request.into_inner();
        let after = Some(request.after.as_str());
        let items = self.gateway.sessions.streams.stream(tenant, parse_id(&request.id)?, after).await?;
        Ok(Response::new(items.items().map_ok(to_stream_item).map_err(Status::from).boxed()))
    }

    async fn signal_session(
        &self,
        request: Request<api::SignalSessionRequest>,
    ) -> Reply<api::SignalSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let request = request.into_inner();
        check_rest(&request, "payload_json", &request.payload_json)?;
        let payload = parse_value("payload_json", request.payload_json)?;
        let key = optional(request.idempotency_key);
        self.gateway.sessions.steering.signal(&tenant, id, request.name, payload, key.as_deref()).await?;
        Ok(Response::new(api::SignalSessionResponse {}))
    }

    async fn approve_step(
        &self,
        request: Request<api::ApproveStepRequest>,
    ) -> Reply<api::ApproveStepResponse> {
        let caller = Arc::clone(self.caller(&request)?);
        let id = self.session(&request, &caller.tenant, &request.get_ref().id)?;
        let (_, extensions, request) = request.into_parts();
        check_rest(&request, "value_json", &request.value_json)?;
        let value = optional(request.value_json).map(|text| parse_value("value_json", text)).transpose()?;
        let decision = parse_decision(&request.decision, value, request.reason)?;
        let (step, key) = (optional(request.step), optional(request.idempotency_key));
        let digest = optional(request.digest);
        let target = ApprovalRef { step: step.as_deref(), digest: digest.as_deref() };
        crate::audit::summarize(&extensions, &crate::audit::decided(&decision, target.step));
        let decision = (rights::decider(&self.gateway, &caller), decision);
        self.gateway.sessions.approvals.approve(&caller.tenant, id, target, decision, key.as_deref()).await?;
        Ok(Response::new(api::ApproveStepResponse {}))
    }

    async fn list_inbox(&self, request: Request<api::ListInboxRequest>) -> Reply<api::ListInboxResponse> {
        let tenant = self.tenant(&request)?;
        let api::ListInboxRequest { limit, cursor } = request.into_inner();
        let page = self
            .gateway
            .sessions
            .approvals
            .inbox(&tenant, page_size(limit), optional(cursor).as_deref())
            .await?;
        Ok(Response::new(api::ListInboxResponse { json: to_json(&page)? }))
    }

    async fn cancel_session(
        &self,
        request: Request<api::CancelSessionRequest>,
    ) -> Reply<api::CancelSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let api::CancelSessionRequest { reason, idempotency_key, .. } = request.into_inner();
        self.gateway
            .sessions
            .steering
            .cancel(&tenant, id, reason, optional(idempotency_key).as_deref())
            .await?;
        Ok(Response::new(api::CancelSessionResponse {}))
    }

    async fn resume_session(
        &self,
        request: Request<api::ResumeSessionRequest>,
    ) -> Reply<api::ResumeSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        let api::ResumeSessionRequest { raise, pause, idempotency_key, .. } = request.into_inner();
        let decision = (to_raise(raise.unwrap_or_default()), Some(pause).filter(|pause| *pause > 0));
        self.gateway
            .sessions
            .steering
            .resume(&tenant, id, decision, optional(idempotency_key).as_deref())
            .await?;
        Ok(Response::new(api::ResumeSessionResponse {}))
    }

    async fn retry_session(
        &self,
        request: Request<api::RetrySessionRequest>,
    ) -> Reply<api::RetrySessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        if !request.get_ref().workflow_source.is_empty() {
            rights::check_source(self.caller(&request)?)?;
        }
        let api::RetrySessionRequest { idempotency_key, workflow_source, latest, .. } = request.into_inner();
        let retry = ::api::sessions::RetryRequest { workflow_source, latest };
        self.gateway
            .sessions
            .steering
            .retry(&tenant, id, retry, optional(idempotency_key).as_deref())
            .await?;
        Ok(Response::new(api::RetrySessionResponse {}))
    }

    async fn delete_session(
        &self,
        request: Request<api::DeleteSessionRequest>,
    ) -> Reply<api::DeleteSessionResponse> {
        let tenant = self.tenant(&request)?;
        let id = self.session(&request, &tenant, &request.get_ref().id)?;
        self.gateway.sessions.steering.delete(&tenant, id).await?;
        Ok(Response::new(api::DeleteSessionResponse {}))
    }

    async fn apply_workflow(
        &self,
        request: Request<api::ApplyWorkflowRequest>,
    ) -> Reply<api::ApplyWorkflowResponse> {
        let tenant = self.tenant(&request)?;
        workflows::apply(&self.gateway, &tenant, request).await
    }

    async fn list_workflows(
        &self,
        request: Request<api::ListWorkflowsRequest>,
    ) -> Reply<api::ListWorkflowsResponse> {
        let tenant = self.tenant(&request)?;
        workflows::list(&self.gateway, &tenant, request.into_inner()).await
    }

    async fn get_workflow(&self, request: Request<api::GetWorkflowRequest>) -> Reply<api::Workflow> {
        let tenant = self.tenant(&request)?;
        workflows::get(&self.gateway, &tenant, request.into_inner()).await
    }
}
