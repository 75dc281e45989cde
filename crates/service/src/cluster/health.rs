//! Whether this node can serve requests.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use api::health::Readiness;
use consensus::{Group, has_quorum};
use ids::ShardId;
use machine::Read as _;

use super::Cluster;

impl Cluster {
    /// The shards that this node's readiness depends on: those that it hosts, and until it is first ready, also those
    /// of which it has no summary.
    ///
    /// The others are the concern of their own nodes. If they counted, one shard without a quorum, or one that is just
    /// being appended, would take all nodes out of their load balancer at once.
    fn needed_shards(&self) -> BTreeSet<ShardId> {
        let was_ready = self.was_ready.load(Ordering::Relaxed);
        let is_needed = |group: &&Group| {
            if !was_ready {
                return group.is_hosted() || !group.is_known();
            }
            group.is_hosted() && self.is_in_use(group)
        };
        self.node().groups().values().filter(is_needed).map(Group::shard).collect()
    }

    /// Whether requests can concern a shard. One that is being appended has no data yet. The shard must be known, or
    /// this would wait for another node.
    fn is_in_use(&self, group: &Group) -> bool {
        group.shard().0 < self.node().identity().shards || group.latest().shard().position.0 > 0
    }

    /// Whether a shard that may have data has no leader with a quorum, on this node or on others.
    pub fn has_lost_quorum(&self) -> bool {
        let ages = self.node().quorum_ages();
        let is_led = |group: &&Group| has_quorum(ages.get(&group.shard()).copied().flatten());
        let mut unled = self.node().groups().values().filter(|group| !is_led(group));
        unled.any(|group| !group.is_known() || self.is_in_use(group))
    }

    /// Whether the node is ready, and what works if it is not.
    pub fn readiness(&self) -> Readiness {
        let errors = self.not_ready();
        let (readable, writable) = self.readable_and_writable();
        Readiness { readable: Some(readable), writable: Some(writable), ..Readiness::new(errors) }
    }

    /// Reasons why the node is not ready; empty if it is.
    pub fn not_ready(&self) -> Vec<String> {
        let (status, needed) = (self.status(), self.needed_shards());
        let ages = self.node().quorum_ages().into_iter();
        let mut errors: Vec<String> = ages
            .filter(|(shard, age)| needed.contains(shard) && !has_quorum(*age))
            .map(|(shard, age)| match age {
                None => format!("shard {shard}: no leader"),
                Some(age) if age == Duration::MAX => format!("shard {shard}: its leader has no quorum"),
                Some(age) => {
                    format!("shard {shard}: its leader has had no quorum for {} s", age.as_secs())
                }
            })
            .collect();
        let founding = self.node().founding_shards().filter(|shard| needed.contains(shard));
        errors.extend(founding.map(|shard| format!("shard {shard}: being founded")));
        // Any question about an unknown shard would wait for another node.
        let groups = self.node().groups().values();
        let mut groups = groups.filter(|group| needed.contains(&group.shard()) && group.is_known());
        let gated = groups.clone().filter(|group| group.is_gated()).map(Group::shard);
        errors.extend(gated.map(|shard| format!("shard {shard}: being raised to feature level 4")));
        if groups.any(|group| group.is_owned() && !group.may_act()) {
            errors.push("waiting to learn whether the partner has taken over".to_owned());
        }
        if self.follower.is_behind() {
            errors.push(
                "waiting for the tokens, workflows and limits of the world: is its witness up?".to_owned(),
            );
        }
        errors.extend(status.broken.into_values());
        errors.extend(status.refused);
        errors.extend(status.writes_stopped.map(|reason| format!("writes: {reason}")));
        if status.joining {
            errors.push("joining: the node has yet to receive its shards".to_owned());
        }
        errors
            .extend(status.join_failure.map(|reason| format!("joining has failed and is retried: {reason}")));
        if status.draining {
            errors.push("draining: the node takes no new work, and may be about to stop".to_owned());
        }
        if errors.is_empty() && self.node().is_starting() {
            errors.push("starting: a shard that the node leads has not had its first tick".to_owned());
        }
        self.was_ready.fetch_or(errors.is_empty(), Ordering::Relaxed);
        errors
    }

    /// Whether this node can serve reads, and whether it can serve writes.
    pub fn readable_and_writable(&self) -> (bool, bool) {
        let (status, ages) = (self.status(), self.node().quorum_ages());
        let is_healthy = status.broken.is_empty() && status.refused.is_none();
        let is_led = |shard: &ShardId| has_quorum(ages.get(shard).copied().flatten());
        let readable = is_healthy && self.needed_shards().iter().all(is_led);
        (readable, readable && status.writes_stopped.is_none())
    }
}
