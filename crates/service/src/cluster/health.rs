//! Whether this node can serve requests.

use std::time::Duration;

use api::health::Readiness;
use consensus::has_quorum;

use super::Cluster;

impl Cluster {
    /// Whether the node is ready, and what works if it is not.
    pub fn readiness(&self) -> Readiness {
        let errors = self.not_ready();
        let (readable, writable) = self.readable_and_writable();
        Readiness { readable: Some(readable), writable: Some(writable), ..Readiness::new(errors) }
    }

    /// Reasons why the node is not ready; empty if it is.
    pub fn not_ready(&self) -> Vec<String> {
        let status = self.status();
        let ages = self.node().quorum_ages().into_iter().filter(|(_, age)| !has_quorum(*age));
        let mut errors: Vec<String> = ages
            .map(|(shard, age)| match age {
                None => format!("shard {shard}: no leader"),
                Some(age) if age == Duration::MAX => format!("shard {shard}: its leader has no quorum"),
                Some(age) => {
                    format!("shard {shard}: its leader has had no quorum for {} s", age.as_secs())
                }
            })
            .collect();
        errors.extend(self.node().founding_shards().map(|shard| format!("shard {shard}: being founded")));
        let gated = self.node().gated_shards();
        errors.extend(gated.map(|shard| format!("shard {shard}: being raised to feature level 4")));
        if self.node().groups().values().any(|group| group.is_owned() && !group.may_act()) {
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
            errors.push("joining: the node is not yet a voter of every shard".to_owned());
        }
        errors
            .extend(status.join_failure.map(|reason| format!("joining has failed and is retried: {reason}")));
        if status.draining {
            errors.push("draining: the node takes no new work, and may be about to stop".to_owned());
        }
        if errors.is_empty() && self.node().is_starting() {
            errors.push("starting: a shard that the node leads has not had its first tick".to_owned());
        }
        errors
    }

    /// Whether this node can serve reads, and whether it can serve writes.
    pub fn readable_and_writable(&self) -> (bool, bool) {
        let (status, ages) = (self.status(), self.node().quorum_ages());
        let is_healthy = status.broken.is_empty() && status.refused.is_none();
        let readable = is_healthy && ages.into_values().all(has_quorum);
        (readable, readable && status.writes_stopped.is_none())
    }
}
