//! How the entries of a shard continue its history, and which cluster owns it.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{Epoch, Timestamp};

use crate::{Key, Lineage, Link, Read, Row, ShardRow, Tables};

/// Number of owners that a shard remembers.
const TENURES_MAX: usize = 51;

/// Why a cluster becomes the owner of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveCause {
    /// It is the first owner, or the cause is not known.
    Unknown,
    /// The owner has handed the shard over.
    Handover,
    /// An operator has taken it without asking the owner.
    Forced,
    /// The owner was silent, and the witness has agreed.
    Failover,
    /// The owner has handed the shard over without an operator. Since feature level 5.
    Automatic,
}

/// What people need to know about a new owner. Since feature level 4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Succession {
    /// Where the cluster runs; empty if it does not say.
    pub location: String,
    /// Why it gets the shard.
    pub cause: MoveCause,
}

/// The time for which a cluster has owned a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenure {
    /// When it began.
    pub since: Timestamp,
    /// The epoch with which it began.
    pub epoch: Epoch,
    /// Id of the cluster.
    pub owner: u128,
    /// How it began.
    pub succession: Succession,
    /// The locations that were drained when it ended, or are so now. Since feature level 5.
    pub drained: Vec<String>,
}

/// The latest owners of a shard, newest first.
pub fn tenures(tables: &impl Read) -> Vec<Tenure> {
    match tables.get(&Key::Tenures) {
        Some(Row::Tenures(tenures)) => tenures,
        _ => Vec::new(),
    }
}

/// `BeginEpoch`: makes a cluster the owner. The entry has already set the epoch.
pub(crate) fn begin_epoch(
    tables: &mut impl Tables,
    now: Timestamp,
    owner: u128,
    succession: Option<&Succession>,
) {
    let row = tables.shard();
    if let Some(succession) = succession.filter(|_| row.owner != owner).cloned() {
        let mut tenures = tenures(&*tables);
        let drained = tenures.first().map(|last| last.drained.clone()).unwrap_or_default();
        // The owner from before this feature level is known only by its id.
        if row.owner != 0 && tenures.first().is_none_or(|last| last.owner != row.owner) {
            let succession = Succession { location: String::new(), cause: MoveCause::Unknown };
            let (since, epoch) = (Timestamp(0), Epoch(0));
            tenures.insert(0, Tenure { since, epoch, owner: row.owner, succession, drained: Vec::new() });
        }
        tenures.insert(0, Tenure { since: now, epoch: row.epoch, owner, succession, drained });
        tenures.truncate(TENURES_MAX);
        tables.put(Key::Tenures, Row::Tenures(tenures));
    }
    let is_forced = succession.is_some_and(|succession| succession.cause == MoveCause::Forced);
    // The former owner may have retired names, or granted them, without telling this cluster.
    let row = if is_forced && row.owner != owner { row.restored(&*tables) } else { row };
    let row = if is_forced { row.seized_by(owner) } else { row.owned_by(owner) };
    tables.put(Key::Shard, Row::Shard(Box::new(row)));
}

/// Who owns the shards of several clusters, as their witness has recorded it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OwnershipRow {
    /// Id of the cluster.
    pub owner: u128,
    /// The epoch in which it owns the shards. It may not have begun yet.
    pub epoch: Epoch,
    /// The latest epoch that has begun.
    pub begun: Epoch,
    /// The cluster that has acknowledged what no other may have, if any. Since feature level 5.
    pub alone: Option<u128>,
    /// Whether all consent that still holds lets another cluster take over early. Since feature level 5.
    pub is_short: bool,
}

impl ShardRow {
    /// Whether a cluster takes the shard's commands. The others only apply what it has logged.
    #[must_use]
    pub fn is_owned_by(&self, cluster: u128) -> bool {
        self.owner == 0 || self.owner == cluster
    }

    /// Where the shard's history ends.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        Lineage { position: self.position, epoch: self.epoch, begin: self.begin, chain: self.chain }
    }

    /// The row after an entry, if that continues the shard's history. If not, every replica refuses the entry.
    ///
    /// `chain` returns the chained hash including the entry.
    #[must_use]
    pub fn advanced(&self, link: &Link, now: Timestamp, chain: impl FnOnce() -> u128) -> Option<Self> {
        let mut lineage = self.lineage();
        if self.has_level_3() {
            lineage.check(link).ok()?;
            lineage.push(link, chain());
        } else if link.position.0 == self.position.0 + 1 {
            lineage.position = link.position;
        } else {
            return None;
        }
        let Lineage { position, epoch, begin, chain } = lineage;
        Some(Self { position, epoch, begin, chain, now: now.max(self.now), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use ids::Position;

    use super::*;

    #[test]
    fn entries_are_chained_from_feature_level_3_on() {
        let link =
            |position, before| Link { position: Position(position), epoch: Epoch(0), before, begins: false };
        let old = ShardRow { position: Position(1), machine_version: 2, ..ShardRow::default() };
        let next = old.advanced(&link(2, 0), Timestamp(5), || panic!("not chained")).unwrap();
        assert_eq!((next.position, next.now, next.chain), (Position(2), Timestamp(5), 0));
        assert_eq!(old.advanced(&link(3, 0), Timestamp(5), || 0), None);

        let new = ShardRow { machine_version: 3, chain: 7, now: Timestamp(9), ..next };
        assert_eq!(new.advanced(&link(3, 6), Timestamp(5), || 8), None, "it follows another history");
        let next = new.advanced(&link(3, 7), Timestamp(5), || 8).unwrap();
        assert_eq!((next.position, next.now, next.chain), (Position(3), Timestamp(9), 8));

        let begin = Link { epoch: Epoch(1), begins: true, ..link(4, 8) };
        let begun = next.advanced(&begin, Timestamp(9), || 9).unwrap();
        assert_eq!((begun.epoch, begun.begin), (Epoch(1), Position(4)));
        assert_eq!(begun.advanced(&link(5, 9), Timestamp(9), || 10), None, "its epoch is over");
    }
}
