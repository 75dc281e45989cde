//! Versions of workers' code.

use machine::{KnownVersion, VersionPin, VersionUpdate};
use proto::{
    envelope::Error,
    storage::{self, UpdateVersions, VersionsRow, update_versions::Change, versions_row},
};

use super::{
    common::{session, to_session},
    missing,
};

pub(super) fn encode_pin(pin: &VersionPin) -> storage::VersionPin {
    storage::VersionPin { queue: pin.queue.clone(), version: pin.version.clone() }
}

pub(super) fn decode_pin(pin: storage::VersionPin) -> VersionPin {
    VersionPin { queue: pin.queue, version: pin.version }
}

pub(super) fn encode_row(known: &[KnownVersion]) -> VersionsRow {
    let encode = |KnownVersion { queue, version, rank }| versions_row::Known { queue, version, rank };
    VersionsRow { known: known.iter().cloned().map(encode).collect() }
}

pub(super) fn decode_row(row: VersionsRow) -> Vec<KnownVersion> {
    let decode = |versions_row::Known { queue, version, rank }| KnownVersion { queue, version, rank };
    row.known.into_iter().map(decode).collect()
}

pub(super) fn encode_update(update: &VersionUpdate) -> UpdateVersions {
    let (change, queues, version) = match update.clone() {
        VersionUpdate::Register { tenant, queues, version } => (Change::RegisterFor(tenant), queues, version),
        VersionUpdate::Pin { session: id, pin } => {
            (Change::PinSession(session(id)), vec![pin.queue], pin.version)
        }
        VersionUpdate::Move { session: id, queues, version } => {
            (Change::MoveSession(session(id)), queues, version)
        }
    };
    UpdateVersions { queues, version, change: Some(change) }
}

pub(super) fn decode_update(update: UpdateVersions) -> Result<VersionUpdate, Error> {
    let UpdateVersions { mut queues, version, change } = update;
    Ok(match change.ok_or_else(|| missing("a change to versions"))? {
        Change::RegisterFor(tenant) => VersionUpdate::Register { tenant, queues, version },
        Change::PinSession(id) => {
            let queue = queues.pop().ok_or_else(|| missing("the queue of a pin"))?;
            VersionUpdate::Pin { session: to_session(&id)?, pin: VersionPin { queue, version } }
        }
        Change::MoveSession(id) => VersionUpdate::Move { session: to_session(&id)?, queues, version },
    })
}

/// The size of its texts, in bytes.
pub(super) fn update_len(update: &VersionUpdate) -> usize {
    match update {
        VersionUpdate::Register { queues, version, .. } | VersionUpdate::Move { queues, version, .. } => {
            version.len() + queues.iter().map(|queue| queue.len() + 3).sum::<usize>()
        }
        VersionUpdate::Pin { pin, .. } => pin.queue.len() + pin.version.len(),
    }
}
