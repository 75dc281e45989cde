//! Digest of all rows of a shard, updated with every write.
//!
//! The digest is the sum, modulo 2^128, of the XXH3-128 hashes of the rows (Bellare and Micciancio's AdHash, with
//! a fast hash instead of a cryptographic one, because it only has to detect accidental corruption). It does not
//! depend on the order of writes, and changing a row costs two hashes. Replicas that have applied the same entries
//! have the same digest, and the rows read back from disk must add up to it.

use std::fmt;

use ids::{SessionId, ShardId};
use keyring::Ring;
use machine::Key;
use rocksdb::{Direction, IteratorMode, ReadOptions, Snapshot};
use twox_hash::XxHash3_128;

use crate::{
    Error, StateDb, keys,
    pack::{Pack, Summary, Table},
    sealing::open_row,
    state::applied_key,
};

/// Number of bytes that a scrub reads between two pauses.
const SCRUB_BYTES: usize = 1 << 20;
/// Length of these pauses.
const SCRUB_PAUSE: std::time::Duration = std::time::Duration::from_millis(2);

/// The digest of a set of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowDigest(pub u128);

impl RowDigest {
    /// Hash of a row: the length of its key, its key without the shard prefix, and its value.
    pub(crate) fn row(key: &[u8], value: &[u8]) -> u128 {
        Self::written_row(&mut Vec::with_capacity(4 + key.len() + value.len()), key, |out| {
            out.extend_from_slice(value)
        })
        .0
    }

    /// Like [`RowDigest::row`], for a value that `write` appends to `buffer`. Returns the value too.
    pub(crate) fn written_row<'a>(
        buffer: &'a mut Vec<u8>,
        key: &[u8],
        write: impl FnOnce(&mut Vec<u8>),
    ) -> (u128, &'a [u8]) {
        buffer.clear();
        buffer.extend_from_slice(&u32::try_from(key.len()).unwrap_or(u32::MAX).to_le_bytes());
        buffer.extend_from_slice(key);
        let start = buffer.len();
        write(buffer);
        // One-shot, because the streaming API has a setup cost that exceeds that of hashing a short input.
        (XxHash3_128::oneshot(buffer), &buffer[start..])
    }

    /// Adds a row by its hash.
    pub(crate) fn add(&mut self, hash: u128) {
        self.0 = self.0.wrapping_add(hash);
    }

    /// Removes a row by its hash.
    pub(crate) fn remove(&mut self, hash: u128) {
        self.0 = self.0.wrapping_sub(hash);
    }
}

impl fmt::Display for RowDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

pub(crate) fn digest_key(shard: ShardId, incarnation: u32) -> Vec<u8> {
    [b"\xffd".as_slice(), &keys::prefix(shard, incarnation)].concat()
}

fn parse(bytes: &[u8]) -> Result<RowDigest, Error> {
    let bytes = bytes.try_into().map_err(|_| Error::corrupt("state, digest of a shard", "not 16 bytes"))?;
    Ok(RowDigest(u128::from_be_bytes(bytes)))
}

impl StateDb {
    /// Digest of a shard's rows, including buffered ones.
    ///
    /// # Errors
    ///
    /// Buffered rows cannot be written, or the stored digest is unreadable or corrupt.
    pub fn digest(&self, shard: ShardId) -> Result<RowDigest, Error> {
        let mut memory = self.memory(shard).upgradable_read();
        self.write_buffer(shard, &mut memory)?;
        self.stored_digest(shard, self.incarnation(shard))
    }

    /// Digest of the stored rows. The caller holds the shard's memory lock, so that none are written meanwhile.
    pub(crate) fn stored_digest(&self, shard: ShardId, incarnation: u32) -> Result<RowDigest, Error> {
        if let Some(bytes) = self.db.get_pinned(digest_key(shard, incarnation))? {
            return parse(&bytes);
        }
        // State written by a version without digests: computed once from the rows.
        if self.db.get_pinned(applied_key(shard, incarnation))?.is_none() {
            return Ok(RowDigest::default());
        }
        Ok(digest_rows(shard, &self.db.snapshot(), self.ring(), incarnation, || {})?.digest)
    }

