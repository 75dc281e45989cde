//! The rate of a tenant's starts, as a leaky bucket that holds one minute's worth.
//!
//! It is filled from the tallies, so it has the starts of all nodes, and nodes need not share out the rate. The buckets
//! of regions leak in proportion to their levels, and so together like one.

use std::time::Duration;

use tokio::time::Instant;

/// What one start adds to the level. With the microseconds of a minute, the limit is what leaks in each of them.
const START: u128 = 60_000_000;
/// Regions tell each other their levels in this many parts of a start.
pub(super) const PARTS: u64 = 1_000;

/// One node's view of a tenant's recent starts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bucket {
    level: u128,
    per_minute: u128,
    /// The tenant's count of starts when it was last read, and when that was.
    seen: (u64, Instant),
}

impl Bucket {
    /// An empty bucket.
    pub(super) fn new(started: u64, now: Instant) -> Self {
        Self { level: 0, per_minute: 1, seen: (started, now) }
    }

    /// Adds the starts since the last call, and lets the time since then pass. `elsewhere` is the level of the other
    /// regions, in [`PARTS`].
    pub(super) fn advance(&mut self, per_minute: u64, (started, elsewhere): (u64, u64), now: Instant) {
        let (before, at) = std::mem::replace(&mut self.seen, (started, now));
        self.per_minute = per_minute.max(1).into();
        self.level += u128::from(started.saturating_sub(before)) * START;
        let mut leaked = now.saturating_duration_since(at).as_micros().saturating_mul(self.per_minute);
        if elsewhere > 0 {
            let own = u128::from(self.parts());
            leaked = leaked.saturating_mul(own).div_ceil(own + u128::from(elsewhere));
        }
        // It may overflow, so that nodes that have admitted the same last start pay for that afterwards.
        self.level = self.level.saturating_sub(leaked).min(2 * self.per_minute * START);
    }

    /// Number of starts in it.
    pub(super) fn used(&self) -> u64 {
        u64::try_from(self.level.div_ceil(START)).unwrap_or(u64::MAX)
    }

    /// Its level in [`PARTS`].
    pub(super) fn parts(&self) -> u64 {
        u64::try_from(self.level.div_ceil(START / u128::from(PARTS))).unwrap_or(u64::MAX)
    }

    /// Time until it holds no more than this many starts.
    pub(super) fn until(&self, starts: u64) -> Duration {
        let excess = self.level.saturating_sub(u128::from(starts) * START);
        Duration::from_micros(u64::try_from(excess.div_ceil(self.per_minute)).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_admit_at_the_same_time_keep_to_one_rate_together() {
        let (begin, mut started) = (Instant::now(), 0);
        let mut nodes = [Bucket::new(0, begin); 3];
        // Each is asked 200 times as often as the limit allows, and sees the others' starts only in the next round.
        for round in 1..=24_000 {
            let (now, known) = (begin + Duration::from_millis(25) * round, started);
            for node in &mut nodes {
                node.advance(12, (known, 0), now);
                started += u64::from(node.used() < 12);
            }
        }
        assert!((130..=135).contains(&started), "{started}: expected a full bucket and ten minutes' worth");
    }

    #[test]
    fn the_buckets_of_regions_leak_together_like_one() {
        let (begin, started) = (Instant::now(), [1, 2, 9]);
        let mut regions = [Bucket::new(0, begin); 3];
        for round in 0..=150 {
            let levels = regions.map(|bucket| bucket.parts());
            for (idx, bucket) in regions.iter_mut().enumerate() {
                let elsewhere = levels.iter().sum::<u64>() - levels[idx];
                bucket.advance(12, (started[idx], elsewhere), begin + Duration::from_millis(200) * round);
            }
        }
        let level: u64 = regions.iter().map(Bucket::parts).sum();
        assert!(level.abs_diff(6 * PARTS) < 10, "{level}: half of 12 starts leak in half a minute");
    }

    #[test]
    fn a_full_bucket_says_when_it_has_room() {
        let begin = Instant::now();
        let mut bucket = Bucket::new(7, begin);
        bucket.advance(3, (10, 0), begin + Duration::from_secs(5));
        assert_eq!((bucket.used(), bucket.until(2).as_secs(), bucket.until(0).as_secs()), (3, 15, 55));
        bucket.advance(3, (10, 0), begin + Duration::from_secs(20));
        assert_eq!(bucket.used(), 2);
    }
}
