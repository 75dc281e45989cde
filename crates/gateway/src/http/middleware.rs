//! Admits HTTP requests, and records them in metrics, service levels and traces.

use std::sync::Arc;

use api::{
    ApiError, Operation,
    operations::{Placement, Route, ServiceLevel, path_parameter},
};
use axum::{
    body::{Body, HttpBody as _},
    extract::{ConnectInfo, MatchedPath, Request, State},
    http::{Method, StatusCode},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use edge::{Endpoints, responses};
use ids::SessionId;
use telemetry::{metrics::RequestLabels, traces::client_context};
use tokio::time::Instant;

use super::large;
use crate::{
    audit::{Protocol, Trail},
    caller::{Ending, WhileValid, authenticate},
    decoding::{self, Metered},
    pipeline::{Admission, TracedSession, Waited, is_refusable, latency, routed_latency},
    scope,
    state::Gateway,
};

pub(super) async fn admit_and_measure(
    State(gateway): State<Arc<Gateway>>,
    ConnectInfo(endpoints): ConnectInfo<Endpoints>,
    mut request: Request,
    next: Next,
) -> Response {
    if request.uri().path().starts_with("/orchestra.v1.") {
        return wrong_port(gateway.grpc_port);
    }
    let (began, started) = (gateway.node.clock().wall(), Instant::now());
    let routed = routed_latency(&gateway, request.headers());
    let route = request.extensions().get::<MatchedPath>().map_or("none", MatchedPath::as_str).to_owned();
    // The row follows from the matched route, so it is that of the handler however the path is spelt.
    let operation = Operation::from_http(request.method(), &route);
    let policy = operation.and_then(Operation::http).map(|route| route.policy);
    let (method, uri) = (method_name(request.method()), request.uri().clone());

    let address = Some(gateway.edge.client(endpoints.client.ip(), request.headers()));
    let (headers, connection) = (request.headers(), request.extensions());
    let caller = authenticate((&gateway.tokens, &gateway.edge), headers, connection, address).await;
    // A request without a row only learns that there is no such route.
    let mut admission = Admission::new(caller, &request, operation, false);
    let admitted =
        gateway.edge.check(&request).and_then(|()| admission.admit(&gateway, &mut request, address));
    let admitted = match admission.sender().filter(|sender| sender.scope.is_some() && admitted.is_ok()) {
        Some(sender) => Box::pin(scope::check_turn(&gateway, sender, uri.path())).await,
        None => admitted,
    };
    let mut trail =
        Trail::new(&gateway, &request, (Protocol::Http, operation), (admission.sender(), address));
    let admitted = match &mut trail {
        Some(trail) if admitted.is_ok() => trail.begin_with_body(&mut request).await,
        _ => admitted,
    };
    let mut response = match admitted {
        Ok(()) => decoding::scope(admission.account(), run_metered(next, request, operation)).await,
        Err(refusal) => refusal.into_response(),
    };
    if responses::may_be_large(&response) {
        let is_read =
            operation.zip(policy).is_some_and(|(operation, policy)| is_refusable(operation, policy));
        let charged = Box::pin(responses::charge(response, admission.account(), is_read)).await;
        response = charged.unwrap_or_else(|refusal| refusal.into_response());
    }
    let mut response = edge::problem::for_path(uri.path(), response);
    admission.add_headers(response.headers_mut());
    if let Some(trail) = &mut trail {
        trail.end(response.status().as_u16(), response.headers()).await;
    }
    if let Some(caller) = admission.revocable().filter(|_| response.body().size_hint().exact().is_none()) {
        // With an error, so that the client does not take what it has for the whole.
        let ending: Ending<Body> = || Err(axum::Error::new(ApiError::unauthenticated()));
        response = response.map(|body| Body::new(WhileValid::new(body, &gateway.tokens, caller, ending)));
    }

    let service_level = policy.map_or(ServiceLevel::Counted, |policy| policy.service_level);
    if service_level == ServiceLevel::Unmeasured {
        return response;
    }
    let (ended, took) = (gateway.node.clock().wall(), started.elapsed());
    let (tenant, status) = (admission.tenant().unwrap_or_default(), response.status().as_u16());
    gateway.metrics.request_seconds.observe(took.as_secs_f64());
    let waited = response.extensions().get::<Waited>().copied();
    if let Some(((took, failed), routed)) = latency(service_level, started, waited, status >= 500).zip(routed)
    {
        gateway.slos.record_response(tenant, ended, routed.saturating_add(took), failed);
    }
    if let Some(traces) = gateway.traces.as_ref().filter(|_| method == "POST") {
        let names_session = policy.is_some_and(|policy| policy.region == Placement::Session);
        let named = path_parameter(uri.path(), "id").filter(|_| names_session);
        if let Some(TracedSession(session, given)) = traced_session(&gateway, &response, named, tenant) {
            let outcome = (("http.response.status_code", i64::from(status)), status >= 500);
            traces.requested(&[method, " ", &route], (session, given), (began, ended), outcome);
        }
    }
    gateway.metrics.requests.get_or_create(&RequestLabels { route, method: method.to_owned(), status }).inc();
    response
}

/// Tells a gRPC client which port it needs, as a status that it can read and does not retry.
fn wrong_port(grpc_port: u16) -> Response {
    let detail = format!("this is the node's HTTP port; gRPC is served on port {grpc_port}");
    let mut status = tonic::Status::from(ApiError::invalid(detail));
    status.metadata_mut().insert(api::headers::GRPC_PORT, grpc_port.into());
    status.into_http()
}

/// Runs the handler, and charges the request for its body.
async fn run_metered(next: Next, request: Request, operation: Option<Operation>) -> Response {
    if large::may_be_large(&request, operation) {
        let is_batch = operation == Some(Operation::StartSessions);
        // Boxed, as few requests need the space.
        return match Box::pin(large::receive(request, is_batch)).await {
            Ok(request) => next.run(request).await,
            Err(error) => decoding::refusal().unwrap_or(error).into_response(),
        };
    }
    // An import is decoded from base64, then as a message, then into events, and is encoded again for the log.
    let copies = if operation.is_some_and(api::history::is_import) { 6 } else { 2 };
    let metered = |body: Body| Body::new(Metered::new(body, copies, axum::Error::new).json());
    let response = next.run(request.map(metered)).await;
    // The handler knows only that its body could not be read.
    decoding::refusal().map_or(response, |refusal| refusal.into_response())
}

/// Creates the error counters of a route in advance, because a rate does not see the start of a series.
pub(super) fn create_error_series(gateway: &Gateway, route: &Route) {
    for status in [500, 503] {
        let labels = RequestLabels { route: route.path.to_owned(), method: route.method.to_string(), status };
        drop(gateway.metrics.requests.get_or_create(&labels));
    }
}

/// The method as a label. Clients may send any word, so unknown ones become `other`.
fn method_name(method: &Method) -> &'static str {
    let known = [
        Method::GET,
        Method::POST,
        Method::PUT,
        Method::DELETE,
        Method::HEAD,
        Method::OPTIONS,
        Method::PATCH,
        Method::CONNECT,
        Method::TRACE,
    ];
    let names = ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE"];
    known.iter().position(|known| known == method).map_or("other", |place| names[place])
}

/// The session that the response names, or else the path.
fn traced_session(
    gateway: &Gateway,
    response: &Response,
    in_path: Option<&str>,
    tenant: &str,
) -> Option<TracedSession> {
    if let Some(traced) = response.extensions().get::<TracedSession>() {
        return Some(*traced);
    }
    // A client that may not see a session must leave no span in its trace.
    if matches!(response.status(), StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED) {
        return None;
    }
    let session: SessionId = in_path?.parse().ok()?;
    // The response must not wait once more for a shard that is unreachable.
    let is_remote = || gateway.node.groups().get(&session.shard()).is_some_and(|group| !group.is_hosted());
    if response.status() == StatusCode::SERVICE_UNAVAILABLE && is_remote() {
        return None;
    }
    let row = gateway.sessions.store.row_of(session).filter(|row| row.tenant == tenant)?;
    Some(TracedSession(session, client_context(&row)))
}
