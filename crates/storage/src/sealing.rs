//! Encryption of rows and log entries, just above the databases: digests, snapshots and Raft see plaintext.
//!
//! The C interface of `RocksDB` cannot encrypt files. This way, replicas may also have different keys.
//!
//! A value is bound to its key in the database, which for a row includes shard and incarnation. Keys, applied
//! positions, digests, votes and node metadata are not encrypted.

use std::{borrow::Cow, path::Path};

use keyring::{RING_FILES, Ring, Sealer, Wrapped};

use crate::{Error, keys};

/// Seals the values of one write, if there is a ring. Drop it only after the write: a rewrite waits for that.
pub(crate) struct Sealing {
    sealer: Option<Sealer>,
    buffer: Vec<u8>,
}

impl Sealing {
    pub(crate) fn new(ring: Option<&Ring>) -> Self {
        Self { sealer: ring.map(Ring::sealer), buffer: Vec::new() }
    }

    /// What to store for a row.
    pub(crate) fn row<'a>(&'a mut self, key: &[u8], value: &'a [u8]) -> &'a [u8] {
        let Some(sealer) = &self.sealer else { return value };
        sealer.seal_into(key, value, &mut self.buffer);
        &self.buffer
    }

    /// What to store for a log entry. Not compressed: commits wait for this, and most entries never reach a table.
    pub(crate) fn entry<'a>(&'a mut self, key: &[u8], value: &'a [u8]) -> &'a [u8] {
        let Some(sealer) = &self.sealer else { return value };
        sealer.seal_verbatim_into(key, value, &mut self.buffer);
        &self.buffer
    }
}

/// The record of the row that is stored under a key, which begins with the prefix of its shard.
pub(crate) fn open_row<'a>(
    ring: Option<&Ring>,
    key: &[u8],
    stored: &'a [u8],
) -> Result<Cow<'a, [u8]>, Error> {
    let Some(ring) = ring else { return Ok(Cow::Borrowed(stored)) };
    ring.open(key, stored).map_err(|error| {
        let place = match (keys::read_prefix(key), key.get(6..).and_then(keys::decode_key)) {
            (Ok((shard, _)), Some(row)) => format!("state of shard {shard}, {row:?}"),
            _ => format!("state, key {key:02x?}"),
        };
        Error::corrupt(place, error)
    })
}

/// Refuses to open an encrypted state without its ring, which would look like damage and mix plaintext into it.
pub(crate) fn check_unlocked(state: &Path, ring: Option<&Ring>) -> Result<(), Error> {
    if ring.is_some() || !Wrapped::is_in(state) {
        return Ok(());
    }
    let wrapped = RING_FILES.iter().find_map(|name| Wrapped::read(&state.join(name)).ok().flatten());
    let needed = wrapped.map_or_else(|| format!("of {}", state.display()), |wrapped| wrapped.master);
    Err(keyring::Error::Missing { needed, reason: "none is given".to_owned() }.into())
}
