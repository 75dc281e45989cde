//! Measures duration and outcome of gRPC calls.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::{
    error,
    operations::{Rpc, ServiceLevel, Surface},
};
use ids::{SessionId, Timestamp, TraceContext};
use telemetry::metrics::CallLabels;
use tokio::time::Instant;
use tonic::Code;

use super::{HttpRequest, HttpResponse};
use crate::{
    pipeline::{TracedSession, Waited, latency, routed_latency},
    state::Gateway,
};

pub(super) const SESSIONS: &str = proto::api::session_service_server::SERVICE_NAME;
/// The label of calls that have reached no handler. Clients may send any method name, which must not become one.
const NO_METHOD: &str = "none";

/// What a handler reports about its call.
#[derive(Debug, Default)]
pub(super) struct Call {
    /// Whether a handler was reached.
    pub(super) reached: AtomicBool,
    session: OnceLock<TracedSession>,
    /// Set if the call waits for a session that it has started.
    pub(super) waited: OnceLock<Waited>,
}

impl Call {
    /// Records the session that the call is about, for its trace.
    pub(super) fn set_session(&self, session: SessionId, given: Option<TraceContext>) {
        // A call is about one session, so this is set only once.
        let _ = self.session.set(TracedSession(session, given));
    }
}

/// How a call ended.
pub(super) struct Outcome<'a> {
    pub(super) code: Code,
    /// The stable code of its error.
    pub(super) error: Option<&'a str>,
    /// How it counts towards the service levels of the API.
    pub(super) service_level: ServiceLevel,
}

/// The measurement of a running call.
pub(super) struct Measurement<'a> {
    gateway: &'a Gateway,
    tenant: &'a str,
    began: Timestamp,
    started: Instant,
    /// See [`routed_latency`].
    routed: Option<Duration>,
}

impl<'a> Measurement<'a> {
    pub(super) fn begin(gateway: &'a Gateway, tenant: &'a str) -> Self {
        let began = gateway.node.clock().wall();
        Self { gateway, tenant, began, started: Instant::now(), routed: Some(Duration::ZERO) }
    }

    /// Records the call in metrics, service levels and its session's trace.
    pub(super) fn end(self, method: String, call: &Call, outcome: &Outcome<'_>) {
        let (Self { gateway, tenant, began, started, routed }, code) = (self, outcome.code);
        let clock = gateway.node.clock();
        // The same errors that have a status of 500 or above over HTTP.
        let failed = matches!(code, Code::Unknown | Code::Internal | Code::Unavailable | Code::DataLoss)
            || outcome.error == Some(error::WRITES_STOPPED.name);
        let waited = call.waited.get().copied();
        if let Some((took, failed)) = latency(outcome.service_level, started, waited, failed) {
            gateway.metrics.call_seconds.observe(took.as_secs_f64());
            if let Some(routed) = routed {
                gateway.slos.record_response(tenant, clock.wall(), routed.saturating_add(took), failed);
            }
        }
        // A client that may not see a session must leave no span in its trace.
        if let Some(traces) =
            gateway.traces.as_ref().filter(|_| !matches!(code, Code::NotFound | Code::Unauthenticated))
            && let Some(TracedSession(session, given)) = call.session.get().copied()
        {
            let (during, status) = ((began, clock.wall()), ("rpc.grpc.status_code", code as i64));
            traces.requested(&[SESSIONS, "/", &method], (session, given), during, (status, failed));
        }
        gateway.metrics.calls.get_or_create(&CallLabels { method, code: format!("{code:?}") }).inc();
    }
}

/// A call that is measured as a whole, by the head of its response.
pub(super) struct MeasuredCall<'a> {
    measurement: Measurement<'a>,
    call: Arc<Call>,
    method: &'static str,
    service_level: ServiceLevel,
}

impl<'a> MeasuredCall<'a> {
    /// Begins to measure a call, if its row asks for that. Unknown methods of the API are counted too.
    pub(super) fn begin(
        gateway: &'a Gateway,
        tenant: &'a str,
        rpc: Option<Rpc>,
        request: &mut HttpRequest,
    ) -> Option<Self> {
        let (method, service_level) = match rpc {
            Some(rpc) => (rpc.method, rpc.policy.service_level),
            None if Surface::from_unknown_path(request.uri().path()) == Surface::Api => {
                (NO_METHOD, ServiceLevel::Counted)
            }
            None => return None,
        };
        if service_level == ServiceLevel::Unmeasured {
            return None;
        }
        let call = Arc::new(Call::default());
        request.extensions_mut().insert(Arc::clone(&call));
        let routed = routed_latency(gateway, request.headers());
        let measurement = Measurement { routed, ..Measurement::begin(gateway, tenant) };
        Some(Self { measurement, call, method, service_level })
    }

    pub(super) fn end(self, response: &HttpResponse) {
        // A failed call has no body, so its status is in the response head.
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let code = header("grpc-status").and_then(|code| code.parse().ok()).map_or(Code::Ok, Code::from_i32);
        let method = if self.call.reached.load(Ordering::Relaxed) { self.method } else { NO_METHOD };
        self.measurement.end(
            method.to_owned(),
            &self.call,
            &Outcome { code, error: header("orchestra-code"), service_level: self.service_level },
        );
    }
}
