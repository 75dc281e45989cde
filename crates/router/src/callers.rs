//! What a router remembers about each credential. It cannot check tokens, so it learns from the answers of nodes.

use std::{sync::Arc, time::Duration};

use api::headers;
use axum::{
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use edge::responses::Payer;
use headroom::{Lease, Use};
use ids::RegionId;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use crate::forward::is_success;

/// Number of credentials that are remembered. One that is forgotten costs a few requests to the nodes.
const CALLERS_MAX: usize = 4_096;
/// Longer credentials are not remembered, so that strangers cannot fill the memory.
const CREDENTIAL_BYTES_MAX: usize = 8 << 10;
/// For how long an answer tells which regions a tenant may use.
const REGIONS_TTL: Duration = Duration::from_secs(30);
/// Pause before a node is asked for them again that has not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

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

/// The recent callers, by credential.
pub(crate) struct Callers(Cache<Option<HeaderValue>, Arc<Caller>>);

impl Callers {
    pub(crate) fn new() -> Self {
        Self(Cache::new(CALLERS_MAX))
    }

    /// The sender of a request.
    pub(crate) fn get(&self, headers: &HeaderMap) -> Arc<Caller> {
        let mut authorization = headers.get(header::AUTHORIZATION).cloned();
        // The flag is part of the hash, and keeps the secret out of logs.
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        if let Some(caller) = self.0.get(&authorization) {
            return caller;
        }
        // A copy, because the header keeps the whole buffer of its request alive.
        let mut authorization =
            authorization.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));
        let caller = Arc::new(Caller { id: rand::random(), authorization, ..Caller::default() });
        if caller.authorization.as_ref().is_none_or(|value| value.len() <= CREDENTIAL_BYTES_MAX) {
            self.0.insert(caller.authorization.clone(), Arc::clone(&caller));
        }
        caller
    }
}
