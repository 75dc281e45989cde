//! The entries at the witness. They are apart from its ordinary rows, so a token of the world is worth nothing there.

use alloc::{boxed::Box, vec::Vec};

use ids::{RegionId, Timestamp};

use super::rows::{Entry, Head, Item, WorldKey, WorldRow, get};
use crate::{Key, Outcome, Read, Refusal, Row, Tables, TenantRow, TenantStatus, apply::Result};

/// What the witness knows about its entries.
pub fn read_head(tables: &impl Read) -> Head {
    match get(tables, WorldKey::Head) {
        Some(WorldRow::Head(head)) => head,
        _ => Head::default(),
    }
}

/// The revision of the world at the witness; 0 until a region has joined.
pub fn revision(tables: &impl Read) -> u64 {
    read_head(tables).revision
}

/// The first `limit` entries above a revision.
pub fn entries_after(tables: &impl Read, after: u64, limit: usize) -> Vec<Entry> {
    let [from, to] = [after.saturating_add(1), u64::MAX].map(|at| Key::World(WorldKey::Entry(at)));
    let entry = |(_, row): (Key, Row)| {
        let Row::World(row) = row else { return None };
        if let WorldRow::Entry(entry) = *row { Some(entry) } else { None }
    };
    tables.scan(&from, &to, limit).into_iter().filter_map(entry).collect()
}

/// When the deletion of a tenant began, if it has not ended at the witness.
pub fn deleting_since(tables: &impl Read, tenant: &str) -> Option<Timestamp> {
    let revision = revision_of(tables, &Item::Tenant(tenant.into()))?;
    match get(tables, WorldKey::Entry(revision))? {
        WorldRow::Entry(Entry { row: Some(Row::Tenant(row)), .. }) => {
            (row.status == TenantStatus::Deleting).then_some(row.since)
        }
        _ => None,
    }
}

fn revision_of(tables: &impl Read, item: &Item) -> Option<u64> {
    match get(tables, WorldKey::Revision(item.name()))? {
        WorldRow::Revision(revision) => Some(revision),
        _ => None,
    }
}

pub(super) fn put(
    tables: &mut impl Tables,
    now: Timestamp,
    (witness, seen): (u128, u64),
    entries: &[Entry],
    joins: Option<RegionId>,
) -> Result {
    for entry in entries {
        if let Some(version) = revision_of(&*tables, &entry.item).filter(|revision| *revision > seen) {
            return Err(Refusal::OtherVersion { key: entry.item.name(), version });
        }
    }
    let mut head = read_head(&*tables);
    if head.witness != witness {
        (head.witness, head.members) = (witness, Vec::new());
    }
    if let Some(region) = joins.filter(|region| !head.members.contains(region)) {
        head.members.push(region);
    }
    append(tables, now, head, entries.to_vec());
    Ok(Outcome::Done)
}

pub(super) fn end_deletion(tables: &mut impl Tables, now: Timestamp, tenant: &str, since: Timestamp) {
    if deleting_since(&*tables, tenant) != Some(since) {
        return;
    }
    let is_owned = |entry: &Entry| match (&entry.item, &entry.row) {
        (_, Some(Row::Token(row))) => row.token.tenant == tenant,
        (Item::Workflow(of, _) | Item::Budget(of) | Item::Queue(of, _), Some(_)) => of == tenant,
        _ => false,
    };
    let owned = entries_after(&*tables, 0, usize::MAX).into_iter().filter(is_owned);
    let deleted = TenantRow { status: TenantStatus::Deleted, since: now, ..TenantRow::default() };
    let entries = owned
        .map(|entry| (entry.item, None))
        .chain([(Item::Tenant(tenant.into()), Some(Row::Tenant(Box::new(deleted))))])
        .map(|(item, row)| Entry { revision: 0, item, row, is_decided: true });
    let head = read_head(&*tables);
    append(tables, now, head, entries.collect());
}

/// Replaces the entries of some items. The revision grows even without any, so that it tells that a region has joined.
fn append(tables: &mut impl Tables, now: Timestamp, mut head: Head, entries: Vec<Entry>) {
    head.revision = now.0.max(head.revision + 1);
    for entry in entries {
        if let Some(replaced) = revision_of(&*tables, &entry.item) {
            tables.delete(&Key::World(WorldKey::Entry(replaced)));
        }
        head.revision += 1;
        let revision = head.revision;
        tables.put(Key::World(WorldKey::Revision(entry.item.name())), WorldRow::Revision(revision).into());
        tables
            .put(Key::World(WorldKey::Entry(revision)), WorldRow::Entry(Entry { revision, ..entry }).into());
    }
    tables.put(Key::World(WorldKey::Head), WorldRow::Head(head).into());
}
