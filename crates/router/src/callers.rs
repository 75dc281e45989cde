//! What a router remembers about each credential. It cannot check tokens, so it learns from the answers of nodes.

use std::{sync::Arc, time::Duration};

use api::headers;
use axum::{
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use edge::responses::Payer;
use headroom::{Headroom, Lease, Pool, Use};
use ids::RegionId;
use parking_lot::Mutex;
use quick_cache::{Weighter, sync::Cache};
use tokio::time::Instant;

use crate::forward::is_success;

/// Number of credentials that are remembered. One that is forgotten costs a few requests to the nodes.
const CALLERS_MAX: usize = 4_096;
/// A longer credential counts as several, so that strangers cannot fill the memory.
const CREDENTIAL_BYTES: usize = 8 << 10;
/// Longer credentials are not remembered. No node accepts them.
const CREDENTIAL_BYTES_MAX: usize = edge::accept::HEAD_BYTES_MAX as usize;
/// For how long an answer tells which regions a tenant may use.
const REGIONS_TTL: Duration = Duration::from_secs(30);
/// Pause before a node is asked for them again that has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After this time, a node is asked again whether a credential is valid.
const PROOF_TTL: Duration = Duration::from_secs(30);

/// The sender of requests with one credential.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    /// Tells callers apart without their secret.
    pub(crate) id: u128,
    pub(crate) authorization: Option<HeaderValue>,
    /// The regions that its tenant is kept within; empty for all.
    regions: Mutex<Vec<RegionId>>,
    /// Until when no node needs to be asked for them.
    known_until: Mutex<Option<Instant>>,
    /// Held while a node is asked for them.
    pub(crate) asking: tokio::sync::Mutex<()>,
    /// When a node was last asked about the credential; `None` unless one has accepted it.
    proven_at: Mutex<Option<Instant>>,
}

/// The name under which a caller holds memory. A router knows no tenants, so credentials take turns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Account(u128);

impl Account {
    pub(crate) fn name(self) -> String {
        format!("{:x}", self.0)
    }
}

impl From<&Caller> for Account {
    fn from(caller: &Caller) -> Self {
        Self(caller.id)
    }
}

impl Payer for Account {
    fn lease(&self, of: Use) -> Lease {
        headroom::pool(of).lease(&self.name())
    }
}

impl Caller {
    pub(crate) fn regions(&self) -> Vec<RegionId> {
        self.regions.lock().clone()
    }

    pub(crate) fn knows_regions(&self) -> bool {
        self.known_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Records that a node was asked for the regions, and whether it has told.
    pub(crate) fn has_asked(&self, has_told: bool) {
        let until = Instant::now() + if has_told { REGIONS_TTL } else { RETRY_PAUSE };
        let mut known_until = self.known_until.lock();
        *known_until = known_until.max(Some(until));
    }

    /// Whether to ask a node about the credential. One that was valid stays so meanwhile, and only one request asks.
    pub(crate) fn begin_proof(&self) -> bool {
        let mut proven_at = self.proven_at.lock();
        let Some(at) = proven_at.as_mut() else { return true };
        let is_due = at.elapsed() >= PROOF_TTL;
        if is_due {
            *at = Instant::now();
        }
        is_due
    }

    /// Records what a node has said about the credential.
    pub(crate) fn set_proven(&self, is_valid: bool) {
        *self.proven_at.lock() = is_valid.then(Instant::now);
    }

    /// Learns from a node's response which regions the tenant may use, and removes that header.
    pub(crate) fn learn(&self, response: &mut Response) {
        let named = response.headers_mut().remove(headers::TENANT_REGIONS);
        if named.is_some() || is_success(response) {
            let numbers = named.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default().split(',');
            *self.regions.lock() = numbers.filter_map(|number| number.parse().ok().map(RegionId)).collect();
            self.has_asked(true);
        }
    }
}

#[derive(Clone)]
struct ByLength;

impl Weighter<Option<HeaderValue>, Arc<Caller>> for ByLength {
    fn weight(&self, credential: &Option<HeaderValue>, _: &Arc<Caller>) -> u64 {
        1 + (credential.as_ref().map_or(0, HeaderValue::len) / CREDENTIAL_BYTES) as u64
    }
}

/// The recent callers, by credential.
pub(crate) struct Callers {
    recent: Cache<Option<HeaderValue>, Arc<Caller>, ByLength>,
    /// The memory for requests whose credential no node has accepted. It is apart, so they keep no others out.
    strangers: Pool,
}

impl Callers {
    pub(crate) fn new() -> Self {
        let strangers = Headroom::new(Headroom::process().size() / 8).pool(Use::Requests);
        Self { recent: Cache::with_weighter(CALLERS_MAX, CALLERS_MAX as u64, ByLength), strangers }
    }

    /// A lease for a request that holds nothing yet.
    pub(crate) fn lease(&self, caller: &Caller) -> Lease {
        let (account, is_proven) = (Account::from(caller), caller.proven_at.lock().is_some());
        if is_proven { account.lease(Use::Requests) } else { self.strangers.lease(&account.name()) }
    }

    /// The sender of a request.
    pub(crate) fn get(&self, headers: &HeaderMap) -> Arc<Caller> {
        let mut authorization = headers.get(header::AUTHORIZATION).cloned();
        // The flag is part of the hash, and keeps the secret out of logs.
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        if let Some(caller) = self.recent.get(&authorization) {
            return caller;
        }
        // A copy, because the header keeps the whole buffer of its request alive.
        let mut authorization =
            authorization.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        let caller = Arc::new(Caller { id: rand::random(), authorization, ..Caller::default() });
        if caller.authorization.as_ref().is_none_or(|value| value.len() <= CREDENTIAL_BYTES_MAX) {
            self.recent.insert(caller.authorization.clone(), Arc::clone(&caller));
        }
        caller
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn strangers_take_no_memory_from_a_valid_credential() {
        let (callers, size) = (Callers::new(), Headroom::process().size());
        let (stranger, member) = (Caller::default(), Caller { id: 1, ..Caller::default() });
        let fits = |caller| callers.lease(caller).try_grow(1 << 20);
        let mut all = callers.lease(&stranger);
        assert!(all.try_grow(size) && !fits(&stranger) && !fits(&member));

        assert!(member.begin_proof());
        member.set_proven(true);
        assert!(fits(&member) && !member.begin_proof());
        member.set_proven(false);
        assert!(!fits(&member), "a revoked credential is a stranger's");
    }
}
