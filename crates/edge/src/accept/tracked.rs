//! The bytes of a connection, which fails once its client has stopped reading.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use super::{activity::Activity, oversized};

/// How often a connection looks for a stall within the time that one may last.
const CHECKS: u32 = 8;

/// A stream that reports incoming bytes to its [`Activity`]. It fails if the socket takes nothing for too long, or if
/// the flow control of HTTP/2 holds up all responses.
pub(super) struct TrackedIo<Io> {
    pub(super) io: Io,
    pub(super) activity: Arc<Activity>,
    /// Since when the socket has been full.
    blocked_since: Option<Instant>,
    next_check: Pin<Box<Sleep>>,
    /// What remains to be written in place of a refusal by hyper.
    refusal: Option<Bytes>,
}

impl<Io: Unpin> TrackedIo<Io> {
    fn poll_stall(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            ready!(self.next_check.as_mut().poll(context));
            let limit = Duration::from_secs(self.activity.limits.idle_seconds);
            if self.blocked_since.is_some_and(|since| since.elapsed() >= limit) || self.activity.is_stalled()
            {
                return Poll::Ready(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the client has stopped reading",
                ));
            }
            self.next_check.as_mut().reset(Instant::now() + limit / CHECKS);
        }
    }

    fn poll_output<T>(
        &mut self,
        context: &mut Context<'_>,
        output: impl FnOnce(Pin<&mut Io>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let done = output(Pin::new(&mut self.io), context);
        if done.is_ready() {
            self.blocked_since = None;
            return done;
        }
        self.blocked_since.get_or_insert_with(Instant::now);
        self.poll_stall(context).map(Err)
    }
}

impl<Io> TrackedIo<Io> {
    pub(super) fn new(io: Io, activity: Arc<Activity>) -> Self {
        let next_check = Box::pin(sleep(Duration::from_secs(activity.limits.idle_seconds) / CHECKS));
        Self { io, activity, blocked_since: None, next_check, refusal: None }
    }
}

impl<Io: AsyncWrite + Unpin> TrackedIo<Io> {
    /// Writes buffers that begin with `first`.
    fn poll_send(
        &mut self,
        context: &mut Context<'_>,
        first: &[u8],
        write: impl FnOnce(Pin<&mut Io>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.refusal.is_none() && self.activity.is_within_head() {
            self.refusal = oversized::explain(first);
        }
        while let Some(mut rest) = self.refusal.clone() {
            let written = ready!(self.poll_output(context, |io, context| io.poll_write(context, &rest)))?;
            rest.advance(written);
            if written == 0 || rest.is_empty() {
                self.refusal = None;
                return Poll::Ready(Ok(first.len()));
            }
            self.refusal = Some(rest);
        }
        self.poll_output(context, write)
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for TrackedIo<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, buffer);
        if read.is_pending() {
            return self.poll_stall(context).map(Err);
        }
        if buffer.filled().len() > before {
            self.activity.received();
        }
        read
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for TrackedIo<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, bytes, |io, context| io.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let first = buffers.first().map_or(&[][..], |first| &**first);
        self.poll_send(context, first, |io, context| io.poll_write_vectored(context, buffers))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(context, AsyncWrite::poll_shutdown)
    }
}
