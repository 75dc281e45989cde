//! What a region adds to the world's state when it joins: after an upgrade, a new witness, or a time without one.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec::Vec,
};

use ids::SessionId;

use super::{
    mirror::read_mirror,
    rows::{Entry, Item},
};
use crate::{
    Key, Read, Row, TenantRow, TenantStatus, TokenId, queue_limits, read_tokens, tenant_rows,
    tenants_with_budget,
};

/// A region that joins.
#[derive(Debug, Clone, Copy)]
pub struct Joiner {
    /// Whether its limits replace those of other regions.
    pub is_home: bool,
    /// Whether the witness has it among its members already.
    pub is_member: bool,
}

/// The entries that the witness has to take before a region mirrors it. `known` has all that it has.
///
/// A revocation always wins. Otherwise, a change for the whole world wins over what a region had before it.
pub fn merge(tables: &impl Read, joiner: Joiner, known: Vec<Entry>) -> Vec<Entry> {
    let mirror = read_mirror(tables).unwrap_or_default();
    // A member that does not know it is one comes from a backup. The witness has all that it still had when it joined.
    let is_outdated = joiner.is_member && !mirror.is_detached;
    let known: BTreeMap<Item, Entry> = known.into_iter().map(|entry| (entry.item.clone(), entry)).collect();
    let items: BTreeSet<Item> = own_items(tables).chain(known.keys().cloned()).collect();
    let merged = items.into_iter().filter_map(|item| {
        let (own, entry) = (item.read(tables), known.get(&item));
        let row = match (entry, own) {
            (None, _) if is_outdated => None,
            (None, own) => own.map(without_deletion),
            (Some(Entry { row: Some(Row::Token(theirs)), .. }), Some(Row::Token(own))) => {
                if theirs.revoked_at.is_some() || own.revoked_at.is_none() {
                    return None;
                }
                Some(Row::Token(own))
            }
            (Some(_), _) if is_outdated => return None,
            // The region has mirrored this entry, so its row is the later one.
            (Some(entry), own) if entry.revision <= mirror.revision => {
                if own == entry.row {
                    return None;
                }
                own.map(without_deletion)
            }
            (Some(entry), own) => Some(combine(entry, without_deletion(own?), joiner.is_home)?),
        };
        let is_new = entry.is_none_or(|entry| entry.row != row);
        is_new.then_some(Entry { revision: 0, item, row, is_decided: false })
    });
    merged.collect()
}

fn own_items(tables: &impl Read) -> impl Iterator<Item = Item> {
    let first = Key::Workflow(String::new(), String::new());
    let workflows = tables.scan(&first, &Key::Session(SessionId::default()), usize::MAX).into_iter();
    let tokens = read_tokens(tables, None).into_iter();
    workflows
        .filter_map(|(key, _)| Item::of(key))
        .chain(tokens.map(|row| Item::Token(TokenId::of(&row.token.digest))))
        .chain(tenant_rows(tables, usize::MAX).into_iter().map(|(tenant, _)| Item::Tenant(tenant)))
        .chain(tenants_with_budget(tables).into_iter().map(Item::Budget))
        .chain(queue_limits(tables, None).into_iter().map(|(tenant, queue, _)| Item::Queue(tenant, queue)))
}

/// A deletion may have been meant for one region. So the others shut the tenant out, but keep its data.
fn without_deletion(mut row: Row) -> Row {
    if let Row::Tenant(tenant) = &mut row
        && tenant.status == TenantStatus::Deleting
    {
        tenant.status = TenantStatus::Deleted;
    }
    row
}

/// The row that replaces an entry which the region has never seen, if any does.
fn combine(entry: &Entry, own: Row, is_home: bool) -> Option<Row> {
    match (entry.row.as_ref()?, own) {
        (Row::Workflow(theirs), Row::Workflow(own)) => {
            let wins_tie = own.revision == theirs.revision && is_home && !entry.is_decided;
            (own.revision > theirs.revision || wins_tie).then_some(Row::Workflow(own))
        }
        _ if entry.is_decided => None,
        (Row::Tenant(theirs), Row::Tenant(own)) => {
            let strictest = if own.status as u8 > theirs.status as u8 { *own } else { **theirs };
            let (first, second) =
                if is_home { (own.limits, theirs.limits) } else { (theirs.limits, own.limits) };
            Some(Row::Tenant(Box::new(TenantRow { limits: second.with(first.iter()), ..strictest })))
        }
        (_, own) => is_home.then_some(own),
    }
}
