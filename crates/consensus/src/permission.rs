//! Permission to act for shards that another cluster might have taken over.

use std::time::Duration;

use ids::Epoch;

/// Until when a node may act for the shards that its cluster owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permission {
    /// A reading of [`crate::Clock::boot`].
    pub until: Duration,
    /// Until when no other cluster can take over. From then on, the node only keeps its calls in flight.
    pub certain_until: Duration,
    /// Until when the witness consents. That is later while the node lacks some of the world's state, which is all
    /// that it may propose meanwhile.
    pub consented_until: Duration,
    /// Until when the witness consents that the node acknowledges what no other cluster has.
    pub alone_until: Duration,
    /// The epoch for which it was given; `None` for all. Whoever becomes the owner of a shard again needs a new one.
    pub epoch: Option<Epoch>,
}

impl Permission {
    /// For a cluster that nobody replaces by itself.
    pub const UNLIMITED: Self = Self {
        until: Duration::MAX,
        certain_until: Duration::MAX,
        consented_until: Duration::MAX,
        ..Self::NONE
    };
    /// None at all.
    pub const NONE: Self = Self {
        until: Duration::ZERO,
        certain_until: Duration::ZERO,
        consented_until: Duration::ZERO,
        alone_until: Duration::ZERO,
        epoch: None,
    };

    /// Whether it is valid now for a shard in this epoch. In epoch 0, no other cluster has the shard.
    #[must_use]
    pub fn covers(self, epoch: Epoch, now: Duration) -> bool {
        epoch == Epoch(0) || self.epoch.is_none_or(|of| of == epoch) && now < self.until
    }

    /// Like [`Permission::covers`], for answers and new calls.
    #[must_use]
    pub fn is_certain(self, epoch: Epoch, now: Duration) -> bool {
        Self { until: self.until.min(self.certain_until), ..self }.covers(epoch, now)
    }

    /// Like [`Permission::covers`], for catching up with the world's state.
    #[must_use]
    pub fn consents(self, epoch: Epoch, now: Duration) -> bool {
        Self { until: self.consented_until, ..self }.covers(epoch, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_is_for_a_time_and_an_epoch() {
        let permission =
            Permission { until: Duration::from_secs(9), epoch: Some(Epoch(2)), ..Permission::NONE };
        let covers = |epoch, seconds| permission.covers(Epoch(epoch), Duration::from_secs(seconds));
        assert_eq!(
            [covers(1, 8), covers(2, 8), covers(3, 8), covers(2, 9), covers(0, 9)],
            [false, true, false, false, true]
        );
        assert!(Permission::UNLIMITED.covers(Epoch(7), Duration::from_secs(u64::MAX)));
        assert!(!Permission::NONE.covers(Epoch(1), Duration::ZERO));
    }
}
