//! The limit on the number of a tenant's workflows.
//!
//! Counting them for each new name would make applying many take quadratic time. So after a count, a node admits a
//! part of the room that is left without counting again. Each further node can exceed the limit by that part.

use std::collections::HashMap;

use api::{ApiError, Result, error};
use parking_lot::Mutex;

/// Number of parts into which the room is divided.
const PARTS: usize = 64;

pub(super) struct Room {
    limit: usize,
    /// For each tenant, the number of new names that need no count.
    uncounted: Mutex<HashMap<String, usize>>,
}

impl Room {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, uncounted: Mutex::default() }
    }

    /// Admits a new name. `count` counts the workflows that the tenant has.
    pub(super) fn take(&self, tenant: &str, count: impl FnOnce() -> Result<usize>) -> Result<()> {
        if let Some(left) = self.uncounted.lock().get_mut(tenant).filter(|left| **left > 0) {
            *left -= 1;
            return Ok(());
        }
        let (used, limit) = (count()?, self.limit);
        if used >= limit {
            let detail =
                format!("the tenant has {used} workflows, and the limit is {limit}; delete one first");
            return Err(ApiError::new(error::TOO_LARGE, detail));
        }
        self.uncounted.lock().insert(tenant.to_owned(), (limit - used) / PARTS);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_admits_exactly_the_limit_and_seldom_counts() {
        let (room, mut counts) = (Room::new(100_000), 0);
        for used in 0..100_000 {
            let count = || {
                counts += 1;
                Ok(used)
            };
            room.take("t", count).unwrap();
        }
        assert!(counts < 1_000, "{counts}");
        let refused = room.take("t", || Ok(100_000)).unwrap_err();
        assert!(refused.detail.contains("the limit is 100000"), "{refused}");
        room.take("other", || Ok(0)).unwrap();
        room.take("t", || Ok(99_999)).unwrap();
    }
}
