//! Client connections: how many are allowed, and how long one may be idle.
//!
//! HTTP is served here because neither axum nor hyper closes a connection that sends half a request head, or none.
//! gRPC is served by tonic; its connections pass through [`gated`].

mod body;
mod coalesce;
mod gate;
mod grpc;
mod headers;

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use api::Operation;
use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    extract::ConnectInfo,
    http::{Extensions, HeaderValue, Version, header},
    serve::Listener,
};
use http_body::{Frame, SizeHint};
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use tls::{ClientCertificate, Remote};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

use self::gate::ConnectionPermit;
pub use self::{
    gate::{ConnectionLimits, Gate},
    grpc::{Gated, gated},
};

/// Maximum concurrent streams per HTTP/2 connection, for HTTP and gRPC. Clients queue further calls silently. So this
/// is above the default of `waiting_per_tenant`: calls that wait must not hold up the one that they wait for.
pub const STREAMS_MAX: u32 = 1_024;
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
    L: Listener<Addr = SocketAddr>,
    L::Io: Socket,
{
    let connections = TaskTracker::new();
    loop {
        let (io, from) = tokio::select! {
            accepted = listener.accept() => accepted,
            // An error means that the sender was dropped: the node has stopped.
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        let Some(permit) = gate.admit(from.ip()) else { continue };
        let (router, stopping) = (router.clone(), stopping.clone());
        connections.spawn(async move { serve_connection(io, from, permit, router, stopping).await });
    }
    drop(listener);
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
    let (activity, permit) = (Arc::new(Activity::new()), Arc::new(permit));
    let body_timeout = Duration::from_secs(limits.body_seconds);
    let service = {
        let (activity, permit, stopping) = (Arc::clone(&activity), Arc::clone(&permit), stopping.clone());
        service_fn(move |mut request: Request<Incoming>| {
            if request.headers().contains_key(api::headers::DETOUR) {
                request.extensions_mut().insert(Arc::clone(&permit));
            }
            let (router, in_flight) = (router.clone(), activity.begin());
            let is_last = is_proxy && request.version() == Version::HTTP_11 && *stopping.borrow();
            let stream_permit = is_stream_of_tokens(&request).then(|| Arc::clone(&permit));
            let (requires_tls, certified) = (is_tls && headers::may_require_tls(&request), certified.clone());
            async move {
                let mut request = body::wrap(request, body_timeout);
                request.extensions_mut().insert(ConnectInfo(endpoints));
                if let Some(certified) = certified {
                    request.extensions_mut().insert(certified);
                }
                let mut response = router.oneshot(request).await?;
                headers::add(response.headers_mut(), requires_tls);
                if let Some(permit) = stream_permit.filter(|_| response.status().is_success()) {
                    permit.set_aside();
                }
                if is_last {
                    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<Response<TrackedBody>, std::convert::Infallible>(
                    response.map(|body| TrackedBody { body, _in_flight: in_flight }),
                )
            }
        })
    };
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(None);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    let io = TokioIo::new(TrackedIo { io, activity: Arc::clone(&activity) });
    let served = builder.serve_connection(io, service);
    tokio::pin!(served);
    let timed_out = async {
        loop {
            match activity.deadline(&limits) {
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

/// Tracks whether a connection is idle, receives a request head, or has requests in flight.
#[derive(Debug)]
struct Activity {
    started_at: Instant,
    in_flight: AtomicUsize,
    /// Milliseconds since `started_at` plus one, like `idle_since`. 0 while no request head is arriving.
    head_since: AtomicU64,
    idle_since: AtomicU64,
}

impl Activity {
    fn new() -> Self {
        Self {
            started_at: Instant::now(),
            in_flight: AtomicUsize::new(0),
            head_since: AtomicU64::new(0),
            idle_since: AtomicU64::new(1),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    fn begin(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.head_since.store(0, Ordering::Relaxed);
        InFlight(Arc::clone(self))
    }

    fn received(&self) {
        if self.in_flight.load(Ordering::Relaxed) == 0 && self.head_since.load(Ordering::Relaxed) == 0 {
            self.head_since.store(self.now(), Ordering::Relaxed);
        }
    }

    /// When the connection times out unless something happens. `None` while a request is in flight.
    fn deadline(&self, limits: &ConnectionLimits) -> Option<Instant> {
        if self.in_flight.load(Ordering::Relaxed) > 0 {
            return None;
        }
        let (since, seconds) = match self.head_since.load(Ordering::Relaxed) {
            0 => (self.idle_since.load(Ordering::Relaxed), limits.idle_seconds),
            since => (since, limits.head_seconds),
        };
        Some(self.started_at + Duration::from_millis(since) + Duration::from_secs(seconds))
    }
}

/// Marks a request as in flight until its response is written.
#[derive(Debug)]
struct InFlight(Arc<Activity>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.idle_since.store(self.0.now(), Ordering::Relaxed);
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Response body that keeps its request in flight until it is dropped.
struct TrackedBody {
    body: Body,
    _in_flight: InFlight,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A stream that reports incoming bytes to its [`Activity`].
struct TrackedIo<Io> {
    io: Io,
    activity: Arc<Activity>,
}

impl<Io: AsyncRead + Unpin> AsyncRead for TrackedIo<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.io).poll_read(context, buffer));
        if buffer.filled().len() > before {
            self.activity.received();
        }
        Poll::Ready(read)
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for TrackedIo<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
