//! Request rate limits per minute, by tenant and by client address.
//!
//! Each limit is a bucket that holds one minute's worth of requests and refills steadily (GCRA, by the library
//! `governor`). Buckets are per node: with several nodes, a client has as many buckets. Responses report their
//! state in `RateLimit-Policy` and `RateLimit` (draft-ietf-httpapi-ratelimit-headers-10), gRPC in metadata of the
//! same names.

use std::{collections::HashMap, hash::Hash, net::IpAddr, num::NonZeroU32, sync::Arc, time::Duration};

use axum::http::HeaderMap;
use governor::{
    Quota, RateLimiter,
    clock::{Clock as _, DefaultClock},
    middleware::StateInformationMiddleware,
    state::keyed::DefaultKeyedStateStore,
};
use parking_lot::Mutex;

use crate::{
    config,
    error::{self, ApiError},
};

const MINUTE: Duration = Duration::from_secs(60);
/// Number of keys beyond which full buckets are evicted.
const KEYS_MAX: usize = 10_000;

/// Limits how many requests per tenant wait for events. Each occupies a stream and memory for as long as the
/// client likes.
#[derive(Debug)]
pub(crate) struct WaitLimit {
    of_tenant: Arc<Mutex<HashMap<String, usize>>>,
    max: usize,
}

/// Permit for one waiting request, released on drop.
#[derive(Debug)]
pub(crate) struct WaitPermit {
    of_tenant: Arc<Mutex<HashMap<String, usize>>>,
    tenant: String,
}

impl WaitLimit {
    pub(crate) fn new(max: usize) -> Self {
        Self { of_tenant: Arc::default(), max }
    }

    /// Acquires a permit for a waiting request.
    ///
    /// # Errors
    ///
    /// The tenant already has the maximum number of waiting requests.
    pub(crate) fn acquire(&self, tenant: &str) -> Result<WaitPermit, ApiError> {
        let mut of_tenant = self.of_tenant.lock();
        let count = of_tenant.entry(tenant.to_owned()).or_default();
        if *count >= self.max {
            let detail = format!(
                "tenant {tenant} already has {} waiting requests (streams, and starts with a wait time)",
                self.max
            );
            return Err(ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::OVERLOADED, detail) });
        }
        *count += 1;
        Ok(WaitPermit { of_tenant: Arc::clone(&self.of_tenant), tenant: tenant.to_owned() })
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        let mut of_tenant = self.of_tenant.lock();
        if let Some(count) = of_tenant.get_mut(&self.tenant) {
            *count -= 1;
            if *count == 0 {
                of_tenant.remove(&self.tenant);
            }
        }
    }
}

type Buckets<K> = RateLimiter<K, DefaultKeyedStateStore<K>, DefaultClock, StateInformationMiddleware>;

/// The buckets of this node.
#[derive(Debug)]
pub(crate) struct Limits {
    tenants: Option<Limit<String>>,
    addresses: Option<Limit<IpAddr>>,
}

#[derive(Debug)]
struct Limit<K: Hash + Eq + Clone> {
    name: &'static str,
    per_minute: NonZeroU32,
    buckets: Buckets<K>,
}

/// State of one bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketState {
    name: &'static str,
    per_minute: u32,
    left: u32,
    /// Time until the bucket is full or, if it is empty, until it admits a request.
    wait: Duration,
}

impl BucketState {
    fn policy(&self) -> String {
        format!("\"{}\";q={};w={}", self.name, self.per_minute, MINUTE.as_secs())
    }

    fn quota(&self) -> String {
        let seconds = self.wait.as_secs() + u64::from(self.wait.subsec_nanos() > 0);
        format!("\"{}\";r={};t={seconds}", self.name, self.left)
    }

    fn refusal(&self) -> ApiError {
        let Self { name, per_minute, .. } = self;
        let detail = format!("exceeded the limit of {per_minute} requests per minute per {name}");
        let ms = u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX).max(1);
        ApiError { retry_after_ms: Some(ms), ..ApiError::new(error::RATE_LIMITED, detail) }
    }
}

/// State of the buckets that one request took from. If the request is refused, the last one is empty.
#[derive(Debug)]
pub(crate) struct BucketStates {
    buckets: Vec<BucketState>,
    is_refused: bool,
}

impl BucketStates {
    /// The error to return, if the request is refused.
    pub(crate) fn refusal(&self) -> Option<ApiError> {
        self.buckets.last().filter(|_| self.is_refused).map(BucketState::refusal)
    }

    /// Adds the rate limit headers.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        if self.buckets.is_empty() {
            return;
        }
        let list =
            |part: fn(&BucketState) -> String| self.buckets.iter().map(part).collect::<Vec<_>>().join(", ");
        for (name, value) in
            [("ratelimit-policy", list(BucketState::policy)), ("ratelimit", list(BucketState::quota))]
        {
            if let Ok(value) = value.parse() {
                headers.insert(name, value);
            }
        }
    }
}

