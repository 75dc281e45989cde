//! Client connections: how many are allowed, and how long one may be idle or leave a response unread.
//!
//! HTTP is served here because neither axum nor hyper closes a connection that sends half a request head, or none.
//! gRPC is served by tonic; its connections pass through [`gated`].

mod activity;
mod body;
mod coalesce;
mod gate;
mod grpc;
mod headers;
mod oversized;
mod sending;
#[cfg(test)]
mod tests;
mod tracked;

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use api::Operation;
use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    http::{Extensions, HeaderValue, Version, header},
};
use futures_util::StreamExt as _;
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
pub use tls::Port;
use tls::{ClientCertificate, Remote};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

use self::{activity::Activity, gate::ConnectionPermit, tracked::TrackedIo};
pub use self::{
    activity::InFlight,
    gate::{ConnectionLimits, Gate},
    grpc::{Gated, Peer, begin_call, gated},
    sending::Sending,
};

/// Maximum concurrent streams per HTTP/2 connection, for HTTP and gRPC. Clients queue further calls silently. So this
/// is above the default of `waiting_per_tenant`: calls that wait must not hold up the one that they wait for.
pub const STREAMS_MAX: u32 = 1_024;
/// Maximum size of a request's head over HTTP/2: the largest JWT, and hyper's usual 16 KiB for all else.
pub const HEAD_BYTES_MAX: u32 = 48 << 10;
/// How long a closing connection gets to write its pending output.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the connection of a trusted proxy stays open after the port has closed. The proxy may be sending a request
/// that it could not repeat, so it learns from a response that the connection ends.
const PROXY_LINGER: Duration = Duration::from_secs(2);

/// The endpoints of a client's connection.
#[derive(Debug, Clone, Copy)]
pub struct Endpoints {
    /// The remote address.
    pub client: SocketAddr,
    /// The local address.
    pub local: Option<SocketAddr>,
}

/// In the extensions of a request that has arrived over TLS.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Encrypted;

/// The verified certificate of the client that has sent a request, over HTTP or gRPC.
#[must_use]
pub fn client_certificate(request: &Extensions) -> Option<&ClientCertificate> {
    request.get::<Remote>()?.certificate.as_deref()
}

/// Counts the connection of a request no longer for its address, once a router has proven to have sent it on a detour.
pub fn exempt_from_address_limit(request: &Extensions) {
    if let Some(permit) = request.get::<Arc<ConnectionPermit>>() {
        permit.exempt();
    }
}

/// A connection that knows its endpoints.
pub trait Socket {
    /// The local address.
    fn local(&self) -> Option<SocketAddr>;
    /// The client's address.
    fn peer(&self) -> Option<SocketAddr>;
    /// The client, if it uses TLS over TCP.
    fn tls(&self) -> Option<&Remote> {
        None
    }
}

impl Socket for TcpStream {
    fn local(&self) -> Option<SocketAddr> {
        self.local_addr().ok()
    }

    fn peer(&self) -> Option<SocketAddr> {
        self.peer_addr().ok()
    }
}

impl Socket for tls::Connection {
    fn local(&self) -> Option<SocketAddr> {
        self.socket().local()
    }

    fn peer(&self) -> Option<SocketAddr> {
        self.socket().peer()
    }

    fn tls(&self) -> Option<&Remote> {
        Some(self.remote())
    }
}

impl Socket for quic::Stream {
    fn local(&self) -> Option<SocketAddr> {
        None
    }

    fn peer(&self) -> Option<SocketAddr> {
        Some(quic::Stream::peer(self))
    }
}

/// Serves HTTP until the node stops, then until the requests in flight are answered.
pub async fn serve<L>(mut listener: L, gate: Arc<Gate>, router: Router, mut stopping: watch::Receiver<bool>)
where
    L: Port,
    L::Io: Socket,
{
    let connections = TaskTracker::new();
    let stop = stopping.clone();
    let admit = |(io, from): (L::Io, SocketAddr)| {
        if let Some(permit) = gate.admit(from.ip()) {
            connections.spawn(serve_connection(io, from, permit, router.clone(), stop.clone()));
        }
    };
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // An error means that the sender was dropped: the node has stopped.
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        admit(accepted);
    }
    let mut late = pin!(listener.close().take_until(sleep(PROXY_LINGER)));
    while let Some(accepted) = late.next().await {
        admit(accepted);
    }
    connections.close();
    connections.wait().await;
}

