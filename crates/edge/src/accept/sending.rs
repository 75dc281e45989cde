//! The body of a response on its way out, which is dropped if its client stops reading.
//!
//! Hyper asks a body for more only when it has room, so a body that has given data and is not asked again waits for its
//! reader. One with nothing to send never does. Hyper cannot be told to reset a stream of HTTP/2 in that state, and the
//! connection may carry the calls of other clients. So the body waits in a slot, from which a timer can take it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::BoxError;
use bytes::{Buf as _, Bytes};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::activity::InFlight;
use crate::responses::LARGE_BYTES;

/// Size of the pieces of a large frame. They are copies, because a slice would keep the whole frame in memory.
const PIECE_BYTES: usize = 64 << 10;
/// A response gets a timer of its own once it has sent this much: half of the smallest usual window of HTTP/2.
const UNTIMED_BYTES_MAX: usize = 32 << 10;

/// A response body that keeps its request in flight until it is dropped.
pub struct Sending<B> {
    /// `None` while it is in the slot, and once it has been given up.
    source: Option<Source<B>>,
    timer: Option<(Arc<Slot<B>>, AbortOnDropHandle<()>)>,
    sent: usize,
    is_limited: bool,
    in_flight: InFlight,
}

struct Source<B> {
    body: B,
    /// What remains of a large frame.
    rest: Bytes,
}

/// A source that waits for its reader, and until when it may.
type Slot<B> = Mutex<Option<(Source<B>, Instant)>>;

impl<B> Sending<B> {
    /// Sends the response to a request.
    pub fn new(body: B, in_flight: InFlight) -> Self {
        let source = Some(Source { body, rest: Bytes::new() });
        Self { source, timer: None, sent: 0, is_limited: true, in_flight }
    }

    /// Sends a response whose reader may pause for as long as it likes, such as a standby that is busy with a copy.
    pub fn unlimited(body: B, in_flight: InFlight) -> Self {
        Self { is_limited: false, ..Self::new(body, in_flight) }
    }
}

impl<B: Body + Send + 'static> Sending<B> {
    /// Lets the source wait until the connection asks for more.
    fn wait_for_reader(&mut self, len: usize) {
        let now = Instant::now();
        self.in_flight.sent(now);
        self.sent = self.sent.saturating_add(len);
        let needs_timer = self.sent > UNTIMED_BYTES_MAX && !self.source.as_ref().is_some_and(Source::is_end);
        let Some(source) = self.source.take_if(|_| needs_timer) else { return };
        let limits = self.in_flight.limits();
        let (long, short) = (limits.idle_seconds, limits.body_seconds.min(limits.idle_seconds));
        // Others may be waiting for the memory of a large frame.
        let deadline = now + Duration::from_secs(if source.rest.is_empty() { long } else { short });
        let (slot, _) = self.timer.get_or_insert_with(|| {
            let slot = Arc::new(Mutex::new(None));
            let timer = tokio::spawn(give_up(Arc::clone(&slot), Duration::from_secs(short)));
            (slot, AbortOnDropHandle::new(timer))
        });
        *slot.lock() = Some((source, deadline));
    }
}

/// Drops a source that is still in its slot at its deadline. No deadline is nearer than `shortest` when it is set.
async fn give_up<B>(slot: Arc<Slot<B>>, shortest: Duration) {
    loop {
        let now = Instant::now();
        let late = slot.lock().take_if(|(_, deadline)| *deadline <= now);
        if late.is_some() {
            return;
        }
        let deadline = slot.lock().as_ref().map(|(_, deadline)| *deadline);
        sleep_until(deadline.map_or(now + shortest, |deadline| deadline.min(now + shortest))).await;
    }
}

impl<B: Body> Source<B> {
    fn is_end(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn next_piece(&mut self) -> Bytes {
        let piece = Bytes::copy_from_slice(&self.rest[..self.rest.len().min(PIECE_BYTES)]);
        self.rest.advance(piece.len());
        if self.rest.is_empty() {
            // An empty rest still owns its buffer.
            self.rest = Bytes::new();
        }
        piece
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static> Body for Sending<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        this.in_flight.resumed();
        if this.source.is_none() {
            this.source =
                this.timer.as_ref().and_then(|(slot, _)| slot.lock().take()).map(|(source, _)| source);
        }
        let Some(source) = &mut this.source else {
            return Poll::Ready(Some(Err("the client has left the response unread for too long".into())));
        };
        let piece = if source.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut source.body).poll_frame(context)) {
                Some(Ok(frame)) if this.is_limited => frame,
                other => return Poll::Ready(other.map(|frame| frame.map_err(Into::into))),
            };
            match frame.into_data() {
                Ok(data) if data.len() > LARGE_BYTES => {
                    source.rest = data;
                    source.next_piece()
                }
                Ok(data) => data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        } else {
            source.next_piece()
        };
        this.wait_for_reader(piece.len());
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().is_some_and(Source::is_end)
    }

    fn size_hint(&self) -> SizeHint {
        let whole = self.source.as_ref().filter(|source| source.rest.is_empty());
        whole.map_or_else(SizeHint::default, |source| source.body.size_hint())
    }
}
