//! Writes the entries of the witness into the ordinary rows of a region.

use alloc::{boxed::Box, string::String, vec::Vec};
use core::ops::Range;

use ids::SessionId;

use super::rows::{Entry, Item, Mirror, WorldKey, WorldRow, get};
use crate::{
    Feature, Key, Read, Row, ShardRow, Tables, TenantRow, TenantStatus, TokenId, TokenRow, WorkflowRow,
    cache, catalog, read_tenant, read_token,
};

/// How far a region follows the witness; `None` while it keeps its items to itself. Read it from shard 0.
pub fn read_mirror(tables: &impl Read) -> Option<Mirror> {
    match get(tables, WorldKey::Mirror)? {
        WorldRow::Mirror(mirror) => Some(mirror),
        _ => None,
    }
}

/// Whether a region may act while the witness has this [`revision`](super::revision). Read it from shard 0.
///
/// Until both are finalized, they share nothing.
pub fn is_caught_up(tables: &impl Read, revision: u64) -> bool {
    revision == 0
        || !tables.shard().has(Feature::World)
        || read_mirror(tables).is_some_and(|mirror| mirror.revision >= revision)
}

/// The rows of all workflows, with their tenants. Read them from shard 0.
pub fn workflow_rows(tables: &impl Read) -> Vec<(String, WorkflowRow)> {
    let workflow = |row| match row {
        (Key::Workflow(tenant, _), Row::Workflow(row)) => Some((tenant, *row)),
        _ => None,
    };
    let keys = Key::Workflow(String::new(), String::new())..Key::Session(SessionId::default());
    tables.scan(&keys.start, &keys.end, usize::MAX).into_iter().filter_map(workflow).collect()
}

fn store(tables: &mut impl Tables, mirror: Mirror) {
    tables.put(Key::World(WorldKey::Mirror), WorldRow::Mirror(mirror).into());
}

pub(super) fn attach(tables: &mut impl Tables) {
    let mirror = read_mirror(&*tables).unwrap_or_default();
    store(tables, mirror);
}

pub(super) fn detach(tables: &mut impl Tables) {
    if let Some(mirror) = read_mirror(&*tables) {
        store(tables, Mirror { is_detached: true, ..mirror });
    }
}

pub(super) fn join(tables: &mut impl Tables, witness: u128) {
    store(tables, Mirror { witness, revision: 0, is_detached: false });
}

pub(super) fn advance(tables: &mut impl Tables, witness: u128, revisions: Range<u64>, entries: &[Entry]) {
    let is_next = |mirror: &Mirror| mirror.follows(witness) && mirror.revision == revisions.start;
    let Some(mirror) = read_mirror(&*tables).filter(is_next) else { return };
    for entry in entries {
        write(tables, entry);
    }
    store(tables, Mirror { revision: revisions.end, ..mirror });
}

fn write(tables: &mut impl Tables, entry: &Entry) {
    let mut row = entry.row.clone();
    match (&entry.item, &mut row) {
        (Item::Token(id), Some(Row::Token(row))) => index_token(tables, *id, Some(row.as_mut())),
        (Item::Token(id), _) => index_token(tables, *id, None),
        (Item::Workflow(..), Some(Row::Workflow(row))) => {
            for version in row.versions() {
                catalog::reference_definition(tables, version.definition);
            }
        }
        (Item::Tenant(tenant), Some(Row::Tenant(row))) => {
            follow_deletion(tables, tenant, row, entry.is_decided);
        }
        (Item::Tenant(tenant), _) => follow_deletion(tables, tenant, &mut TenantRow::default(), true),
        (Item::Queue(..), _) => {
            let shard = tables.shard();
            tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { limited_at: shard.position, ..shard })));
        }
        (Item::Workflow(..) | Item::Budget(_), _) => {}
    }
    match row {
        Some(row) => tables.put(entry.item.key(), row),
        None => tables.delete(&entry.item.key()),
    }
}

/// Lists a token under its tenant, and gives its new row the last use in this region.
fn index_token(tables: &mut impl Tables, id: TokenId, row: Option<&mut TokenRow>) {
    let before = read_token(&*tables, id);
    if let Some(before) = &before {
        tables.delete(&Key::TenantToken(before.token.tenant.clone(), id));
    }
    if let Some(row) = row {
        row.used_on = before.and_then(|before| before.used_on);
        tables.put(Key::TenantToken(row.token.tenant.clone(), id), Row::Present);
    }
}

/// Lets a region end a deletion only once it has looked for the tenant's data: it may come from a backup.
///
/// A deletion that only another region knew of before they joined removes nothing here.
fn follow_deletion(tables: &mut impl Tables, tenant: &str, row: &mut TenantRow, is_decided: bool) {
    let before = read_tenant(&*tables, tenant);
    match (before.status, row.status) {
        (TenantStatus::Deleting, TenantStatus::Deleted) => *row = before,
        (TenantStatus::Active | TenantStatus::Suspended, TenantStatus::Deleted) if is_decided => {
            row.status = TenantStatus::Deleting;
        }
        // The name is in use again before this region has taken the last step. Its length was checked before.
        (TenantStatus::Deleting, TenantStatus::Active | TenantStatus::Suspended) => {
            let _ = cache::clear(tables, Some(tenant));
        }
        _ => {}
    }
}
