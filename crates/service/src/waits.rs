//! The limit on requests that wait.

use std::{collections::HashMap, sync::Arc};

use api::error::{self, ApiError};
use headroom::{FREE_BYTES, Lease, Use};
use parking_lot::Mutex;

/// Limits how many requests per tenant wait for events. Each occupies a stream and memory for as long as the
/// client likes.
#[derive(Debug, Clone)]
pub struct WaitLimit {
    of_tenant: Arc<Mutex<HashMap<String, usize>>>,
    max: usize,
}

/// Permit for one waiting request, released on drop.
#[derive(Debug)]
pub struct WaitPermit {
    of_tenant: Arc<Mutex<HashMap<String, usize>>>,
    tenant: String,
    /// The memory in which a large response is built.
    memory: Option<Lease>,
}

impl WaitPermit {
    /// Takes the memory for building the response, if there is room now.
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        if bytes > FREE_BYTES {
            self.memory = headroom::pool(Use::Responses).try_reserve(&self.tenant, bytes);
        }
        bytes <= FREE_BYTES || self.memory.is_some()
    }

    /// Waits for that memory. The work of the request is done, so refusing it would make its client pay twice.
    pub(crate) async fn reserve(&mut self, bytes: usize) {
        if bytes > FREE_BYTES {
            let new = || headroom::pool(Use::Responses).lease(&self.tenant);
            self.memory.get_or_insert_with(new).grow_to(bytes).await;
        }
    }
}

impl WaitLimit {
    /// Allows each tenant `max` waiting requests. Clones share the count.
    pub fn new(max: usize) -> Self {
        Self { of_tenant: Arc::default(), max }
    }

    /// The same limit with a count of its own.
    #[must_use]
    pub(crate) fn separate(&self) -> Self {
        Self::new(self.max)
    }

    /// Acquires a permit for a waiting request.
    ///
    /// # Errors
    ///
    /// The tenant already has the maximum number of waiting requests.
    pub fn acquire(&self, tenant: &str) -> Result<WaitPermit, ApiError> {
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
        Ok(WaitPermit { of_tenant: Arc::clone(&self.of_tenant), tenant: tenant.to_owned(), memory: None })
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
}
