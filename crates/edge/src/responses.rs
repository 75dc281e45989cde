//! Large responses, which draw from the budget of memory until their clients have read them.
//!
//! A read for which there is no room is refused, because its client can repeat it. The response to anything else counts
//! even beyond the budget, so that others wait; its handler has to wait for room before it builds a large one.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use api::{ApiError, error};
use axum::http::{HeaderMap, Response, header};
use bytes::Bytes;
use headroom::{Lease, Use};
use http_body::{Body, Frame, SizeHint};
use tokio::time::timeout;
use tonic::Status;

/// A response or a frame counts if it is longer than this.
pub const LARGE_BYTES: usize = 256 << 10;
/// What a value takes in the buffers of its connection while it is streamed.
const STREAM_BYTES: usize = 512 << 10;
/// How long a stream waits for that. Until then it holds nothing.
const STREAM_WAIT: Duration = Duration::from_secs(10);
const RETRY_AFTER_MS: u64 = 500;

/// The client on whose account memory is held.
pub trait Payer: Unpin + Send + Sync + 'static {
    /// A lease that holds nothing yet.
    fn lease(&self, of: Use) -> Lease;
}

/// The refusal of a request for whose `what` there is no memory.
#[must_use]
pub fn no_room(what: &str) -> ApiError {
    let detail =
        format!("the {what} have used up their share of the memory; retry, with fewer large ones at once");
    ApiError { retry_after_ms: Some(RETRY_AFTER_MS), ..ApiError::new(error::OVERLOADED, detail) }
}

fn add(mut lease: Lease, bytes: usize, is_read: bool) -> Result<Lease, ApiError> {
    if !is_read {
        lease.overdraw(bytes);
    } else if !lease.try_grow(bytes) {
        return Err(no_room("responses that clients have yet to read"));
    }
    Ok(lease)
}

/// Takes the memory for streaming a value.
pub async fn reserve_stream(payer: &impl Payer, is_read: bool) -> Result<Lease, ApiError> {
    let mut lease = payer.lease(Use::Responses);
    // Afterwards, the lease tells whether it has grown.
    let _ = timeout(STREAM_WAIT, lease.grow(STREAM_BYTES)).await;
    let missing = STREAM_BYTES - lease.bytes();
    add(lease, missing, is_read)
}

/// Whether a response has to be charged.
pub fn may_be_large(response: &Response<impl Body>) -> bool {
    response.body().size_hint().upper().is_none_or(|len| len > LARGE_BYTES as u64)
}

/// Charges a response that is in memory if its length is known, and streamed otherwise.
pub async fn charge(
    response: axum::response::Response,
    payer: impl Payer,
    is_read: bool,
) -> Result<axum::response::Response, ApiError> {
    let Some(len) = response.body().size_hint().exact() else {
        return charge_stream(response, payer, is_read).await;
    };
    let held = add(payer.lease(Use::Responses), usize::try_from(len).unwrap_or(usize::MAX), is_read)?;
    Ok(response.map(|body| axum::body::Body::new(Charged::new(body, payer, Some(held)))))
}

/// Charges a response that is streamed. One with events is mostly idle, so only its large frames count.
pub async fn charge_stream(
    response: axum::response::Response,
    payer: impl Payer,
    is_read: bool,
) -> Result<axum::response::Response, ApiError> {
    let has_events =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream");
    let held = if has_events { None } else { Some(reserve_stream(&payer, is_read).await?) };
    Ok(response.map(|body| axum::body::Body::new(Charged::new(body, payer, held))))
}

/// A body whose large frames count until they are dropped.
pub struct Charged<B, P> {
    body: B,
    payer: P,
    /// Covers frames up to its size.
    held: Option<Lease>,
    is_grpc_read: bool,
}

impl<B, P> Charged<B, P> {
    /// `held` is kept for as long as the body.
    pub fn new(body: B, payer: P, held: Option<Lease>) -> Self {
        Self { body, payer, held, is_grpc_read: false }
    }

    /// The response to a gRPC call that only reads, with one message. Without room for that, the call is refused.
    pub fn grpc_read(body: B, payer: P) -> Self {
        Self { body, payer, held: None, is_grpc_read: true }
    }
}

struct Leased {
    data: Bytes,
    _lease: Lease,
}

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// The same bytes, which keep a lease until they are dropped.
fn leased(data: Bytes, lease: Lease) -> Bytes {
    Bytes::from_owner(Leased { data, _lease: lease })
}

impl<B, P: Payer> Charged<B, P> {
    fn charge(&self, frame: Frame<Bytes>) -> Frame<Bytes> {
        let len = frame.data_ref().map_or(0, Bytes::len);
        if len <= self.held.as_ref().map_or(LARGE_BYTES, Lease::bytes) {
            return frame;
        }
        match add(self.payer.lease(Use::Responses), len, self.is_grpc_read) {
            Ok(lease) => frame.map_data(|data| leased(data, lease)),
            Err(refusal) => {
                let mut trailers = HeaderMap::new();
                // It fails only for a message that cannot be a header. The call then ends without a status.
                let _ = Status::from(refusal).add_header(&mut trailers);
                Frame::trailers(trailers)
            }
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin, P: Payer> Body for Charged<B, P> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| frame.map(|frame| this.charge(frame))))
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
    use std::future::poll_fn;

    use axum::response::IntoResponse as _;
    use headroom::Headroom;

    use super::*;

    impl Payer for Headroom {
        fn lease(&self, of: Use) -> Lease {
            self.pool(of).lease("tenant")
        }
    }

    const MIB: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn unread_responses_keep_out_reads_until_they_are_dropped() {
        let headroom = Headroom::new(8 * MIB);
        let respond =
            async |is_read| charge(vec![0_u8; 3 * MIB].into_response(), headroom.clone(), is_read).await;
        let read = respond(true).await.unwrap();
        assert_eq!(respond(true).await.unwrap_err().code, error::OVERLOADED);
        let written = respond(false).await.unwrap();
        assert_eq!(reserve_stream(&headroom, true).await.unwrap_err().code, error::OVERLOADED);

        let mut call = Charged::grpc_read(axum::body::Body::from(vec![0_u8; MIB]), headroom.clone());
        let frame = poll_fn(|context| Pin::new(&mut call).poll_frame(context)).await.unwrap().unwrap();
        assert_eq!(frame.trailers_ref().unwrap()["grpc-status"], "8");

        drop((read, written));
        assert_eq!(headroom.pool(Use::Responses).usage().held, 0);
        assert!(respond(true).await.is_ok());
    }
}
