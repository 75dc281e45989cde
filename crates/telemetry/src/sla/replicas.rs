//! Brings this node's replicas up to date for a report, and tells how far that has worked.

use std::{collections::BTreeMap, time::Duration};

use consensus::{Group, Node, has_quorum};
use futures_util::future::join_all;
use ids::ShardId;
use tokio::time::{Instant, sleep};

/// How long a replica may take to catch up with a leader that has a quorum.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a report waits for a shard to get a quorum, as after a transfer of its leadership.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(500);
/// How long after its last tick a shard without a leader may merely be electing one.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(25);

/// Why a replica may lack something that its shard has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lack {
    /// No leader with a quorum is known, so the shard is down as far as this node can tell.
    NoQuorum,
    /// It has stopped, or is being repaired.
    Broken,
    /// It is still receiving what the others have.
    Behind,
}

/// The replicas that are not known to be up to date.
#[derive(Debug)]
pub(super) struct Lacks(BTreeMap<ShardId, Lack>);

impl Lacks {
    /// Waits until every replica has all that was acknowledged before the call, or cannot get it soon.
    pub(super) async fn after_catching_up(node: &Node) -> Self {
        let groups = node.groups().values();
        let lacks = groups.map(|group| async move { Some((group.shard(), catch_up(node, group).await?)) });
        Self(join_all(lacks).await.into_iter().flatten().collect())
    }

    /// Whether missing ticks say something about the shard, and not just about this replica.
    pub(super) fn shows_ticks(&self, shard: ShardId) -> bool {
        self.0.get(&shard).is_none_or(|lack| *lack == Lack::NoQuorum)
    }

    /// A sentence for each kind of lack, with the shards that have it.
    pub(super) fn describe(&self) -> Vec<(Lack, String)> {
        let mut shards: BTreeMap<Lack, Vec<String>> = BTreeMap::new();
        for (shard, lack) in &self.0 {
            shards.entry(*lack).or_default().push(shard.to_string());
        }
        let describe = |(lack, shards): (Lack, Vec<String>)| {
            let shards =
                format!("{} {}", if shards.len() == 1 { "shard" } else { "shards" }, shards.join(", "));
            let cause = match lack {
                Lack::NoQuorum => "knows no leader with a quorum for",
                Lack::Broken => "has no intact replica of",
                Lack::Behind => "has not caught up with",
            };
            (lack, format!("this node {cause} {shards}, so its figures may be incomplete"))
        };
        shards.into_iter().map(describe).collect()
    }
}

async fn catch_up(node: &Node, group: &Group) -> Option<Lack> {
    if group.broken().is_some() {
        return Some(Lack::Broken);
    }
    let began = Instant::now();
    let current = async {
        // Boxed, because the future of Raft is large.
        while Box::pin(group.linearize()).await.is_err() {
            sleep(POLL).await;
        }
    };
    let hopeless = async {
        sleep(QUORUM_TIMEOUT).await;
        let has_just_ticked = || group.activity().ticked.is_some_and(|at| at.elapsed() < ELECTION_TIMEOUT);
        while has_just_ticked() || has_quorum(node.quorum_ages().remove(&group.shard()).flatten()) {
            if began.elapsed() >= CATCH_UP_TIMEOUT {
                return Lack::Behind;
            }
            sleep(POLL).await;
        }
        // A node hears from no leader until it has been admitted.
        if node.status().joining { Lack::Behind } else { Lack::NoQuorum }
    };
    tokio::select! {
        biased;
        () = current => None,
        lack = hopeless => Some(lack),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shard_without_a_quorum_is_down_if_its_replica_gets_no_ticks() {
        let lacks = [(0, Lack::NoQuorum), (1, Lack::Behind), (2, Lack::NoQuorum), (3, Lack::Broken)];
        let lacks = Lacks(lacks.map(|(shard, lack)| (ShardId(shard), lack)).into());
        assert_eq!([0, 1, 3, 4].map(|shard| lacks.shows_ticks(ShardId(shard))), [true, false, false, true]);
        let expected =
            "this node knows no leader with a quorum for shards 0, 2, so its figures may be incomplete";
        assert_eq!(lacks.describe()[0], (Lack::NoQuorum, expected.to_owned()));
    }
}