    /// Reads all stored rows of a shard and compares them with the stored digest.
    ///
    /// The scrub is throttled and blocks the thread: do not call it from async code.
    ///
    /// # Errors
    ///
    /// [`Error::Corrupt`] names the first unreadable row, or says that the rows do not match the digest.
    pub fn scrub(&self, shard: ShardId) -> Result<ScrubResult, Error> {
        // Leave buffered rows in memory: writing them needs the stored digest, which may be damaged as well.
        let (snapshot, incarnation) = self.stored_snapshot(shard);
        let pause = || std::thread::park_timeout(SCRUB_PAUSE);
        let found = digest_rows(shard, &snapshot, self.ring(), incarnation, pause)?;
        let place = || format!("state of shard {shard}, row digest");
        let stored = snapshot.get_pinned(digest_key(shard, incarnation));
        match stored.map_err(|error| Error::corrupt(place(), error))? {
            Some(stored) if parse(&stored)? != found.digest => Err(Error::corrupt(
                format!("state of shard {shard}"),
                format!(
                    "the digest of its {} rows is {}, but the stored digest is {}",
                    found.rows,
                    found.digest,
                    parse(&stored)?
                ),
            )),
            _ => Ok(found),
        }
    }
}

/// Reads and digests all rows of an incarnation. Calls `pause` after every [`SCRUB_BYTES`].
fn digest_rows(
    shard: ShardId,
    snapshot: &Snapshot<'_>,
    ring: Option<&Ring>,
    incarnation: u32,
    pause: impl Fn(),
) -> Result<ScrubResult, Error> {
    let from = keys::prefix(shard, incarnation);
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(keys::prefix(shard, incarnation + 1));
    options.fill_cache(false);
    options.set_verify_checksums(true);
    let (mut sum, mut bytes, mut last) = (RowSum::default(), 0, None);
    let corrupt = |place: String, reason| Error::corrupt(format!("state of shard {shard}, {place}"), reason);
    for item in snapshot.iterator_opt(IteratorMode::From(&from, Direction::Forward), options) {
        let next =
            || last.as_ref().map_or_else(|| "its first row".into(), |last| format!("the row after {last}"));
        let (full, value) = item.map_err(|error| corrupt(next(), error.to_string()))?;
        let value = open_row(ring, &full, &value)?;
        let added = sum.add(&full[from.len()..], &value);
        last = Some(added.map_err(|(place, reason)| corrupt(place.unwrap_or_else(next), reason))?);
        bytes += full.len() + value.len();
        if bytes >= SCRUB_BYTES {
            bytes = 0;
            pause();
        }
    }
    if sum.packed != sum.summarized {
        return Err(corrupt("its packs".into(), "they do not match their summaries".into()));
    }
    Ok(ScrubResult { rows: sum.rows, digest: sum.digest })
}

/// What a key of a shard stands for.
#[derive(Debug)]
pub(crate) enum Stored {
    Row(Key),
    Pack(Table, SessionId),
}

impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Row(key) => write!(f, "{key:?}"),
            Self::Pack(Table::Packs, session) => write!(f, "the pack of {session}"),
            Self::Pack(Table::Summaries, session) => write!(f, "the summary of {session}"),
        }
    }
}

/// The place of a fault, if the key names one, and what is wrong there.
type Fault = (Option<String>, String);

/// Adds up the rows of a shard from what is stored, and checks that each can be decoded.
#[derive(Debug, Default)]
pub(crate) struct RowSum {
    pub(crate) digest: RowDigest,
    rows: u64,
    /// The digest and the number of the packed rows, as they are and as the summaries have them.
    packed: (RowDigest, u64),
    summarized: (RowDigest, u64),
}

impl RowSum {
    /// Adds a key without its shard prefix, and its plaintext.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<Stored, Fault> {
        let Some((table, session)) = Table::decode_key(key) else {
            return self.add_row(key, value).map(|(key, _)| Stored::Row(key));
        };
        let stored = Stored::Pack(table, session);
        let invalid = || (Some(stored.to_string()), "invalid format".to_owned());
        match table {
            Table::Summaries => {
                let summary = Summary::decode(value).ok_or_else(invalid)?;
                self.summarized.0.add(summary.digest);
                self.summarized.1 += u64::from(summary.rows);
            }
            Table::Packs => {
                for (key, record) in Pack::decode(value.to_vec()).ok_or_else(invalid)?.rows() {
                    let (_, hash) = self.add_row(key, record)?;
                    self.packed.0.add(hash);
                    self.packed.1 += 1;
                }
            }
        }
        Ok(stored)
    }

    fn add_row(&mut self, encoded: &[u8], record: &[u8]) -> Result<(Key, u128), Fault> {
        let key = keys::decode_key(encoded).ok_or_else(|| (None, "invalid key".to_owned()))?;
        record::decode_row(&key, record).map_err(|error| (Some(format!("{key:?}")), error.to_string()))?;
        let hash = RowDigest::row(encoded, record);
        self.digest.add(hash);
        self.rows += 1;
        Ok((key, hash))
    }
}

/// Result of a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubResult {
    /// Number of rows read.
    pub rows: u64,
    /// Digest of these rows.
    pub digest: RowDigest,
}
