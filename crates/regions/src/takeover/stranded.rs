//! What a cluster that has lost its majority for good must save before it copies the owner again.

use std::collections::BTreeMap;

use ids::{ShardId, Timestamp};

use super::orphans::Parting;
use crate::{handle::Regions, link::RejoinPolicy};

impl Regions {
    /// Whether another cluster owns all shards and answers, so that this one may give up its data.
    pub fn has_owner_to_copy(&self) -> bool {
        let Some(partner) = self.partner.as_ref().filter(|partner| partner.rejoin == RejoinPolicy::Always)
        else {
            return false;
        };
        let is_another = |owner| owner != self.node.identity().cluster;
        self.node.groups().values().all(|group| partner.sole_owner(group).is_some_and(is_another))
    }

    /// For each shard that may have orphans on this node, the time since when. This needs no quorum. `None` if there is
    /// no owner to compare with.
    pub async fn orphans_without_quorum(&self) -> Option<BTreeMap<ShardId, Timestamp>> {
        let partner = self.partner.as_ref().filter(|_| self.has_owner_to_copy())?;
        let mut orphaned = BTreeMap::new();
        for (shard, group) in self.node.groups() {
            let since = match partner.parting_to_save(group).await.ok()? {
                Parting::Never | Parting::Idle => continue,
                Parting::At(since) => since,
                Parting::Unknown { .. } => Timestamp(0),
            };
            orphaned.insert(*shard, since);
        }
        Some(orphaned)
    }
}
