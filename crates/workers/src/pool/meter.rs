//! Applies the region's shares of the limits of queues, and reads what this node uses and wants of them.

use shares::{Kind, Meter, NotReady, Reading, Resource};

use super::Pool;
use crate::QueueKey;

impl QueueKey {
    /// What its limit counts in all regions together.
    #[must_use]
    pub fn resource(&self) -> Resource {
        Kind::Queue(self.queue.clone()).of(&self.tenant)
    }
}

impl Pool {
    /// Keeps a limited queue within the region's share, and reads its use. `None` if it has no limit.
    pub(super) fn apply_region_share(&self, key: &QueueKey) -> Option<Reading> {
        let waiting = self.matching.get()?.upgrade()?.waiting_in(key);
        let are_in_effect = self.region_shares.are_in_effect();
        // The share is read under this lock, so that an older one cannot replace it.
        let mut registry = self.registry.lock();
        let capacity = registry.capacity(key);
        let share = registry.shares.get_mut(key)?;
        let (before, limit) = (share.allowed(), share.configured().into());
        let is_used = waiting > 0 || capacity > 0 || share.claimed() > 0;
        let of_region = || if is_used { self.region_shares.share(&key.resource(), limit) } else { 0 };
        share.set_region_share(are_in_effect.then(of_region));
        if share.allowed() != before {
            self.changed.notify_one();
        }
        Some(share.reading(waiting, capacity))
    }
}

impl Meter for Pool {
    fn limited(&self) -> Vec<Resource> {
        self.registry.lock().shares.keys().map(QueueKey::resource).collect()
    }

    fn read(&self, Resource { tenant, kind }: &Resource) -> Result<Option<Reading>, NotReady> {
        let Kind::Queue(queue) = kind else { return Ok(None) };
        // Workers may still bring tasks that a former owner of the region has given them.
        if self.region_shares.acting_for() < self.timeouts.reconnect {
            return Err(NotReady);
        }
        Ok(self.apply_region_share(&QueueKey::new(tenant.clone(), queue.clone())))
    }
}
