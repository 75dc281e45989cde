//! The shards that are being founded, and those among them that have lost their quorum before they were opened.
//!
//! Such a *stranded* shard is never founded again. Its founders may have committed entries and may return, and Raft's
//! messages name only the shard, so a second group would mix its log with theirs. Waiting loses nothing: no session
//! reaches a shard before [`Layout::shards`] counts it. It opens if they return, and a recovery drops it, under a new
//! cluster id that shuts them out. Until then it holds up only the shards with higher numbers.

use ids::{NodeId, ShardId};

use super::plan::{Census, Health};
use crate::Layout;

impl Census {
    /// Takes the stranded shards out, and returns them in order. Until they report, the other shards that are being
    /// founded weigh on their founders.
    pub(super) fn take_stranded(&mut self, layout: &Layout) -> Vec<ShardId> {
        let is_lost = |node: &&NodeId| {
            let state = self.nodes.get(*node);
            state.is_none_or(|node| node.health == Health::Dead || node.is_leaving && node.health.is_silent())
        };
        let mut stranded = Vec::new();
        for (shard, founders) in (layout.shards..).map(ShardId).zip(&layout.founding) {
            let mut state = self.shards.remove(&shard).unwrap_or_default();
            if state.voters.is_empty() {
                state.voters.clone_from(founders);
            }
            if state.is_led || 2 * state.voters.iter().filter(is_lost).count() < state.voters.len() {
                self.shards.insert(shard, state);
            } else {
                stranded.push(shard);
            }
        }
        stranded
    }

    /// Whether most voters of each new shard are in the cluster. Founders that return after their removal can elect a
    /// leader, but their disks may go at any time, so moves have to replace them before the shard takes sessions.
    pub(super) fn has_quorums_of_members(&self, layout: &Layout) -> bool {
        (layout.shards..layout.known_shards()).filter_map(|shard| self.shards.get(&ShardId(shard))).all(
            |state| {
                2 * state.voters.iter().filter(|node| self.nodes.contains_key(*node)).count()
                    > state.voters.len()
            },
        )
    }
}

impl Layout {
    /// This layout with only the new shards that can be opened: those before the first stranded one.
    pub(super) fn before_stranded(&self, stranded: &[ShardId]) -> Self {
        let mut layout = self.clone();
        if let Some(first) = stranded.first() {
            layout.founding.truncate(first.0.saturating_sub(self.shards).into());
        }
        layout
    }
}
