//! Large requests while they arrive: their limits are checked before their bytes are held.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use api::{ApiError, sizes};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;

/// Each gRPC message follows a flag and its length.
pub const PREFIX_LEN: usize = 5;
/// Room behind a body, so that the defaults of a workflow can be added to its input in place.
const SPARE_BYTES: usize = 4 << 10;
/// Up to this size, the buffer of a body grows with what arrives.
const GROWING_BYTES_MAX: usize = 256 << 10;

/// The length that a body has announced; 0 if it has not.
#[must_use]
pub fn declared_len(body: &axum::body::Body) -> usize {
    usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX)
}

/// The length of the gRPC message with which these bytes begin, once they include its prefix.
#[must_use]
pub fn message_len(bytes: &[u8]) -> Option<usize> {
    let [_, length @ ..] = *bytes.first_chunk::<PREFIX_LEN>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

/// Reads a body into one buffer. The extractor of axum would hold all pieces and their copy at once.
#[derive(Debug)]
pub struct Upload {
    body: axum::body::Body,
    limit: usize,
    received: Vec<u8>,
}

impl Upload {
    /// Refuses a body that announces more than `limit` bytes.
    pub fn new(body: axum::body::Body, limit: usize) -> Result<Self, ApiError> {
        if declared_len(&body) > limit {
            return Err(sizes::too_large("the body", limit));
        }
        Ok(Self { body, limit, received: Vec::new() })
    }

    /// Reads the next piece. Returns `false` at the end.
    pub async fn advance(&mut self) -> Result<bool, ApiError> {
        let Some(frame) = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await else {
            return Ok(false);
        };
        let frame = frame.map_err(|error| ApiError::invalid(format!("cannot read the body: {error}")))?;
        let Some(piece) = frame.data_ref() else { return Ok(true) };
        if self.received.len() + piece.len() > self.limit {
            return Err(sizes::too_large("the body", self.limit));
        }
        // Only a client that has sent much gets room for all that it has announced.
        if self.received.len() > GROWING_BYTES_MAX {
            self.received.reserve(piece.len() + declared_len(&self.body).min(self.limit) + SPARE_BYTES);
        }
        self.received.extend_from_slice(piece);
        Ok(true)
    }

    /// What has arrived so far.
    #[must_use]
    pub fn received(&self) -> &[u8] {
        &self.received
    }

    /// Returns what has arrived.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.received
    }
}

/// Refuses a gRPC message that is too long even for a call that carries a value.
pub fn check_message_len(len: usize) -> Result<(), ApiError> {
    if len > sizes::LARGE_BODY_BYTES_MAX {
        return Err(sizes::too_large("the message", sizes::LARGE_BODY_BYTES_MAX));
    }
    Ok(())
}

/// The body of a gRPC call. It can refuse a message by its length, before that is buffered.
pub struct Messages<B, Admit, Held> {
    body: B,
    prefix: [u8; PREFIX_LEN],
    prefix_len: usize,
    /// Bytes of the current message that have not arrived.
    missing: usize,
    admit: Admit,
    held: Option<Held>,
    pauses: Option<Pauses>,
    /// The end of the current pause.
    deadline: Option<Pin<Box<Sleep>>>,
}

/// How long a call may send nothing.
#[derive(Debug, Clone, Copy)]
pub struct Pauses {
    /// The longest pause.
    pub max: Duration,
    /// Whether the call is a stream, which may pause between two messages for as long as it likes.
    pub is_stream: bool,
}

impl<B, Admit: Fn(usize) -> Result<Held, ApiError>, Held> Messages<B, Admit, Held> {
    /// `admit` gets the length of each message. What it returns is kept until the message has arrived.
    pub fn new(body: B, admit: Admit) -> Self {
        let prefix = [0; PREFIX_LEN];
        Self { body, prefix, prefix_len: 0, missing: 0, admit, held: None, pauses: None, deadline: None }
    }

    /// Ends the call after a longer pause.
    #[must_use]
    pub fn within(self, pauses: Pauses) -> Self {
        Self { pauses: Some(pauses), ..self }
    }

    fn push(&mut self, mut piece: &[u8]) -> Result<(), ApiError> {
        loop {
            let skipped = self.missing.min(piece.len());
            (self.missing, piece) = (self.missing - skipped, &piece[skipped..]);
            if self.missing == 0 {
                self.held = None;
            }
            let Some((byte, rest)) = piece.split_first() else { return Ok(()) };
            self.prefix[self.prefix_len] = *byte;
            (self.prefix_len, piece) = (self.prefix_len + 1, rest);
            if let Some(len) = message_len(&self.prefix[..self.prefix_len]) {
                (self.prefix_len, self.missing) = (0, len);
                self.held = Some((self.admit)(len)?);
            }
        }
    }

    fn poll_stall(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let is_within_message = self.missing > 0 || self.prefix_len > 0;
        let Some(pauses) = self.pauses.filter(|pauses| is_within_message || !pauses.is_stream) else {
            return Poll::Pending;
        };
        ready!(self.deadline.get_or_insert_with(|| Box::pin(sleep(pauses.max))).as_mut().poll(context));
        self.held = None;
        let seconds = pauses.max.as_secs();
        Poll::Ready(Status::deadline_exceeded(format!(
            "the rest of the request has not arrived within {seconds} s (http.body_seconds)"
        )))
    }
}

impl<B, Admit, Held> Body for Messages<B, Admit, Held>
where
    B: Body<Data = Bytes, Error = Status> + Unpin,
    Admit: Fn(usize) -> Result<Held, ApiError> + Unpin,
    Held: Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            return this.poll_stall(context).map(|stall| Some(Err(stall)));
        };
        this.deadline = None;
        if let Some(Ok(frame)) = &frame
            && let Some(piece) = frame.data_ref()
            && let Err(refusal) = this.push(piece)
        {
            return Poll::Ready(Some(Err(refusal.into())));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stream_may_pause_and_only_between_messages() {
        let message: &[u8] = &[0, 0, 0, 0, 2, 7, 7];
        for (len, is_stream) in (0..=message.len()).flat_map(|len| [(len, false), (len, true)]) {
            let sent = stream::iter([Ok::<_, Status>(&message[..len])]).chain(stream::pending());
            let body = tonic::body::Body::new(axum::body::Body::from_stream(sent));
            let body = Messages::new(body, Ok).within(Pauses { max: Duration::from_secs(30), is_stream });
            let read = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX);
            let is_open = tokio::time::timeout(Duration::from_hours(1), read).await.is_err();
            assert_eq!(is_open, is_stream && [0, message.len()].contains(&len), "{len}");
        }
    }

    #[test]
    fn a_message_is_refused_by_its_prefix_wherever_the_pieces_end() {
        let bytes = [0, 0, 0, 0, 2, 255, 255, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0];
        for at in 0..bytes.len() {
            let mut messages = Messages::new((), |len| check_message_len(len).map(|()| len));
            messages.push(&bytes[..at]).unwrap();
            assert_eq!(messages.held, (5..7).contains(&at).then_some(2));
            assert!(messages.push(&bytes[at..]).unwrap_err().detail.contains("67108864"));
        }
    }
}
