//! How much would be lost with this cluster: the age of the oldest change that no other one is known to have.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use consensus::{Group, Node, Standing};
use ids::{ShardId, Timestamp};
use parking_lot::Mutex;
use proto::peer::{DescribeResponse, describe_response::Shard};
use tokio::time::Instant;

/// How precisely the age of an entry is known.
const MARK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of marks of a shard. Beyond that, every second one is dropped, and half as many are added.
const MARKS_MAX: usize = 1_024;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of samples recorded at once, after a pause.
const SAMPLES_MAX: u32 = 10;

/// The entries of the shards that this node leads for their owner.
pub(crate) struct RecoveryPoint {
    shards: Mutex<BTreeMap<ShardId, Unconfirmed>>,
    sampled_at: Mutex<Option<Instant>>,
    /// Receives every sample, with its time.
    record: Box<dyn Fn(Timestamp, Duration) + Send + Sync>,
}

/// The entries of a shard that no other cluster is known to have.
#[derive(Debug, Default)]
struct Unconfirmed {
    /// Positions that the shard had reached, and when. Only the first is known to be in another cluster.
    marks: VecDeque<(u64, Instant)>,
    /// Shortest time between them.
    interval: Duration,
    /// The least age since the last sample.
    age: Option<Duration>,
}

impl Unconfirmed {
    fn mark(&mut self, position: u64, now: Instant) {
        if self.marks.is_empty() {
            // Nothing is known about the entries so far.
            self.marks.push_back((0, now));
        }
        let are_many = self.marks.len() > 2;
        match self.marks.back_mut() {
            Some(last) if last.0 == position => last.1 = now,
            Some(last) if are_many && now.saturating_duration_since(last.1) < self.interval => {}
            _ => self.marks.push_back((position, now)),
        }
        if self.marks.len() > MARKS_MAX {
            self.interval = 2 * self.interval.max(MARK_INTERVAL);
            let mut keep = false;
            self.marks.retain(|_| {
                keep = !keep;
                keep
            });
        }
    }

    /// Another cluster has all entries up to a position. `behind` is its distance in shard time, which includes pauses
    /// between entries.
    fn confirm(&mut self, position: u64, behind: Duration, now: Instant) {
        while self.marks.get(1).is_some_and(|mark| mark.0 <= position) {
            self.marks.pop_front();
        }
        if self.marks.len() < 2 {
            self.interval = Duration::ZERO;
        }
        // The missing entries may be from before this node led the shard.
        if self.marks.len() > 1
            && let Some(first) = self.marks.front_mut().filter(|first| first.0 == 0)
        {
            first.1 = now.checked_sub(behind).unwrap_or(now);
        }
    }

    /// The age of the oldest entry that is not confirmed, at most [`MARK_INTERVAL`] too high.
    fn age(&self, now: Instant) -> Duration {
        let oldest = self.marks.front().filter(|_| self.marks.len() > 1);
        oldest.map_or(Duration::ZERO, |(_, at)| now.saturating_duration_since(*at))
    }
}

impl RecoveryPoint {
    pub(crate) fn new(record: impl Fn(Timestamp, Duration) + Send + Sync + 'static) -> Self {
        Self { shards: Mutex::default(), sampled_at: Mutex::default(), record: Box::new(record) }
    }

    fn mark(&self, node: &Node) {
        let mut shards = self.shards.lock();
        for (id, group) in node.groups() {
            // Even without permission to act: what it had added then is still at risk.
            if group.leads() && group.is_owned() {
                // Ticks put nothing at risk. A refused entry may have named a position that the shard has not reached.
                let changed = group.activity().changed_position.min(group.standing().lineage.position);
                shards.entry(*id).or_default().mark(changed.0, Instant::now());
            } else {
                shards.remove(id);
            }
        }
    }

    /// Records what a node of another cluster has.
    pub(crate) fn heard(&self, node: &Node, described: &DescribeResponse) {
        let (mut shards, now) = (self.shards.lock(), Instant::now());
        for copy in &described.shards {
            let Some(id) = u16::try_from(copy.shard).ok().map(ShardId) else { continue };
            let (Some(shard), Some(group)) = (shards.get_mut(&id), node.groups().get(&id)) else {
                continue;
            };
            let (position, behind) = shared(copy, group);
            shard.confirm(position, behind, now);
            let age = shard.age(now);
            shard.age = Some(shard.age.map_or(age, |least| least.min(age)));
        }
    }

