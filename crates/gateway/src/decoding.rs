//! Charges requests to the budget of memory, while they arrive and once they are decoded.
//!
//! Each request runs in a [`scope`], and is charged as its bytes arrive. What one text or message may take is limited
//! where it is decoded.

use std::{
    cell::{Cell, RefCell},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use api::ApiError;
use auth::Principal;
use axum::body::Bytes;
use edge::responses::{Payer, no_room};
use headroom::{FREE_BYTES, Lease, Use};
use http_body::{Body, Frame, SizeHint};
use tokio::time::Instant;
use workflow::footprint::{self, Footprint};

/// A request that is still arriving after this time goes on only while half of the memory is free. Otherwise a few
/// clients that send a byte now and then could keep all large requests out.
const SLOW_AFTER: Duration = Duration::from_secs(30);

tokio::task_local! {
    static CHARGE: Charge;
}

/// The sender of a request, whose tenant holds the memory for it. Those without a credential share an account.
#[derive(Clone)]
pub(crate) struct Account(pub(crate) Option<Arc<Principal>>);

impl Payer for Account {
    fn lease(&self, of: Use) -> Lease {
        headroom::pool(of).lease(self.0.as_ref().map_or("", |principal| &principal.tenant))
    }
}

/// The memory of one request.
struct Charge {
    account: Account,
    bytes: Cell<usize>,
    is_refused: Cell<bool>,
    /// With the time from which it is slow. Taken once its memory counts, so that small requests cost nothing.
    lease: RefCell<Option<(Lease, Instant)>>,
}

impl Charge {
    fn add(&self, bytes: usize) -> bool {
        let after = self.bytes.get() + bytes;
        let fits = bytes == 0 || after <= FREE_BYTES || self.grow_to(after);
        if fits {
            self.bytes.set(after);
        } else {
            self.is_refused.set(true);
        }
        fits
    }

    fn grow_to(&self, bytes: usize) -> bool {
        let (mut held, now) = (self.lease.borrow_mut(), Instant::now());
        let (lease, slow_at) =
            held.get_or_insert_with(|| (self.account.lease(Use::Requests), now + SLOW_AFTER));
        let more = bytes - lease.bytes();
        let has_spare = || {
            let usage = headroom::pool(Use::Requests).usage();
            // It keeps nobody out while it is alone.
            usage.held + more <= usage.limit / 2 || usage.held <= bytes
        };
        (now < *slow_at || has_spare()) && lease.try_grow(more)
    }

    fn release(&self) {
        self.bytes.set(0);
        self.lease.take();
    }
}

/// Runs a request. What it is charged is released when it ends.
pub(crate) fn scope<F: Future>(account: Account, request: F) -> impl Future<Output = F::Output> {
    let (bytes, is_refused, lease) = Default::default();
    CHARGE.scope(Charge { account, bytes, is_refused, lease }, request)
}

/// Charges the current request. Later messages of a stream arrive outside its scope: see [`reserve`].
pub(crate) fn charge(bytes: usize) -> Result<(), ApiError> {
    if CHARGE.try_with(|charge| charge.add(bytes)).unwrap_or(true) { Ok(()) } else { Err(overloaded()) }
}

/// Reserves memory for a message of a stream while it arrives.
pub(crate) fn reserve(account: &Account, bytes: usize) -> Result<Option<Lease>, ApiError> {
    if bytes <= FREE_BYTES {
        return Ok(None);
    }
    let mut lease = account.lease(Use::Requests);
    if lease.try_grow(bytes) { Ok(Some(lease)) } else { Err(overloaded()) }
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
    no_room("requests that this node is decoding")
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

    #[tokio::test(start_paused = true)]
    async fn large_requests_share_a_limit_that_small_ones_ignore() {
        let pool = headroom::pool(Use::Requests);
        let limit = pool.usage().limit;
        let other = async |bytes| scope(Account(None), async { charge(bytes).is_ok() }).await;
        let first = async {
            charge(limit + FREE_BYTES).unwrap();
            assert!(other(FREE_BYTES).await && !other(FREE_BYTES + 1).await && refusal().is_none());
            release();
            assert!(other(limit).await);
            let _half = pool.try_reserve("other", limit / 2).unwrap();
            charge(limit / 8).unwrap();
            tokio::time::advance(SLOW_AFTER).await;
            assert!(charge(1).is_err() && refusal().is_some(), "a slow request gives way");
        };
        scope(Account(None), first).await;
        assert_eq!(pool.usage().held, 0);
    }
}
