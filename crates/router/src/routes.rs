//! The routes of a router, from the table of operations, and their handlers.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    BODY_BYTES_MAX,
    error::{self, ApiError},
    health::{Health, Readiness},
    operations::{Operation, Placement, Retry, Route},
    router::RegionList,
};
use axum::{
    Extension, Router,
    extract::{DefaultBodyLimit, Request, State},
    http::{Extensions, HeaderValue, Method, StatusCode, Uri, header, request::Parts},
    middleware::{self, Next},
    response::{IntoResponse as _, Response},
    routing::{MethodFilter, MethodRouter, on, post},
};
use bytes::Bytes;
use edge::{
    Json, batch,
    origin::{self, Edge},
};
use offload::offload;
use prost::Message as _;
use proto::api::{CallHttpRequest, worker_service_server::WorkerServiceServer};
use tokio::time::Instant;
use tonic::Status;
use tower::{ServiceExt as _, util::MapRequestLayer};

use crate::{
    certificates, changes, discovery, dispatch,
    forward::{self, Outgoing, RETRY_TIMEOUT},
    grpc::{self, is_call},
    moves,
    plan::{Plan, Subject, unknown_method, unknown_route},
    relay, start_stream,
    state::{Shared, read_json},
    status, transit, uploads,
};

pub(crate) fn routes(shared: Arc<Shared>, edge: Edge, secret: Option<HeaderValue>) -> Router {
    let (mut http, mut grpc) = (Router::new(), Router::new());
    for (operation, route) in Operation::routes() {
        let Ok(method) = MethodFilter::try_from(route.method.clone()) else { continue };
        let forwarded = || match operation {
            Operation::GetAgentCard | Operation::GetMcpMetadata => {
                on(method, discover).layer(Extension((edge.clone(), operation)))
            }
            Operation::ServeMcp => on(method, serve_mcp),
            _ => on(method, move |router, request| forward(router, operation, request)),
        };
        http = http.route(route.path, own_handler(operation, &route).unwrap_or_else(forwarded));
    }
    let rpcs = Operation::ALL.iter().filter_map(|operation| operation.grpc());
    for service in rpcs.map(|rpc| rpc.service).collect::<BTreeSet<_>>() {
        // Any method matches, so that an unknown one is refused with a status of gRPC.
        grpc = grpc.route(&format!("/{service}/{{method}}"), post(call));
    }
    let http = http
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(edge.clone(), origin::check));
    let tunnel = Extension(
        http.clone().layer(DefaultBodyLimit::max(BODY_BYTES_MAX)).with_state::<()>(Arc::clone(&shared)),
    );
    edge.with_cors(http)
        .merge(grpc.layer(tunnel).layer(middleware::from_fn(refuse_pages)))
        .layer(MapRequestLayer::new(move |request: Request| {
            certificates::vouch(edge.name_client(request), secret.as_ref())
        }))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        // First of all, because the router that has sent such a request has checked it, and named its client.
        .layer(middleware::from_fn_with_state(Arc::clone(&shared), transit::intercept))
        .with_state(shared)
}

/// The handler of an operation that is not simply read and forwarded.
fn own_handler(operation: Operation, route: &Route) -> Option<MethodRouter<Arc<Shared>>> {
    let method = MethodFilter::try_from(route.method.clone()).ok()?;
    Some(match operation {
        Operation::GetLiveness => on(method, live),
        Operation::GetReadiness => on(method, ready),
        Operation::GetMetrics => on(method, metrics),
        Operation::ListRegions => on(method, list_regions),
        Operation::FailOverRegion => on(method, moves::fail_over),
        Operation::DrainRegion => on(method, moves::drain),
        Operation::StartSessions => on(method, start_batch),
        _ if route.policy.retry == Retry::Streamed => on(method, stream),
        _ => return None,
    })
}

/// Refuses gRPC calls of web pages. Browsers cannot reach the gRPC port of a node, but they can reach a router.
async fn refuse_pages(request: Request, next: Next) -> Response {
    if is_call(request.headers()) && !request.headers().contains_key(header::ORIGIN) {
        return next.run(request).await;
    }
    let detail = "expected a gRPC call: the content type application/grpc, and no Origin";
    ApiError::new(error::UNSUPPORTED_TYPE, detail).into_response()
}

