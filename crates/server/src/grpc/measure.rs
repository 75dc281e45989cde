//! Measures duration and outcome of gRPC calls.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use tonic::Code;

use super::{HttpRequest, HttpResponse, Services};
use crate::{
    error,
    http::{self, About, Waited},
    metrics::CallLabels,
};

/// Its durations are those of the API.
const SESSIONS: &str = "orchestra.v1.SessionService";
/// Only counted: a search may wait for a model, and a list of changes for changes.
const MEMORY: &str = "orchestra.v1.MemoryService";
/// Not measured: it lasts for as long as the client listens.
const STREAM: &str = "StreamEvents";

/// What a handler reports about its call.
#[derive(Debug, Default)]
pub(super) struct Call {
    /// Whether a handler was reached, which proves that the method exists.
    pub(super) reached: AtomicBool,
    pub(super) about: OnceLock<About>,
}

/// Runs a call within the rate limits, and measures it.
pub(super) async fn measure(services: &Services, mut request: HttpRequest) -> HttpResponse {
    let app = &services.app;
    let called = request.uri().path().trim_start_matches('/').split_once('/');
    let method = called.filter(|(service, method)| [SESSIONS, MEMORY].contains(service) && *method != STREAM);
    let Some((service, method)) = method else { return services.call(request).await };
    let (is_of_sessions, method) = (service == SESSIONS, method.to_owned());
    let call = Arc::new(Call::default());
    request.extensions_mut().insert(Arc::clone(&call));
    let tenant = http::tenant_of(app, request.headers()).unwrap_or_default();
    let (began, started) = (app.sessions.node().clock().wall(), tokio::time::Instant::now());
    let response = services.call(request).await;
    let took = started.elapsed();
    // A failed call has no body, so its status is in the response head.
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let code = header("grpc-status").and_then(|code| code.parse().ok()).map_or(Code::Ok, Code::from_i32);
    // The same errors that have a status of 500 or above over HTTP.
    let failed = matches!(code, Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss)
        || header("orchestra-code") == Some(error::WRITES_STOPPED.name);
    if is_of_sessions && response.extensions().get::<Waited>().is_none() {
        app.metrics.call_seconds.observe(took.as_secs_f64());
        app.slos.record_response(&tenant, app.sessions.node().clock().wall(), took, failed);
    }
    // A client that may not see a session must leave no span in its trace.
    if let Some(traces) =
        app.traces.as_ref().filter(|_| !matches!(code, Code::NotFound | Code::Unauthenticated))
        && let Some(About(session, given)) = call.about.get().copied()
    {
        let ended = app.sessions.node().clock().wall();
        let status = ("rpc.grpc.status_code", code as i64);
        traces.requested(&[SESSIONS, "/", &method], (session, given), (began, ended), (status, failed));
    }
    // Clients may send any method name: an unknown one must not become a label.
    let method = if call.reached.load(Ordering::Relaxed) { method } else { "none".to_owned() };
    app.metrics.calls.get_or_create(&CallLabels { method, code: format!("{code:?}") }).inc();
    response
}