impl Limits {
    pub(crate) fn new(of: &config::Limits) -> Self {
        Self {
            tenants: Limit::new("tenant", of.per_tenant_per_minute),
            addresses: Limit::new("address", of.per_address_per_minute),
        }
    }

    /// Takes one request from the buckets of the address and the tenant, as far as they are known.
    pub(crate) fn take(&self, address: Option<IpAddr>, tenant: Option<&str>) -> BucketStates {
        let of_address = || Some(self.addresses.as_ref()?.take(&address?));
        let of_tenant = || Some(self.tenants.as_ref()?.take(&tenant?.to_owned()));
        let mut states = BucketStates { buckets: Vec::new(), is_refused: false };
        // A request refused by one bucket takes nothing from the next.
        for take in [&of_address as &dyn Fn() -> Option<Result<BucketState, BucketState>>, &of_tenant] {
            match take() {
                None => {}
                Some(Ok(state)) => states.buckets.push(state),
                Some(Err(state)) => {
                    states.buckets.push(state);
                    states.is_refused = true;
                    break;
                }
            }
        }
        states
    }
}

impl<K: Hash + Eq + Clone> Limit<K> {
    fn new(name: &'static str, per_minute: Option<NonZeroU32>) -> Option<Self> {
        let per_minute = per_minute?;
        let buckets = RateLimiter::keyed(Quota::per_minute(per_minute)).with_middleware();
        Some(Self { name, per_minute, buckets })
    }

    fn take(&self, key: &K) -> Result<BucketState, BucketState> {
        if self.buckets.len() > KEYS_MAX {
            self.buckets.retain_recent();
        }
        let state =
            |left: u32, wait| BucketState { name: self.name, per_minute: self.per_minute.get(), left, wait };
        match self.buckets.check_key(key) {
            Ok(now) => {
                let left = now.remaining_burst_capacity();
                let taken = self.per_minute.get().saturating_sub(left);
                Ok(state(left, MINUTE * taken / self.per_minute.get()))
            }
            Err(until) => Err(state(0, until.wait_time_from(DefaultClock::default().now()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_are_limited_per_tenant() {
        let limit = WaitLimit::new(2);
        let first = limit.acquire("a").unwrap();
        let _second = limit.acquire("a").unwrap();
        let refused = limit.acquire("a").unwrap_err();
        assert_eq!((refused.code, refused.retry_after_ms), (error::OVERLOADED, Some(1_000)));
        let _other = limit.acquire("b").unwrap();
        drop(first);
        let _third = limit.acquire("a").unwrap();
    }

    #[test]
    fn rate_limit_headers_report_the_remaining_quota() {
        let of = config::Limits { per_tenant_per_minute: NonZeroU32::new(3), per_address_per_minute: None };
        let limits = Limits::new(&of);
        let here = Some(IpAddr::from([127, 0, 0, 1]));
        let unlimited = limits.take(here, None);
        assert!(unlimited.buckets.is_empty() && unlimited.refusal().is_none(), "there is no such limit");
        let headers = headers_of(&limits.take(here, Some("a")));
        assert_eq!(headers, ["\"tenant\";q=3;w=60", "\"tenant\";r=2;t=20"]);
        for left in [1, 0] {
            assert_eq!(limits.take(here, Some("a")).buckets[0].left, left);
        }
        let refused = limits.take(here, Some("a"));
        assert!(headers_of(&refused)[1].starts_with("\"tenant\";r=0;t="), "{refused:?}");
        let wait = refused.buckets[0].wait;
        assert!(wait > Duration::from_secs(15) && wait <= Duration::from_secs(20), "{refused:?}");
        assert_eq!(refused.refusal().unwrap().code, error::RATE_LIMITED);
        assert!(limits.take(here, Some("b")).refusal().is_none(), "another tenant has its own bucket");
    }

    #[test]
    fn requests_refused_by_address_are_not_charged_to_the_tenant() {
        let of = config::Limits {
            per_tenant_per_minute: NonZeroU32::new(3),
            per_address_per_minute: NonZeroU32::new(1),
        };
        let limits = Limits::new(&of);
        let [one, other] = [1, 2].map(|last| Some(IpAddr::from([127, 0, 0, last])));
        let headers = headers_of(&limits.take(one, Some("a")));
        assert_eq!(headers[0], "\"address\";q=1;w=60, \"tenant\";q=3;w=60");
        assert_eq!(headers[1], "\"address\";r=0;t=60, \"tenant\";r=2;t=20");
        let refused = limits.take(one, Some("a"));
        assert!(refused.refusal().unwrap().detail.contains("address"), "{refused:?}");
        let after = limits.take(other, Some("a"));
        assert!(after.refusal().is_none());
        assert_eq!(after.buckets[1].left, 1, "the refused request took none");
    }

    fn headers_of(states: &BucketStates) -> [String; 2] {
        let mut headers = HeaderMap::new();
        states.add_headers(&mut headers);
        ["ratelimit-policy", "ratelimit"].map(|name| headers[name].to_str().unwrap().to_owned())
    }
}