async fn not_found(uri: Uri) -> ApiError {
    unknown_route(uri.path())
}

async fn method_not_allowed(method: Method, uri: Uri) -> ApiError {
    let detail =
        format!("{} does not support {method}; if it does at the nodes, upgrade the router", uri.path());
    ApiError::new(error::METHOD_NOT_ALLOWED, detail)
}

async fn forward(
    State(router): State<Arc<Shared>>,
    operation: Operation,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let (body, _reservation) = uploads::receive(&router, operation, &parts.headers, body).await?;
    answer(&router, parts, body).await
}

/// Forwards the request for a document that names the node, and lets it name this router.
async fn discover(
    router: State<Arc<Shared>>,
    Extension((edge, operation)): Extension<(Edge, Operation)>,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let (origin, is_head) = (edge.own_origin(&parts)?, parts.method == Method::HEAD);
    let response = forward(router, operation, Request::from_parts(parts, body)).await?;
    if is_head { Ok(response) } else { discovery::at(&origin, operation, response).await }
}

async fn answer(router: &Arc<Shared>, parts: Parts, body: Bytes) -> Result<Response, ApiError> {
    let plan = offload(body.len(), || Plan::from_http(&parts, &body))?;
    Ok(dispatch::answer(router, plan, parts, body).await)
}

/// Forwards each start of a batch to its own region.
async fn start_batch(State(router): State<Arc<Shared>>, request: Request) -> Result<Response, ApiError> {
    let (batch, body) = request.into_parts();
    let (router, operation) = (&router, Operation::StartSessions);
    let (body, _reservation) = uploads::receive(router, operation, &batch.headers, body).await?;
    let start_one = |headers, body| {
        let mut parts = batch.clone();
        (parts.uri, parts.headers) = (Uri::from_static(api::sessions::START.route().path), headers);
        answer(router, parts, body)
    };
    // Only nodes know the workflows.
    let declared_lock = |_, _| std::future::ready(None);
    Ok(batch::start_all(&batch, Ok(body), declared_lock, start_one).await.into_response())
}

/// Forwards a message of MCP, or each message of a batch to its own region.
async fn serve_mcp(State(router): State<Arc<Shared>>, request: Request) -> Result<Response, ApiError> {
    let (parts, body) = request.into_parts();
    let (body, _reservation) = uploads::receive(&router, Operation::ServeMcp, &parts.headers, body).await?;
    if !body.trim_ascii_start().starts_with(b"[") {
        return answer(&router, parts, body).await;
    }
    let serve_batch = router.serve_mcp_batch;
    let forward_one = move |request: Request| forward(State(router), Operation::ServeMcp, request);
    Ok(serve_batch(Router::new().fallback(forward_one), parts, body).await)
}

/// Handles any gRPC call.
async fn call(State(router): State<Arc<Shared>>, request: Request) -> Response {
    let path = request.uri().path();
    match Operation::from_grpc(path) {
        Some(Operation::StartSessions) => start_stream::serve(router, request).await,
        Some(Operation::CallHttp) => Box::pin(call_http(&router, request)).await,
        Some(Operation::Work) => {
            let Ok(response) = WorkerServiceServer::new(relay::Workers(router)).oneshot(request).await;
            response.into_response()
        }
        Some(operation) => {
            Box::pin(single_message(router, operation, request)).await.unwrap_or_else(Status::into_http)
        }
        None => unknown_method(path).into_http(),
    }
}

/// Routes the request within the call like any other of the HTTP API.
async fn call_http(router: &Arc<Shared>, request: Request) -> Response {
    let (mut parts, body) = request.into_parts();
    let answer = async {
        let (body, _reservation) =
            uploads::receive(router, Operation::CallHttp, &parts.headers, body).await?;
        let call = CallHttpRequest::decode(grpc::message(&body))
            .map_err(|error| ApiError::invalid(error.to_string()))?;
        let routes = parts.extensions.remove::<Router>().unwrap_or_default();
        edge::tunnel::call(routes, (parts.headers, Extensions::new()), call).await
    };
    answer.await.map_or_else(|error| Status::from(error).into_http(), |response| grpc::reply(&response))
}