async fn serve_connection<Io>(
    io: Io,
    from: SocketAddr,
    permit: ConnectionPermit,
    router: Router,
    mut stopping: watch::Receiver<bool>,
) where
    Io: Socket + AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (limits, is_proxy) = (permit.gate.limits, permit.gate.proxies.contains(from.ip()));
    let endpoints = Endpoints { client: from, local: io.local() };
    let (is_tls, certified) = (io.tls().is_some(), io.tls().filter(|of| of.certificate.is_some()).cloned());
    let (activity, permit) = (Arc::new(Activity::new(limits)), Arc::new(permit));
    let body_timeout = Duration::from_secs(limits.body_seconds);
    let service = {
        let (activity, permit, stopping) = (Arc::clone(&activity), Arc::clone(&permit), stopping.clone());
        service_fn(move |mut request: Request<Incoming>| {
            if request.headers().contains_key(api::headers::DETOUR) {
                request.extensions_mut().insert(Arc::clone(&permit));
            }
            let (router, in_flight) = (router.clone(), activity.begin());
            let stopping = (is_proxy && request.version() == Version::HTTP_11).then(|| stopping.clone());
            let stream_permit = is_stream_of_tokens(&request).then(|| Arc::clone(&permit));
            let (requires_tls, certified) = (is_tls && headers::may_require_tls(&request), certified.clone());
            async move {
                let mut request = body::wrap(request, body_timeout);
                request.extensions_mut().insert(ConnectInfo(endpoints));
                if is_tls {
                    request.extensions_mut().insert(Encrypted);
                }
                if let Some(certified) = certified {
                    request.extensions_mut().insert(certified);
                }
                let mut response = router.oneshot(request).await?;
                headers::add(response.headers_mut(), requires_tls);
                if let Some(permit) = stream_permit.filter(|_| response.status().is_success()) {
                    permit.set_aside();
                }
                // Also for a request that began before the stop, or the proxy would send the next one too late.
                if stopping.is_some_and(|stopping| *stopping.borrow()) {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<Response<Sending<Body>>, std::convert::Infallible>(
                    response.map(|body| Sending::new(body, in_flight)),
                )
            }
        })
    };
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(None);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    builder.http2().max_header_list_size(HEAD_BYTES_MAX);
    let io = TokioIo::new(TrackedIo::new(io, Arc::clone(&activity)));
    let served = builder.serve_connection(io, service);
    tokio::pin!(served);
    let timed_out = async {
        loop {
            match activity.deadline() {
                Some(deadline) if deadline <= Instant::now() => return,
                Some(deadline) => sleep_until(deadline).await,
                // A request is in flight. No head that follows it can time out sooner than this; an idle timeout
                // shorter than `head_seconds` is noticed late.
                None => sleep(Duration::from_secs(limits.head_seconds)).await,
            }
        }
    };
    let stopped = async {
        // An error means that the sender was dropped: the node has stopped.
        let _ = stopping.wait_for(|stopping| *stopping).await;
        if is_proxy {
            sleep(PROXY_LINGER).await;
        }
    };
    let is_stopping = tokio::select! {
        // The connection has ended. Its errors concern only the client.
        _ = served.as_mut() => return,
        () = timed_out => false,
        () = stopped => true,
    };
    served.as_mut().graceful_shutdown();
    if is_stopping {
        let _ = served.await;
    } else {
        let _ = timeout(CLOSE_TIMEOUT, served).await;
    }
}

fn is_stream_of_tokens(request: &Request<Incoming>) -> bool {
    let path = request.uri().path();
    // The first check spares all other requests the search.
    path.ends_with("/stream")
        && Operation::from_http(request.method(), path) == Some(Operation::StreamSession)
}
