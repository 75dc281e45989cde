//! Limits the memory that all requests in flight take while they arrive and once they are decoded.
//!
//! Each request runs in a [`scope`], and is charged as its bytes arrive. What one text or message may take is limited
//! where it is decoded.

use std::{
    cell::Cell,
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use api::{ApiError, error};
use axum::body::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::Instant;
use workflow::footprint::{self, Footprint};

/// Maximum memory for all requests together.
const TOTAL_BYTES_MAX: usize = 512 << 20;
/// Memory of a request that does not count, so that large requests cannot keep small ones out.
const FREE_BYTES: usize = 64 << 10;
/// A request that is still arriving after this time goes on only while half of the memory is free. Otherwise a few
/// clients that send a byte now and then could keep all large requests out.
const SLOW_AFTER: Duration = Duration::from_secs(30);
const RETRY_AFTER_MS: u64 = 500;

/// What all requests hold. Memory is a resource of the process, so this is not a part of the gateway.
static TOTAL: AtomicUsize = AtomicUsize::new(0);

tokio::task_local! {
    static CHARGE: Charge;
}

/// The memory of one request.
#[derive(Default)]
struct Charge {
    bytes: Cell<usize>,
    is_refused: Cell<bool>,
    /// From when it is slow. Set once its memory counts, so that small requests never read the clock.
    slow_at: Cell<Option<Instant>>,
}

impl Charge {
    fn add(&self, bytes: usize) -> bool {
        let (before, after) = (self.bytes.get(), self.bytes.get() + bytes);
        let more = after.saturating_sub(FREE_BYTES) - before.saturating_sub(FREE_BYTES);
        let take = |total: usize| Some(total + more).filter(|total| *total <= self.limit());
        let fits = more == 0 || TOTAL.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        if fits {
            self.bytes.set(after);
        } else {
            self.is_refused.set(true);
        }
        fits
    }

    /// The most that all requests may hold for this one to get more.
    fn limit(&self) -> usize {
        let now = Instant::now();
        let slow_at = self.slow_at.get().unwrap_or(now + SLOW_AFTER);
        self.slow_at.set(Some(slow_at));
        if now < slow_at { TOTAL_BYTES_MAX } else { TOTAL_BYTES_MAX / 2 }
    }

    fn release(&self) {
        let counted = self.bytes.take().saturating_sub(FREE_BYTES);
        if counted > 0 {
            TOTAL.fetch_sub(counted, Ordering::Relaxed);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release();
    }
}

/// Runs a request. What it is charged is released when it ends.
pub(crate) fn scope<F: Future>(request: F) -> impl Future<Output = F::Output> {
    CHARGE.scope(Charge::default(), request)
}

/// Charges the current request. Later messages of a stream arrive outside its scope: see [`reserve`].
pub(crate) fn charge(bytes: usize) -> Result<(), ApiError> {
    if CHARGE.try_with(|charge| charge.add(bytes)).unwrap_or(true) { Ok(()) } else { Err(overloaded()) }
}

/// Memory that counts until this is dropped.
pub(crate) struct Reservation {
    _charge: Charge,
}

/// Reserves memory for a message of a stream while it arrives.
pub(crate) fn reserve(bytes: usize) -> Result<Reservation, ApiError> {
    let charge = Charge::default();
    if charge.add(bytes) { Ok(Reservation { _charge: charge }) } else { Err(overloaded()) }
}

/// Releases the memory of a request that has dropped what it decoded, and goes on to wait.
pub(crate) fn release() {
    // Outside a scope, nothing was charged.
    let _ = CHARGE.try_with(Charge::release);
}

/// The refusal of the current request, if a charge has failed.
pub(crate) fn refusal() -> Option<ApiError> {
    CHARGE.try_with(|charge| charge.is_refused.get()).unwrap_or(false).then(overloaded)
}

fn overloaded() -> ApiError {
    let detail = format!(
        "the requests that this node is decoding have reached their limit of {TOTAL_BYTES_MAX} bytes of memory; \
         retry, with fewer large requests at once"
    );
    ApiError { retry_after_ms: Some(RETRY_AFTER_MS), ..ApiError::new(error::OVERLOADED, detail) }
}

/// The body of a request, which is charged as it is read.
pub(crate) struct Metered<B: Body> {
    body: B,
    /// The memory for each of its bytes, apart from the structure of JSON.
    factor: usize,
    /// If it is JSON.
    footprint: Option<Footprint>,
    /// How many more bytes may be parsed. Those after them are a large value, which stays where it has arrived.
    parsed_bytes_left: usize,
    refuse: fn(ApiError) -> B::Error,
}

impl<B: Body> Metered<B> {
    /// A body of which `factor` copies may exist at a time. `refuse` makes the error that ends it.
    pub(crate) fn new(body: B, factor: usize, refuse: fn(ApiError) -> B::Error) -> Self {
        Self { body, factor, footprint: None, parsed_bytes_left: usize::MAX, refuse }
    }

    /// Charges only the size of what exceeds an ordinary body.
    pub(crate) fn with_large_value(self) -> Self {
        Self { parsed_bytes_left: api::BODY_BYTES_MAX, ..self }
    }

    /// Also charges what the body takes as parsed JSON.
    pub(crate) fn json(self) -> Self {
        Self { footprint: Some(Footprint::default()), ..self }
    }

    fn charge(&mut self, piece: &[u8]) -> Result<(), ApiError> {
        let (piece, unparsed) = piece.split_at(piece.len().min(self.parsed_bytes_left));
        self.parsed_bytes_left -= piece.len();
        let parsed = self.footprint.as_mut().map_or(0, |estimate| {
            // A text beyond the limit is never parsed.
            let before = estimate.bytes().min(footprint::BYTES_MAX);
            estimate.push(piece);
            estimate.bytes().min(footprint::BYTES_MAX) - before
        });
        charge(self.factor * piece.len() + parsed + unparsed.len())
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Metered<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(piece) = frame.data_ref()
            && let Err(refusal) = this.charge(piece)
        {
            return Poll::Ready(Some(Err((this.refuse)(refusal))));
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
    use super::*;

    #[tokio::test]
    async fn large_requests_share_a_limit_that_small_ones_ignore() {
        let first = async {
            charge(TOTAL_BYTES_MAX + FREE_BYTES).unwrap();
            assert!(scope(async { charge(FREE_BYTES) }).await.is_ok());
            let refused = scope(async { charge(FREE_BYTES + 1).is_err() && refusal().is_some() });
            assert!(refused.await && refusal().is_none());
            release();
            assert!(scope(async { charge(TOTAL_BYTES_MAX) }).await.is_ok());
            charge(TOTAL_BYTES_MAX).unwrap();
            charge(1).unwrap();
            CHARGE.with(|charge| charge.slow_at.set(Some(Instant::now())));
            assert!(charge(1).is_err(), "a slow request gives way");
        };
        scope(first).await;
        assert_eq!(TOTAL.load(Ordering::Relaxed), 0);
    }
}
