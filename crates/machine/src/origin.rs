//! Where a shard's history comes from, and how old it is.
//!
//! Clusters compare the origin before they trust one another. Routers compare the times of all regions, to tell those
//! that were added to a running system from those among which keys have always selected.

use alloc::boxed::Box;

use ids::{SessionId, Timestamp};

use crate::{Feature, Key, MACHINE_VERSION_FIRST, Read, Row, ShardRow, Tables};

impl ShardRow {
    /// The row once a cluster has become the owner. A new or restored shard begins a history of its own with that.
    pub(crate) fn owned_by(self, owner: u128) -> Self {
        let origin = if self.owner == 0 && self.has_level_4() { owner } else { self.origin };
        Self { owner, origin, degraded: false, ..self }
    }

    /// The row after a forced takeover. A restored shard continues the history of its backup then, so that the copies
    /// of the lost owner recognize the new one.
    pub(crate) fn seized_by(self, owner: u128) -> Self {
        let kept = (self.origin != 0 && self.has(Feature::World)).then_some(self.origin);
        let row = self.owned_by(owner);
        Self { origin: kept.unwrap_or(row.origin), ..row }
    }
}

/// The shard's row at a higher feature level.
pub(crate) fn raised(tables: &impl Read, now: Timestamp, machine_version: u32) -> ShardRow {
    let before = tables.shard();
    let mut row = ShardRow { machine_version, ..before.clone() };
    if row.has_level_4() && !before.has_level_4() {
        // All copies apply this entry, so they agree on the origin of a history that began without one.
        row.origin = row.owner;
        if is_new(tables) {
            row.founded_at = now;
        }
    }
    row
}

/// Whether the shard has neither been raised nor had a session.
pub(crate) fn is_new(tables: &impl Read) -> bool {
    let key = |tenant: &str| Key::ByTenant(tenant.into(), 0, SessionId::default());
    tables.shard().machine_version <= MACHINE_VERSION_FIRST
        && tables.scan(&key(""), &key("\u{10ffff}"), 1).is_empty()
}

/// Records the time of a start, if it is the shard's first.
pub(crate) fn record_start(tables: &mut impl Tables, now: Timestamp) {
    let row = tables.shard();
    if row.first_start_at.0 == 0 && row.founded_at.0 != 0 {
        tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { first_start_at: now, ..row })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryTables;

    fn tables(row: ShardRow) -> MemoryTables {
        let mut tables = MemoryTables::default();
        tables.put(Key::Shard, Row::Shard(Box::new(row)));
        tables
    }

    #[test]
    fn the_origin_outlasts_owners_but_not_a_restore() {
        let named = ShardRow { machine_version: 4, ..ShardRow::default() }.owned_by(7);
        let taken_over = named.owned_by(8);
        assert_eq!((taken_over.owner, taken_over.origin), (8, 7));
        assert_eq!(ShardRow { owner: 0, ..taken_over }.owned_by(9).origin, 9);
    }

    #[test]
    fn a_restored_shard_that_replaces_its_owner_keeps_the_origin() {
        let origin = |machine_version, origin| {
            ShardRow { machine_version, origin, ..ShardRow::default() }.seized_by(9).origin
        };
        assert_eq!([origin(5, 7), origin(5, 0), origin(4, 7)], [7, 9, 9]);
    }

    #[test]
    fn an_older_history_gets_an_origin_but_no_age() {
        let old = ShardRow { machine_version: 3, ..ShardRow::default() }.owned_by(7).owned_by(8);
        assert_eq!(old.origin, 0);
        let mut upgraded = tables(raised(&tables(old), Timestamp(5), 4));
        record_start(&mut upgraded, Timestamp(6));
        let row = upgraded.shard();
        assert_eq!((row.origin, row.founded_at.0, row.first_start_at.0), (8, 0, 0));
    }

    #[test]
    fn a_new_shard_records_its_founding_and_its_first_start() {
        let mut new = tables(raised(&MemoryTables::default(), Timestamp(5), 4));
        record_start(&mut new, Timestamp(6));
        record_start(&mut new, Timestamp(7));
        assert_eq!((new.shard().founded_at.0, new.shard().first_start_at.0), (5, 6));
    }
}
