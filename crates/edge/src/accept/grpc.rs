//! gRPC connections, which tonic serves.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::http::Extensions;
use futures_util::{Stream, StreamExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use tonic::transport::server::Connected;

use super::{
    Socket,
    activity::{Activity, InFlight},
    coalesce::Coalesce,
    gate::{ConnectionPermit, Gate},
    tracked::TrackedIo,
};

/// Length of the HTTP/2 preface that every gRPC connection begins with.
const PREFACE_BYTES: usize = 24;

/// Admits gRPC connections. One that does not send its preface in time is closed.
pub fn gated<Io: Socket>(
    incoming: impl Stream<Item = io::Result<Io>>,
    gate: Arc<Gate>,
) -> impl Stream<Item = io::Result<Gated<Io>>> {
    incoming.filter_map(move |connection| {
        let gated = match connection {
            Ok(io) => io
                .peer()
                .and_then(|from| gate.admit(from.ip()))
                .map(|permit| Ok(Gated::new(io, permit, Duration::from_secs(gate.limits.head_seconds)))),
            Err(error) => Some(Err(error)),
        };
        std::future::ready(gated)
    })
}

/// A gRPC connection that the gate has admitted.
pub struct Gated<Io> {
    io: TrackedIo<Io>,
    _permit: ConnectionPermit,
    /// Timeout for the preface. `None` once it has arrived.
    preface_timeout: Option<Pin<Box<Sleep>>>,
    read: usize,
    coalesce: Coalesce,
}

impl<Io> Gated<Io> {
    fn new(io: Io, permit: ConnectionPermit, preface_timeout: Duration) -> Self {
        let preface_timeout = Some(Box::pin(sleep(preface_timeout)));
        let io = TrackedIo::new(io, Arc::new(Activity::new(permit.gate.limits)));
        Self { io, _permit: permit, preface_timeout, read: 0, coalesce: Coalesce::default() }
    }
}

/// What the calls on a [`Gated`] connection know about it.
#[derive(Debug, Clone)]
pub struct Peer<Info> {
    info: Info,
    activity: Arc<Activity>,
}

/// Counts a call on a `Gated<Io>` as in flight, and gives it what `Io` tells about its connection.
pub fn begin_call<Io: Connected>(call: &mut Extensions) -> InFlight {
    let peer = call.remove::<Peer<Io::ConnectInfo>>();
    let Peer { info, activity } = peer.expect("tonic tells each call about its connection");
    call.insert(info);
    activity.begin()
}

impl<Io: Connected> Connected for Gated<Io> {
    type ConnectInfo = Peer<Io::ConnectInfo>;

    fn connect_info(&self) -> Self::ConnectInfo {
        Peer { info: self.io.io.connect_info(), activity: Arc::clone(&self.io.activity) }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Gated<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if let Poll::Ready(read) = Pin::new(&mut self.io).poll_read(context, buffer) {
            self.read = self.read.saturating_add(buffer.filled().len() - before);
            if self.read >= PREFACE_BYTES {
                self.preface_timeout = None;
            }
            return Poll::Ready(read);
        }
        self.coalesce.on_empty_read();
        let is_late =
            self.preface_timeout.as_mut().is_some_and(|timeout| timeout.as_mut().poll(context).is_ready());
        if is_late {
            let error = io::Error::new(io::ErrorKind::TimedOut, "the client sent no HTTP/2 preface in time");
            return Poll::Ready(Err(error));
        }
        Poll::Pending
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Gated<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { io, coalesce, .. } = &mut *self;
        coalesce.poll_write(context, |context| Pin::new(io).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { io, coalesce, .. } = &mut *self;
        coalesce.poll_write(context, |context| Pin::new(io).poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        future::poll_fn,
        pin::pin,
        sync::{
            atomic::{AtomicUsize, Ordering},
            mpsc,
        },
    };

    use futures_util::future::join_all;
    use hyper::{Request, Response, server::conn::http2, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::{net::TcpListener, sync::Barrier};
    use tokio_util::io::InspectWriter;
    use tonic::{body::Body, transport::Endpoint};
    use tower::ServiceExt as _;

    use super::*;
    use crate::accept::gate::TEST_LIMITS;

    const CALLS: usize = 50;

    /// Completes all calls at once. Returns how many buffers the connection wrote, and in how many of its polls.
    async fn respond(body_bytes: usize) -> (usize, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (written, writes) = mpsc::channel();
        tokio::spawn(async move {
            let (socket, from) = listener.accept().await.unwrap();
            let polls = AtomicUsize::new(0);
            // Fails once the test has ended.
            let io = InspectWriter::new(socket, |_| _ = written.send(polls.load(Ordering::Relaxed)));
            let permit = Gate::new("grpc", TEST_LIMITS).admit(from.ip()).unwrap();
            let io = TokioIo::new(Gated::new(io, permit, Duration::from_secs(60)));
            let commit = Arc::new(Barrier::new(CALLS));
            let service = service_fn(move |_| {
                let commit = Arc::clone(&commit);
                async move {
                    commit.wait().await;
                    Ok::<_, Infallible>(Response::new("x".repeat(body_bytes)))
                }
            });
            let mut connection =
                pin!(http2::Builder::new(TokioExecutor::new()).serve_connection(io, service));
            poll_fn(|context| {
                polls.fetch_add(1, Ordering::Relaxed);
                connection.as_mut().poll(context)
            })
            .await
        });

        let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
        let mut polls = Vec::new();
        // Only the second round counts: the first includes the handshake.
        for _ in 0..2 {
            let calls = join_all((0..CALLS).map(async |_| {
                let response = channel.clone().oneshot(Request::new(Body::empty())).await.unwrap();
                let body = axum::body::to_bytes(axum::body::Body::new(response.into_body()), body_bytes);
                assert_eq!(body.await.unwrap().len(), body_bytes);
            }));
            tokio::time::timeout(Duration::from_secs(60), calls).await.unwrap();
            polls = writes.try_iter().collect();
        }
        (polls.len(), polls.chunk_by(usize::eq).count())
    }

    // These use the scheduler of a node, with a single worker so that the order of tasks repeats.

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn small_responses_share_writes() {
        let (writes, _) = respond(100).await;
        assert!(writes < 10, "{CALLS} responses took {writes} writes");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn large_responses_do_not_yield_one_by_one() {
        let (_, polls) = respond(1_100).await;
        assert!(polls < 10, "{CALLS} responses were written in {polls} polls");
    }
}