    /// Records the ages once for every second since the last call.
    pub(crate) fn sample(&self, node: &Node) {
        let (at, now) = (node.clock().wall(), Instant::now());
        let seconds = {
            let mut sampled_at = self.sampled_at.lock();
            let elapsed = sampled_at.map_or(SAMPLE_INTERVAL, |last| now.saturating_duration_since(last));
            if elapsed < SAMPLE_INTERVAL {
                return;
            }
            *sampled_at = Some(now);
            u32::try_from(elapsed.as_secs()).unwrap_or(SAMPLES_MAX).min(SAMPLES_MAX)
        };
        for shard in self.shards.lock().values_mut() {
            // If no other cluster has answered, the age has grown meanwhile.
            let (age, growth) = shard
                .age
                .take()
                .map_or_else(|| (shard.age(now), SAMPLE_INTERVAL), |age| (age, Duration::ZERO));
            for second in 0..seconds {
                (self.record)(at, age.saturating_sub(growth * second));
            }
        }
    }
}

/// Up to where a copy has the entries of this cluster, and by how much shard time it is behind.
fn shared(copy: &Shard, group: &Group) -> (u64, Duration) {
    let Standing { lineage, now, .. } = group.standing();
    let position = if copy.epoch == lineage.epoch.0 && copy.begin == lineage.begin.0 {
        copy.position
    } else {
        // It has not followed the last change of the owner yet. What it has beyond that is its own.
        copy.position.min(lineage.begin.0.saturating_sub(1))
    };
    (position, Duration::from_micros(now.0.saturating_sub(copy.now)))
}

/// Keeps track of when entries were added, until the node stops.
pub(crate) async fn mark(recovery_point: Arc<RecoveryPoint>, node: Arc<Node>) {
    loop {
        recovery_point.mark(&node);
        tokio::time::sleep(MARK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_oldest_entry_that_no_other_cluster_has() {
        let (mut shard, began) = (Unconfirmed::default(), Instant::now());
        let at = |tenths: u64| began + Duration::from_millis(100 * tenths);
        // One entry a second, which is followed by nine moments without any.
        for tenth in 0..=100 {
            shard.mark(tenth / 10, at(tenth));
        }
        shard.confirm(7, Duration::ZERO, at(100));
        // Entry 8 was added between 7.9 and 8 seconds.
        assert_eq!(shard.age(at(100)), Duration::from_millis(2_100));
        shard.confirm(10, Duration::ZERO, at(100));
        assert_eq!(shard.age(at(200)), Duration::ZERO);
    }

    #[test]
    fn entries_from_before_this_node_led_the_shard_count() {
        let (mut shard, began) = (Unconfirmed::default(), Instant::now());
        let now = began + Duration::from_secs(100);
        shard.mark(50, now);
        assert_eq!(shard.age(now + Duration::from_secs(2)), Duration::from_secs(2));
        shard.confirm(40, Duration::from_secs(60), now);
        assert_eq!(shard.age(now), Duration::from_secs(60));
        shard.confirm(45, Duration::from_secs(10), now);
        assert_eq!(shard.age(now), Duration::from_secs(10));
        shard.confirm(50, Duration::ZERO, now);
        assert_eq!(shard.age(now), Duration::ZERO);
    }

    #[test]
    fn long_outages_take_little_memory() {
        let (mut shard, began) = (Unconfirmed::default(), Instant::now());
        for tenth in 0..100_000 {
            shard.mark(tenth, began + Duration::from_millis(100 * tenth));
        }
        assert!(shard.marks.len() <= MARKS_MAX);
        let now = began + Duration::from_secs(10_000);
        assert_eq!(shard.age(now), Duration::from_secs(10_000));
        shard.confirm(50_000, Duration::ZERO, now);
        let age = shard.age(now).as_secs();
        assert!((5_000..5_100).contains(&age), "{age}");
    }
}
