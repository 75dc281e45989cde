//! Large requests. A router keeps them until they are answered, so that it can repeat them, and limits their memory.

use std::time::Duration;

use api::{
    ApiError, BODY_BYTES_MAX, Operation,
    sizes::{self, LARGE_BODY_BYTES_MAX},
};
use axum::{
    body::Body,
    http::{HeaderMap, Method},
};
use bytes::Bytes;
use edge::{
    responses::{Payer as _, no_room},
    upload::{PREFIX_LEN, Upload, declared_len, message_len},
};
use headroom::{FREE_BYTES, Lease, Use};

use crate::{callers::Account, forward::Outgoing, grpc::is_call, state::Shared};

/// A cheap request that every tenant may make in every region.
const PROBE: &str = "/v1/workflows/code";

/// Memory that counts until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<Lease>);

impl Reservation {
    /// Reserves memory for a request of this size. A small one needs none, so large ones cannot keep it out.
    pub(crate) fn new(router: &Shared, headers: &HeaderMap, len: usize) -> Result<Self, ApiError> {
        let mut reservation = Self::default();
        reservation.grow_to(router, headers, len)?;
        Ok(reservation)
    }

    fn grow_to(&mut self, router: &Shared, headers: &HeaderMap, len: usize) -> Result<(), ApiError> {
        if len <= FREE_BYTES {
            return Ok(());
        }
        let lease =
            self.0.get_or_insert_with(|| Account::from(&*router.callers.get(headers)).lease(Use::Requests));
        let more = len.saturating_sub(lease.bytes());
        if lease.try_grow(more) { Ok(()) } else { Err(no_room("requests that this router holds")) }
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
        reservation.grow_to(router, headers, copies * received)?;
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
