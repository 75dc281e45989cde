//! gRPC connections, which tonic serves.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};
use tonic::transport::server::Connected;

use super::{
    Socket,
    gate::{ConnectionPermit, Gate},
};

/// Length of the HTTP/2 preface that every gRPC connection begins with.
const PREFACE_BYTES: usize = 24;

/// Admits gRPC connections. One that does not send its preface in time is closed.
pub(crate) fn gated<Io: Socket>(
    incoming: impl Stream<Item = io::Result<Io>>,
    gate: Arc<Gate>,
) -> impl Stream<Item = io::Result<Gated<Io>>> {
    incoming.filter_map(move |connection| {
        let gated = match connection {
            Ok(io) => io.peer().and_then(|from| gate.admit(from.ip())).map(|permit| {
                let timeout = Box::pin(sleep(Duration::from_secs(gate.limits.head_seconds)));
                Ok(Gated { io, _permit: permit, preface_timeout: Some(timeout), read: 0 })
            }),
            Err(error) => Some(Err(error)),
        };
        std::future::ready(gated)
    })
}

/// A gRPC connection that the gate has admitted.
pub(crate) struct Gated<Io> {
    io: Io,
    _permit: ConnectionPermit,
    /// Timeout for the preface. `None` once it has arrived.
    preface_timeout: Option<Pin<Box<Sleep>>>,
    read: usize,
}

impl<Io: Connected> Connected for Gated<Io> {
    type ConnectInfo = Io::ConnectInfo;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.io.connect_info()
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
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, parts)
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
