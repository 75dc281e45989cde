//! Measures duration and outcome of gRPC calls.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use ids::{SessionId, Timestamp, TraceContext};
use tokio::time::Instant;
use tonic::Code;

use super::{HttpRequest, HttpResponse, Services, starts};
use crate::{
    app::App,
    error,
    http::{self, About, Waited},
    metrics::CallLabels,
};

/// Its durations are those of the API.
const SESSIONS: &str = "orchestra.v1.SessionService";
/// Only counted: a search may wait for a model, and a list of changes for changes.
const MEMORY: &str = "orchestra.v1.MemoryService";
/// Not measured: they last for as long as the client likes. A stream of starts measures each of them.
const STREAMS: [&str; 2] = ["StreamEvents", starts::METHOD];

/// What a handler reports about its call.
#[derive(Debug, Default)]
pub(super) struct Call {
    /// Whether a handler was reached, which proves that the method exists.
    pub(super) reached: AtomicBool,
    about: OnceLock<About>,
}

impl Call {
    /// Records the session that the call is about, for its trace.
    pub(super) fn set_session(&self, session: SessionId, given: Option<TraceContext>) {
        // A call is about one session, so this is set only once.
        let _ = self.about.set(About(session, given));
    }
}

/// How a call ended.
pub(super) struct Outcome<'a> {
    pub(super) code: Code,
    /// The stable code of its error.
    pub(super) error: Option<&'a str>,
    /// Whether it counts towards the service levels of the API.
    pub(super) is_timed: bool,
}

/// The measurement of a running call.
pub(super) struct Measurement<'a> {
    app: &'a App,
    tenant: &'a str,
    began: Timestamp,
    started: Instant,
}

impl<'a> Measurement<'a> {
    pub(super) fn begin(app: &'a App, tenant: &'a str) -> Self {
        Self { app, tenant, began: app.sessions.node().clock().wall(), started: Instant::now() }
    }

    /// Records the call in metrics, service levels and its session's trace.
    pub(super) fn end(self, method: String, call: &Call, outcome: &Outcome<'_>) {
        let (Self { app, tenant, began, started }, code) = (self, outcome.code);
        let clock = app.sessions.node().clock();
        // The same errors that have a status of 500 or above over HTTP.
        let failed = matches!(code, Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss)
            || outcome.error == Some(error::WRITES_STOPPED.name);
        if outcome.is_timed {
            let took = started.elapsed();
            app.metrics.call_seconds.observe(took.as_secs_f64());
            app.slos.record_response(tenant, clock.wall(), took, failed);
        }
        // A client that may not see a session must leave no span in its trace.
        if let Some(traces) =
            app.traces.as_ref().filter(|_| !matches!(code, Code::NotFound | Code::Unauthenticated))
            && let Some(About(session, given)) = call.about.get().copied()
        {
            let (during, status) = ((began, clock.wall()), ("rpc.grpc.status_code", code as i64));
            traces.requested(&[SESSIONS, "/", &method], (session, given), during, (status, failed));
        }
        app.metrics.calls.get_or_create(&CallLabels { method, code: format!("{code:?}") }).inc();
    }
}

/// Runs a call within the rate limits, and measures it.
pub(super) async fn measure(services: &Services, mut request: HttpRequest) -> HttpResponse {
    let app = &services.app;
    let called = request.uri().path().trim_start_matches('/').split_once('/');
    let method =
        called.filter(|(service, method)| [SESSIONS, MEMORY].contains(service) && !STREAMS.contains(method));
    let Some((service, method)) = method else { return services.call(request).await };
    let (is_of_sessions, method) = (service == SESSIONS, method.to_owned());
    let call = Arc::new(Call::default());
    request.extensions_mut().insert(Arc::clone(&call));
    let tenant = http::tenant_of(app, request.headers()).unwrap_or_default();
    let measurement = Measurement::begin(app, &tenant);
    let response = services.call(request).await;
    // A failed call has no body, so its status is in the response head.
    let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
    let code = header("grpc-status").and_then(|code| code.parse().ok()).map_or(Code::Ok, Code::from_i32);
    let is_timed = is_of_sessions && response.extensions().get::<Waited>().is_none();
    // Clients may send any method name: an unknown one must not become a label.
    let method = if call.reached.load(Ordering::Relaxed) { method } else { "none".to_owned() };
    measurement.end(method, &call, &Outcome { code, error: header("orchestra-code"), is_timed });
    response
}
