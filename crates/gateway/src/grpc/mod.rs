//! The gRPC API: the same calls as over HTTP, and the connections of workers.

mod convert;
mod measure;
mod memory;
mod regions;
mod schedules;
mod services;
mod sessions;
mod starts;
mod workers;
mod workflows;

use std::{
    convert::Infallible,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::{ApiError, sessions::parse_id};
use auth::Principal;
use edge::accept::{self, Gated};
use futures_util::Stream;
use ids::SessionId;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{Request, Response, Status, body::Body, transport::server::Connected};
use tower::service_fn;

use self::{measure::Call, services::Services};
use crate::{pipeline, state::Gateway};

/// A silent connection is pinged after the interval, and closed if no answer arrives within the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

type HttpRequest = axum::http::Request<Body>;
type HttpResponse = axum::http::Response<Body>;

/// Serves connections until `stopped` completes. `http` has the routes that `CallHttp` reaches.
///
/// # Errors
///
/// The server has failed.
pub async fn serve<Io: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static>(
    gateway: Arc<Gateway>,
    http: axum::Router,
    incoming: impl Stream<Item = io::Result<Gated<Io>>>,
    stopped: impl Future<Output = ()>,
) -> Result<(), String> {
    let services = Arc::new(Services::new(&gateway, http)?);
    // Not a middleware of axum, which would box every call twice more.
    let service = service_fn(move |mut request: HttpRequest| {
        let (services, in_flight) =
            (Arc::clone(&services), accept::begin_call::<Io>(request.extensions_mut()));
        Box::pin(async move { Ok::<_, Infallible>(services.call(request, in_flight).await) })
    });
    let server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_header_list_size(accept::HEAD_BYTES_MAX)
        .max_concurrent_streams(accept::STREAMS_MAX);
    server.serve_with_incoming_shutdown(service, incoming, stopped).await.map_err(|error| error.to_string())
}

pub(crate) struct Service {
    gateway: Arc<Gateway>,
}

type Reply<T> = Result<Response<T>, Status>;

impl Service {
    fn caller<'a, T>(&self, request: &'a Request<T>) -> Result<&'a Arc<Principal>, Status> {
        if let Some(call) = request.extensions().get::<Arc<Call>>() {
            call.reached.store(true, Ordering::Relaxed);
        }
        Ok(pipeline::principal(request.extensions())?)
    }

    fn tenant<T>(&self, request: &Request<T>) -> Result<String, Status> {
        Ok(self.caller(request)?.tenant.clone())
    }

    /// Parses the session id of a call. If the tenant owns the session, the call becomes part of its trace.
    fn session<T>(&self, request: &Request<T>, tenant: &str, id: &str) -> Result<SessionId, ApiError> {
        crate::audit::name(request.extensions(), id);
        let session = parse_id(id)?;
        // A client that may not see a session must leave no span in its trace.
        if self.gateway.traces.is_some()
            && let Some(row) = self.gateway.sessions.store.row_of(session).filter(|row| row.tenant == tenant)
            && let Some(call) = request.extensions().get::<Arc<Call>>()
        {
            call.set_session(session, telemetry::traces::client_context(&row));
        }
        Ok(session)
    }
}
