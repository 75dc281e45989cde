//! Packs: the details of an ended session as one record, which is written once and dropped unread.
//!
//! A pack is only how one replica stores rows. Readers, the digest and the state machine see the rows themselves, so
//! replicas need not agree on what is packed. Large packs go to blob files, in the order in which their sessions end.
//! No compaction rewrites those, and each file is deleted once its sessions have expired.
//!
//! - **Invariant:** a row is stored either under its own key or in the pack of its session, never both.
//! - **Invariant:** a pack has a [`Summary`], which accounts for all stored details of its session.
//! - **Invariant:** a session with a pack has a stored row, which says that it has ended.

mod format;
mod read;
mod write;

use hashbrown::HashMap;
use ids::SessionId;
use machine::Key;

pub(crate) use self::{
    format::{Pack, Summary, Table},
    read::{PackReader, Source, has_details, read_summary},
    write::Packing,
};

/// Packs that are removed but still stored.
pub(crate) type Dropped = HashMap<SessionId, DroppedPack>;

/// What remains to be known of a removed pack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DroppedPack {
    /// The digest of its rows.
    pub(crate) digest: u128,
    /// See [`Summary::blob_bytes`].
    pub(crate) blob_bytes: u64,
}

/// The session in whose pack a row may be.
pub(crate) fn packed_with(key: &Key) -> Option<SessionId> {
    key.detail_of().filter(|_| !matches!(key, Key::Holding(..)))
}
