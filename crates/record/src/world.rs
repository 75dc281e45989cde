//! What all regions of a world have in common.

use std::sync::Arc;

use bytes::Bytes;
use ids::{Digest, RegionId, Timestamp};
use machine::{
    Key, Row, TokenId,
    world::{Entry, Head, Item, Mirror, WorldKey, WorldRow, WorldUpdate},
};

use super::{
    common::{optional_u128, to_optional_u128, to_u16},
    missing,
};
use proto::{
    envelope::{self, Error, Kind},
    storage::{self, update_world::Update, world_entry},
};

pub(super) fn encode_update(update: &WorldUpdate) -> storage::UpdateWorld {
    let update = match update {
        WorldUpdate::Put { witness, seen, entries, joins } => Update::Put(storage::PutWorldEntries {
            witness: optional_u128(*witness),
            seen: *seen,
            entries: entries.iter().map(encode_entry).collect(),
            joins: joins.map(|region| region.0.into()),
        }),
        WorldUpdate::EndDeletion { tenant, since } => {
            Update::EndDeletion(storage::EndDeletion { tenant: tenant.clone(), since: since.0 })
        }
        WorldUpdate::Attach => Update::Attach(true),
        WorldUpdate::Detach => Update::Detach(true),
        WorldUpdate::Join(witness) => Update::Join(optional_u128(*witness)),
        WorldUpdate::Mirror { witness, after, until, entries } => {
            Update::Mirror(storage::MirrorWorldEntries {
                witness: optional_u128(*witness),
                after: *after,
                until: *until,
                entries: entries.iter().map(encode_entry).collect(),
            })
        }
        WorldUpdate::Define(definition) => {
            Update::Define(crate::encode_row(&Row::Definition(Arc::clone(definition))))
        }
    };
    storage::UpdateWorld { update: Some(update) }
}

pub(super) fn decode_update(message: storage::UpdateWorld) -> Result<WorldUpdate, Error> {
    let entries = |all: Vec<storage::WorldEntry>| all.into_iter().map(decode_entry).collect::<Result<_, _>>();
    Ok(match message.update.ok_or_else(|| missing("an update of the world"))? {
        Update::Put(put) => WorldUpdate::Put {
            witness: to_optional_u128(&put.witness)?,
            seen: put.seen,
            entries: entries(put.entries)?,
            joins: put.joins.map(to_region).transpose()?,
        },
        Update::EndDeletion(end) => {
            WorldUpdate::EndDeletion { tenant: end.tenant, since: Timestamp(end.since) }
        }
        Update::Attach(_) => WorldUpdate::Attach,
        Update::Detach(_) => WorldUpdate::Detach,
        Update::Join(witness) => WorldUpdate::Join(to_optional_u128(&witness)?),
        Update::Mirror(page) => WorldUpdate::Mirror {
            witness: to_optional_u128(&page.witness)?,
            after: page.after,
            until: page.until,
            entries: entries(page.entries)?,
        },
        Update::Define(row) => match crate::decode_row(&Key::Definition(Digest::default()), &row)? {
            Row::Definition(definition) => WorldUpdate::Define(definition),
            _ => return Err(missing("a definition")),
        },
    })
}

/// Approximate encoded size of an update.
pub(super) fn update_len(update: &WorldUpdate) -> usize {
    match update {
        WorldUpdate::Put { entries, .. } | WorldUpdate::Mirror { entries, .. } => entries.len() * 2_048,
        WorldUpdate::Define(definition) => definition.source.len() * 2 + definition.nodes.len() * 128,
        WorldUpdate::EndDeletion { .. }
        | WorldUpdate::Attach
        | WorldUpdate::Detach
        | WorldUpdate::Join(_) => 0,
    }
}

pub(super) fn encode_row(row: &WorldRow) -> Bytes {
    match row {
        WorldRow::Mirror(Mirror { witness, revision, is_detached }) => {
            let (witness, revision, is_detached) = (optional_u128(*witness), *revision, *is_detached);
            envelope::seal(Kind::Row, &storage::WorldMirror { witness, revision, is_detached })
        }
        WorldRow::Head(Head { witness, revision, members }) => {
            let members = members.iter().map(|region| region.0.into()).collect();
            let head = storage::WorldHead { witness: optional_u128(*witness), revision: *revision, members };
            envelope::seal(Kind::Row, &head)
        }
        WorldRow::Entry(entry) => envelope::seal(Kind::Row, &encode_entry(entry)),
        WorldRow::Revision(revision) => {
            envelope::seal(Kind::Row, &storage::WorldRevision { revision: *revision })
        }
    }
}

pub(super) fn decode_row(key: &WorldKey, bytes: &[u8]) -> Result<WorldRow, Error> {
    Ok(match key {
        WorldKey::Mirror => {
            let storage::WorldMirror { witness, revision, is_detached } = envelope::unseal(Kind::Row, bytes)?;
            WorldRow::Mirror(Mirror { witness: to_optional_u128(&witness)?, revision, is_detached })
        }
        WorldKey::Head => {
            let storage::WorldHead { witness, revision, members } = envelope::unseal(Kind::Row, bytes)?;
            let members = members.into_iter().map(to_region).collect::<Result<_, _>>()?;
            WorldRow::Head(Head { witness: to_optional_u128(&witness)?, revision, members })
        }
        WorldKey::Entry(_) => WorldRow::Entry(decode_entry(envelope::unseal(Kind::Row, bytes)?)?),
        WorldKey::Revision(_) => {
            let storage::WorldRevision { revision } = envelope::unseal(Kind::Row, bytes)?;
            WorldRow::Revision(revision)
        }
    })
}

fn to_region(number: u32) -> Result<RegionId, Error> {
    to_u16(number).map(RegionId)
}

fn encode_entry(entry: &Entry) -> storage::WorldEntry {
    let (tenant, item) = match entry.item.clone() {
        Item::Token(id) => (String::new(), world_entry::Item::Token(id.0)),
        Item::Workflow(tenant, name) => (tenant, world_entry::Item::Workflow(name)),
        Item::Tenant(tenant) => (tenant, world_entry::Item::Status(true)),
        Item::Budget(tenant) => (tenant, world_entry::Item::Budget(true)),
        Item::Queue(tenant, queue) => (tenant, world_entry::Item::Queue(queue)),
    };
    let row = entry.row.as_ref().map(crate::encode_row);
    storage::WorldEntry {
        revision: entry.revision,
        tenant,
        item: Some(item),
        row,
        is_decided: entry.is_decided,
    }
}

fn decode_entry(entry: storage::WorldEntry) -> Result<Entry, Error> {
    let storage::WorldEntry { revision, tenant, item, row, is_decided } = entry;
    let item = match item.ok_or_else(|| missing("an item of the world"))? {
        world_entry::Item::Token(id) => Item::Token(TokenId(id)),
        world_entry::Item::Workflow(name) => Item::Workflow(tenant, name),
        world_entry::Item::Status(_) => Item::Tenant(tenant),
        world_entry::Item::Budget(_) => Item::Budget(tenant),
        world_entry::Item::Queue(queue) => Item::Queue(tenant, queue),
    };
    let row = row.map(|row| crate::decode_row(&item.key(), &row)).transpose()?;
    Ok(Entry { revision, item, row, is_decided })
}
