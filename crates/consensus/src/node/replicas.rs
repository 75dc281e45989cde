//! Starts the replicas of a node, and decides which of them need a [repair](crate::group::repair).

use std::collections::BTreeMap;

use ids::ShardId;

use super::{Error, Node, disk};
use crate::{
    Group, Layout,
    group::{
        repair::Damage,
        replica::{Halted, Host, StartError},
        retire::finish_retirement,
    },
    groups::CATALOG,
    raft::{LogStore, records},
};

/// The error of a node that cannot start without a replica.
fn beyond_repair(shard: ShardId, reason: &str) -> Error {
    let advice = "if other nodes have the data, replace this node; otherwise, restore a backup";
    Error::Raft { shard, reason: format!("{reason}: {advice}") }
}

/// Whether an error comes from the machine and not from the data, which must then not be discarded. `RocksDB` and
/// openraft pass on only the text of a cause.
pub(super) fn is_transient(error: &str) -> bool {
    const CAUSES: [&str; 7] = [
        "No space left on device",
        "NoSpace",
        "quota exceeded",
        "Too many open files",
        "Cannot allocate memory",
        "Permission denied",
        "Read-only file system",
    ];
    CAUSES.iter().any(|cause| error.contains(cause))
}

/// The last entry that the log of a shard is known to have held, unless it has been deleted on purpose since.
fn known_log_end(host: &Host, shard: ShardId) -> Option<u64> {
    let deleted = host.tombstone(shard).ok().flatten().map(|tombstone| tombstone.index());
    disk::known_log_end(&host.options.path, shard).filter(|end| Some(*end) > deleted)
}

impl Node {
    /// Starts the group of every shard.
    pub(super) async fn start_groups(&self, host: &Host) -> Result<(), Error> {
        // A restored directory has its shards only in the layout.
        let stored =
            self.state.applied(CATALOG).ok().flatten().and_then(|record| records::open_applied(&record).ok());
        let layout = stored.and_then(|(_, members)| Layout::of(&members)).unwrap_or_default();
        let shards = (0..self.directory.known_shards()?.max(layout.known_shards())).map(ShardId);
        for shard in shards.clone() {
            finish_retirement(shard, host)
                .await
                .map_err(|error| Error::Raft { shard, reason: error.to_string() })?;
        }
        let incomplete = self.incomplete_replicas(host, shards.clone())?;
        for shard in shards {
            let log_end = known_log_end(host, shard);
            let failed = |error: StartError| Error::Raft { shard, reason: error.to_string() };
            let reason = incomplete.get(&shard).cloned();
            let damage = reason.map(|reason| Damage { reason, is_unreadable: false, log_end });
            let group = match self.start_group(shard, host, damage).await {
                Ok(group) => group,
                Err(error) if error.is::<Halted>() || is_transient(&error.to_string()) => {
                    return Err(failed(error));
                }
                Err(error) => {
                    let damage = Damage { reason: error.to_string(), is_unreadable: true, log_end };
                    self.start_group(shard, host, Some(damage)).await.map_err(failed)?
                }
            };
            self.groups.push(group);
        }
        self.groups.open(self.layout().map_or_else(|| self.identity().shards, |layout| layout.shards));
        let damaged = || self.groups.iter().filter_map(|(shard, group)| Some((*shard, group.damage()?)));
        let Some((shard, damage)) = damaged().next() else { return Ok(()) };
        let is_alone =
            self.groups.values().all(|group| group.members().keys().all(|node| *node == group.node()));
        let unreadable = damaged().filter(|(_, damage)| damage.is_unreadable).count();
        // The readable replicas tell who the other nodes are. A node without any still serves its intact shards.
        let is_hopeless = unreadable == self.groups.len() || (is_alone && !incomplete.is_empty());
        if is_hopeless {
            return Err(beyond_repair(shard, &damage.reason));
        }
        Ok(())
    }

    /// The replicas that may lack votes or entries, with the reasons.
    ///
    /// The logs of all shards are written to one file. If one has lost its end, the others may have lost theirs without
    /// a trace, because only applied entries are recorded elsewhere.
    fn incomplete_replicas(
        &self,
        host: &Host,
        shards: impl Iterator<Item = ShardId> + Clone,
    ) -> Result<BTreeMap<ShardId, String>, Error> {
        let (mut reasons, mut lost_end) = (BTreeMap::new(), None);
        for shard in shards.clone() {
            if let Some(reason) = self.directory.repair_reason(shard)? {
                reasons.insert(shard, reason);
            } else if lost_end.is_none() {
                let log = LogStore::new(self.log.unchecked_shard(shard)?);
                let checked = disk::check_log_end(known_log_end(host, shard), shard, &log);
                lost_end = checked.err().map(|error| (shard, error.to_string()));
            }
        }
        let Some((first, reason)) = lost_end else { return Ok(reasons) };
        // Only a repair removes the marks below. A node without peers could not start even once its log is back.
        let is_alone = |shard: ShardId| {
            let record = self.state.applied(shard).ok().flatten();
            let applied = record.and_then(|record| records::open_applied(&record).ok());
            applied.is_some_and(|(_, stored)| {
                stored.membership().nodes().map(|(node, _)| *node).eq([self.identity().node.0])
            })
        };
        if shards.clone().all(is_alone) {
            return Err(beyond_repair(first, &reason));
        }
        // Before Raft starts, which may move the end of a log. The shard that shows the loss comes last, so that an
        // interrupted attempt finds it again.
        for shard in shards.filter(|shard| *shard != first).chain([first]) {
            self.directory.begin_repair(shard, &reason)?;
            reasons.insert(shard, reason.clone());
        }
        Ok(reasons)
    }

    async fn start_group(
        &self,
        shard: ShardId,
        host: &Host,
        damage: Option<Damage>,
    ) -> Result<Group, StartError> {
        let Some(runtime) = self.runtime.as_ref() else { return Err("the node is stopping".into()) };
        runtime.spawn(Group::start(shard, host.clone(), damage)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_on_the_machine_is_no_damage() {
        assert!(is_transient("RocksDB: IO error: 7.sst: Too many open files"));
        assert!(is_transient("when Write Logs: No space left on device (os error 28)"));
        assert!(!is_transient("RocksDB: Corruption: block checksum mismatch"));
    }
}
