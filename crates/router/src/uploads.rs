//! Large requests. A router keeps them until they are answered, so that it can repeat them, and limits their memory.

use std::{sync::Arc, time::Duration};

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
    responses::no_room,
    upload::{PREFIX_LEN, Upload, declared_len, message_len},
};
use headroom::{FREE_BYTES, Lease};
use tokio::time::timeout;

use crate::{
    callers::Caller,
    forward::{ELECTION_TIMEOUT, Outgoing},
    grpc::is_call,
    state::Shared,
};

/// A cheap request that every tenant may make in every region.
const PROBE: &str = "/v1/workflows/code";

/// Memory that counts until this is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Option<Lease>);

impl Reservation {
    /// Reserves memory for a request of this size. A small one needs none, so large ones cannot keep it out.
    pub(crate) async fn new(router: &Shared, headers: &HeaderMap, len: usize) -> Result<Self, ApiError> {
        if len <= FREE_BYTES {
            return Ok(Self::default());
        }
        let caller = router.callers.get(headers);
        if caller.begin_proof() {
            Box::pin(is_stranger(router, &caller)).await;
        }
        Self(Some(router.callers.lease(&caller))).grown_to(len)
    }

    /// Like [`Self::new`], for a message that cannot wait. What a node says about its credential serves the next one.
    pub(crate) fn at_once(router: &Arc<Shared>, headers: &HeaderMap, len: usize) -> Result<Self, ApiError> {
        if len <= FREE_BYTES {
            return Ok(Self::default());
        }
        let (router, caller) = (Arc::clone(router), router.callers.get(headers));
        let reservation = Self(Some(router.callers.lease(&caller))).grown_to(len);
        if caller.begin_proof() {
            tokio::spawn(async move { Box::pin(is_stranger(&router, &caller)).await });
        }
        reservation
    }

    fn grown_to(mut self, len: usize) -> Result<Self, ApiError> {
        let fits = self.0.as_mut().is_none_or(|lease| lease.try_grow(len.saturating_sub(lease.bytes())));
        if fits { Ok(self) } else { Err(no_room("requests that this router holds")) }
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
    let mut is_refused = false;
    while upload.advance().await? {
        let received = upload.received().len();
        if let Some(len) = message_len(upload.received()).filter(|_| is_grpc) {
            expected = len + PREFIX_LEN;
        }
        if expected > limit {
            return Err(sizes::too_large("the message", limit));
        }
        if reservation.0.is_none() && copies * expected.max(received) > FREE_BYTES {
            let caller = router.callers.get(headers);
            is_refused = caller.begin_proof() && Box::pin(is_stranger(router, &caller)).await;
            reservation.0 = Some(router.callers.lease(&caller));
        }
        // An ordinary request goes on, because the region that it is for may know the credential.
        if is_refused && expected.max(received) > BODY_BYTES_MAX {
            return Err(ApiError::unauthenticated());
        }
        reservation = reservation.grown_to(copies * received)?;
    }
    Ok((upload.finish().into(), reservation))
}

/// Asks a node whether a credential is valid, and remembers the answer. Returns whether the node has refused it.
async fn is_stranger(router: &Shared, caller: &Caller) -> bool {
    let Ok(probe) = Outgoing::own(Method::GET, PROBE, caller.authorization.as_ref(), None) else {
        return false;
    };
    let sent = router.send(caller, router.scope(caller).nearest(), &probe, Duration::ZERO);
    let Ok(Ok(response)) = timeout(ELECTION_TIMEOUT, sent).await else { return false };
    let status = response.status().as_u16();
    // Any other status may come before the credential is looked at.
    if matches!(status, 200 | 401 | 403 | 404) {
        caller.set_proven(status != 401);
    }
    status == 401
}
