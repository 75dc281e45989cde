//! Large requests. A router keeps them until they are answered, so that it can repeat them, and limits their memory.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use api::{
    ApiError, BODY_BYTES_MAX, Operation, error,
    sizes::{self, LARGE_BODY_BYTES_MAX},
};
use axum::{
    body::Body,
    http::{HeaderMap, Method},
};
use bytes::Bytes;
use edge::upload::{PREFIX_LEN, Upload, declared_len, message_len};

use crate::{forward::Outgoing, grpc::is_call, state::Shared};

/// Maximum memory for all large requests together.
const TOTAL_BYTES_MAX: usize = 1 << 30;
const RETRY_AFTER_MS: u64 = 500;
/// A cheap request that every tenant may make in every region.
const PROBE: &str = "/v1/workflows/code";

/// What all large requests hold. Memory is a resource of the process.
static TOTAL: AtomicUsize = AtomicUsize::new(0);

/// Memory that counts until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation(usize);

impl Reservation {
    /// Reserves memory for a request of this size. An ordinary one needs none, so large ones cannot keep it out.
    pub(crate) fn new(len: usize) -> Result<Self, ApiError> {
        let mut reservation = Self::default();
        reservation.grow(len)?;
        Ok(reservation)
    }

    fn grow(&mut self, len: usize) -> Result<(), ApiError> {
        if len <= BODY_BYTES_MAX.max(self.0) {
            return Ok(());
        }
        let take = |total: usize| Some(total + len - self.0).filter(|total| *total <= TOTAL_BYTES_MAX);
        if TOTAL.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            let detail = format!(
                "the large requests that this router holds have reached their limit of {TOTAL_BYTES_MAX} bytes; \
                 retry, with fewer at once"
            );
            let retry_after_ms = Some(RETRY_AFTER_MS);
            return Err(ApiError { retry_after_ms, ..ApiError::new(error::OVERLOADED, detail) });
        }
        self.0 = len;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.0 > 0 {
            TOTAL.fetch_sub(self.0, Ordering::Relaxed);
        }
    }
}

/// Reads the body of a request, within the limit of its operation.
pub(crate) async fn receive(
    router: &Shared,
    operation: Operation,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Bytes, Reservation), ApiError> {
    let limit = if sizes::carries_value(operation) { LARGE_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
    // Each start of a batch gets a copy of its input.
    let copies = if operation == Operation::StartSessions { 2 } else { 1 };
    let (is_grpc, mut expected) = (is_call(headers), declared_len(&body));
    let (mut upload, mut reservation) = (Upload::new(body, limit)?, Reservation::default());
    let mut is_checked = false;
    while upload.advance().await? {
        let received = upload.received().len();
        if let Some(len) = message_len(upload.received()).filter(|_| is_grpc) {
            expected = len + PREFIX_LEN;
        }
        if expected > limit {
            return Err(sizes::too_large("the message", limit));
        }
        if expected.max(received) > BODY_BYTES_MAX && !std::mem::replace(&mut is_checked, true) {
            Box::pin(refuse_stranger(router, headers)).await?;
        }
        if is_checked {
            reservation.grow(copies * received)?;
        }
    }
    Ok((upload.finish().into(), reservation))
}

/// Asks a node whether a credential is valid, so that strangers cannot use up the memory. If none says, it may be.
async fn refuse_stranger(router: &Shared, headers: &HeaderMap) -> Result<(), ApiError> {
    let caller = router.callers.get(headers);
    let probe = Outgoing::own(Method::GET, PROBE, caller.authorization.as_ref(), None)?;
    let region = router.scope(&caller).nearest();
    match router.send(&caller, region, &probe, Duration::ZERO).await {
        Ok(response) if response.status() == 401 => Err(ApiError::unauthenticated()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_share_a_limit_that_small_ones_ignore() {
        let all = Reservation::new(TOTAL_BYTES_MAX).unwrap();
        assert!(Reservation::new(BODY_BYTES_MAX).is_ok());
        assert_eq!(Reservation::new(BODY_BYTES_MAX + 1).unwrap_err().code, error::OVERLOADED);
        drop(all);
        assert!(Reservation::new(TOTAL_BYTES_MAX).is_ok());
    }
}