/// Forwards a gRPC call that has a single request.
async fn single_message(
    router: Arc<Shared>,
    operation: Operation,
    request: Request,
) -> Result<Response, Status> {
    let (parts, body) = request.into_parts();
    let (body, _reservation) = uploads::receive(&router, operation, &parts.headers, body).await?;
    if body.first().is_some_and(|is_compressed| *is_compressed != 0) {
        return Err(ApiError::not_supported("a compressed message to a router").into());
    }
    let plan = Plan::from_grpc(parts.uri.path(), &grpc::message(&body))?;
    Ok(dispatch::answer(&router, plan, parts, body).await)
}

/// Forwards what cannot be held in memory: imported sessions.
async fn stream(State(router): State<Arc<Shared>>, request: Request) -> Result<Response, ApiError> {
    Subject::Other(Placement::Nearest).check_path(request.uri().path())?;
    let caller = router.callers.get(request.headers());
    // The request could not be repeated after a refusal.
    changes::learn_regions(&router, &caller).await;
    let region = router.topology.named(request.headers())?.unwrap_or_else(|| router.scope(&caller).home());
    forward::stream(&router.clients, region, request, Instant::now() + RETRY_TIMEOUT).await
}

async fn metrics(State(router): State<Arc<Shared>>) -> String {
    router.metrics.encode(&router.topology.regions)
}

/// The header lets the dashboard recognize a router without waiting for any region.
async fn live(State(router): State<Arc<Shared>>) -> Response {
    let nearest = router.topology.scope(&[]).nearest().name.clone();
    ([(api::headers::NEAREST, nearest)], Json(Health { status: "alive".into() })).into_response()
}

async fn ready(State(router): State<Arc<Shared>>) -> Response {
    if router.topology.regions.iter().any(|region| region.acts()) {
        return Json(Readiness::new(Vec::new())).into_response();
    }
    let body = Readiness::new(vec!["no region takes requests".to_owned()]);
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

async fn list_regions(State(router): State<Arc<Shared>>, parts: Parts) -> Result<Json<RegionList>, ApiError> {
    require_cluster_read(&router, parts).await?;
    let list = status::list(&router.topology, router.witness.as_deref(), router.world.as_deref());
    Ok(Json(RegionList { latency: router.latency.outcome(), ..list }))
}

/// Lets the nearest node check that a caller may see the cluster, as a router knows no tokens. If no node answers, the
/// caller passes: operators have to learn that, and it is all that the router can tell.
async fn require_cluster_read(router: &Shared, parts: Parts) -> Result<(), ApiError> {
    let (request, path) = (Outgoing::from_http(parts, Bytes::new())?, api::standby::GET.route().path);
    let mut undecided = Ok(());
    for (region, node) in router.topology.answering() {
        let Ok(response) = request.clone().send_to(&router.clients, region, node, path).await else {
            continue;
        };
        if response.status().is_success() {
            return Ok(());
        }
        let is_failing = response.status().is_server_error();
        match read_json::<()>(response).await {
            // A node checks the right before the region.
            Err(refusal) if refusal.code == error::WRONG_REGION => return Ok(()),
            // The status matters most while a node fails, so the next one is asked.
            failure if is_failing => undecided = failure,
            refusal => return refusal,
        }
    }
    undecided
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_operations_that_cannot_be_forwarded_have_a_handler() {
        for (operation, route) in Operation::routes() {
            let is_own =
                matches!(route.policy.region, Placement::Receiver | Placement::Router | Placement::EachStart);
            let needs_handler = is_own || route.policy.retry == Retry::Streamed;
            assert_eq!(own_handler(operation, &route).is_some(), needs_handler, "{operation:?}");
        }
    }

    #[test]
    fn every_streamed_call_has_a_handler() {
        let is_streamed =
            |operation: &&Operation| operation.grpc().is_some_and(|rpc| rpc.policy.retry == Retry::Streamed);
        let streamed: Vec<_> = Operation::ALL.iter().filter(is_streamed).collect();
        assert_eq!(streamed, [&Operation::StartSessions, &Operation::Work]);
    }
}
