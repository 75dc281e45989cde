//! What a router remembers about each credential. It cannot check tokens, so it learns from the answers of nodes.

use std::sync::{Arc, atomic::AtomicBool};

use api::headers;
use axum::{
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use ids::RegionId;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use crate::forward::is_success;

/// Number of credentials that are remembered. One that is forgotten costs a few requests to the nodes.
const CALLERS_MAX: usize = 4_096;
/// Longer credentials are not remembered, so that strangers cannot fill the memory.
const CREDENTIAL_BYTES_MAX: usize = 8 << 10;

/// The sender of requests with one credential.
#[derive(Debug, Default)]
pub(crate) struct Caller {
    /// Tells callers apart without their secret.
    pub(crate) id: u128,
    pub(crate) authorization: Option<HeaderValue>,
    /// The regions that its tenant is kept within; empty for all.
    regions: Mutex<Vec<RegionId>>,
    /// When the regions last had its workflows compared, if they have.
    pub(crate) compared: Mutex<Option<Compared>>,
    /// Held during a comparison.
    pub(crate) comparing: Arc<tokio::sync::Mutex<()>>,
    /// Whether a task waits to bring a workflow to a region that has missed it.
    pub(crate) is_catching_up: AtomicBool,
}

/// A comparison of a tenant's workflows between the regions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Compared {
    /// [`crate::topology::Topology::returns`] when it began.
    pub(crate) returns: u64,
    /// When the next one is due.
    pub(crate) next_at: Instant,
}

impl Caller {
    pub(crate) fn regions(&self) -> Vec<RegionId> {
        self.regions.lock().clone()
    }

    /// Learns from a node's response which regions the tenant may use, and removes that header.
    pub(crate) fn learn(&self, response: &mut Response) {
        let named = response.headers_mut().remove(headers::TENANT_REGIONS);
        if named.is_some() || is_success(response) {
            let numbers = named.as_ref().and_then(|value| value.to_str().ok()).unwrap_or_default().split(',');
            *self.regions.lock() = numbers.filter_map(|number| number.parse().ok().map(RegionId)).collect();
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
