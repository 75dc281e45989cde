//! Write buffer: rows of a shard that are applied, but not written to the database yet.
//!
//! Most rows of a running session change with every command, and many are deleted when it ends. Applied rows are
//! therefore buffered, and only their latest versions are written, in one batch with the applied position. A
//! crash loses nothing: entries whose rows are missing on disk are applied again from the Raft log.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use hashbrown::HashSet;
use ids::SessionId;
use machine::{Key, Row};
use parking_lot::{Mutex, RwLockUpgradableReadGuard};

use crate::{
    Error, RowDigest,
    cache::{RowCache, is_catalog_key, is_hot, session_of},
    empty_ranges::EmptyRanges,
    keys,
    pack::{Dropped, packed_with},
    recent::{Gap, RecentSessions},
    row_map::RowMap,
};

/// Number of rows at which the buffer is full. Each write includes the rows of all running sessions, which will change
/// again: the more rows, the smaller their share.
const ROWS_MAX: usize = 3_072;
/// Total size in bytes of the values at which the buffer is full.
const BYTES_MAX: usize = 1 << 20;

/// Maximum number of keys that are remembered to have no row.
const ABSENT_MAX: usize = 4_096;

/// Maximum number of recent sessions per generation.
const RECENT_MAX: usize = 8_192;

/// A lock that admits readers, but no changes to the buffer. Writing a full buffer takes milliseconds, in which
/// blocked readers would stall every thread that serves requests.
pub(crate) type Frozen<'a> = RwLockUpgradableReadGuard<'a, Memory>;

/// In-memory rows of a shard.
pub(crate) struct Memory {
    /// Has a lock of its own, because reads change it.
    pub(crate) cache: Mutex<RowCache>,
    pub(crate) buffer: WriteBuffer,
    /// Keys without a row that are looked up often. In the database, each lookup would search the filter of every
    /// flushed table.
    absent: HashSet<Key>,
    recent: RecentSessions,
    pub(crate) empty: EmptyRanges,
}

/// Changed rows by key.
pub(crate) type Rows = RowMap<Buffered>;

/// Rows in key order; `None` marks a deleted row.
pub(crate) type SortedRows = BTreeMap<Key, Option<Row>>;

/// Rows that are applied, but not written to the database yet.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    rows: Rows,
    /// Removed packs. Their rows are gone, unless `rows` has new ones with the same keys.
    pub(crate) dropped: Dropped,
    bytes: usize,
    /// The applied position, including these rows; `None` if everything is written.
    applied: Option<Bytes>,
}

/// A buffered row, which replaces the one stored under its key.
pub(crate) struct Buffered {
    /// `None` if the row is deleted.
    pub(crate) row: Option<Row>,
    pub(crate) before: StoredRow,
}

/// A buffered row on its way to the database.
pub(crate) struct Written<'a> {
    pub(crate) key: &'a Key,
    pub(crate) buffered: &'a Buffered,
    /// Where its key is among the encoded keys.
    pub(crate) place: Range<usize>,
    /// The start of that encoding, which decides most comparisons.
    head: u128,
    /// Its digest hash, once it is encoded.
    pub(crate) hash: u128,
}

/// What the database holds under a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredRow {
    /// No row.
    Absent,
    /// A row with this digest hash.
    Stored(u128),
    /// Not looked up yet.
    Unknown,
}

/// Whether a key without a row is looked up often: every start looks for the mark of its definition, and every
/// change of a session for the cursor of the tallies and, below feature level 5, for the head of the ledger.
fn is_often_missed(key: &Key) -> bool {
    matches!(key, Key::Unreferenced(_) | Key::TallyCursor | Key::LedgerHead)
}

/// The first 16 bytes as a number, padded with zeros.
fn head(bytes: &[u8]) -> u128 {
    let (mut head, len) = ([0; 16], bytes.len().min(16));
    head[..len].copy_from_slice(&bytes[..len]);
    u128::from_be_bytes(head)
}

/// The session that has ended, if this is its row.
fn ended_session(&Written { key, buffered, .. }: &Written<'_>) -> Option<SessionId> {
    match (key, &buffered.row) {
        (Key::Session(id), Some(Row::Session(row))) if row.status.is_ended() => Some(*id),
        _ => None,
    }
}

/// The changes to the cache that follow from written rows, each with its digest hash.
pub(crate) fn cache_updates(written: &[Written<'_>]) -> Vec<(Key, Option<Row>, u128)> {
    let ended: HashSet<SessionId> = written.iter().filter_map(ended_session).collect();
    let is_needed = |Written { key, buffered, .. }: &&Written<'_>| {
        // Commands hardly ever read rows of ended sessions. But an earlier version may be cached, if there was one.
        let is_done = session_of(key).is_some_and(|id| ended.contains(&id));
        is_hot(key) && (!is_done || buffered.before != StoredRow::Absent)
    };
    written
        .iter()
        .filter(is_needed)
        .map(|row| (row.key.clone(), row.buffered.row.clone(), row.hash))
        .collect()
}

fn value_len(row: Option<&Row>) -> usize {
    match row {
        Some(Row::Event(event, _)) => event.data.content_len(),
        Some(Row::Item(value)) => value.len(),
        Some(Row::Chunk(chunk)) => chunk.stored().len(),
        Some(Row::Exchange(row)) => row.exchange.question.len() + row.exchange.answer.len(),
        Some(Row::Definition(definition)) => definition.source.len(),
        Some(Row::Cell(row)) => size_of_val(row.counts.durations.buckets()),
        Some(Row::Memory(row)) => {
            let vectors = row.embeddings.iter().map(|of| of.vector.len()).sum::<usize>();
            row.content.len() + row.metadata.len() + vectors
        }
        _ => 0,
    }
}

impl Memory {
    pub(crate) fn new(cached_rows: usize) -> Self {
        Self {
            cache: Mutex::new(RowCache::new(cached_rows)),
            buffer: WriteBuffer::default(),
            absent: HashSet::new(),
            recent: RecentSessions::new(RECENT_MAX),
            empty: EmptyRanges::default(),
        }
    }

    /// Adds the rows of a batch and the packs that it has removed to the buffer, and sets the applied position.
    pub(crate) fn add(&mut self, rows: Rows, dropped: Dropped, applied: Bytes) {
        let Self { cache, buffer, absent: missed, recent, .. } = self;
        buffer.dropped.extend(dropped);
        for (key, Buffered { row, mut before }) in rows.into_rows() {
            if row.is_some() && is_often_missed(&key) {
                missed.remove(&key);
            }
            // Every command writes the row of its session, but only the first can have created it.
            if let Key::Session(id) = key
                && row.is_some()
                && buffer.rows.get(&key).is_none_or(|buffered| buffered.row.is_none())
                && recent.lacks(id)
            {
                before = StoredRow::Absent;
                recent.add(id);
            }
            buffer.put(key, row, |key| match before {
                StoredRow::Unknown => cache.get_mut().hash(key).map_or(before, StoredRow::Stored),
                known => known,
            });
        }
        buffer.applied = Some(applied);
    }

    /// The current row, if it is in memory; `Some(None)` if it is deleted.
    pub(crate) fn get(&self, key: &Key) -> Option<Option<Row>> {
        match self.buffer.rows.get(key) {
            Some(buffered) => Some(buffered.row.clone()),
            None if self.is_absent(key) => Some(None),
            None => self.cache.lock().get(key).map(Some),
        }
    }

    /// The session in whose pack a row may be, unless that is removed.
    pub(crate) fn packed_with(&self, key: &Key) -> Option<SessionId> {
        packed_with(key).filter(|session| !self.buffer.dropped.contains_key(session))
    }

    /// Whether a session may have a pack that is not removed. Certain only while no rows are being written.
    pub(crate) fn may_have_pack(&self, session: SessionId) -> bool {
        let key = Key::Session(session);
        let is_unstored = self.buffer.rows.get(&key).is_some_and(|row| row.before == StoredRow::Absent);
        let is_running =
            || matches!(self.cache.lock().get(&key), Some(Row::Session(row)) if !row.status.is_ended());
        !(is_unstored || self.buffer.dropped.contains_key(&session) || is_running())
    }

    /// Caches a row that was read through a view of this version of the cache. Only rows of the catalog, so that
    /// external reads do not evict rows of running sessions.
    pub(crate) fn cache_catalog_row(&self, key: &Key, row: &Row, bytes: &[u8], version: u64) {
        if is_catalog_key(key) {
            let hash = RowDigest::row(&keys::encode_key(key), bytes);
            self.cache.lock().insert_seen(key.clone(), row.clone(), hash, version);
        }
    }

    fn is_absent(&self, key: &Key) -> bool {
        match key {
            Key::Session(id) => self.recent.lacks(*id),
            _ => is_often_missed(key) && self.absent.contains(key),
        }
    }

    /// Remembers that there is no session with an id. `stored` returns the gap around it in the database.
    pub(crate) fn remember_missing_session(
        &mut self,
        id: SessionId,
        stored: impl FnOnce() -> Result<Gap, Error>,
    ) -> Result<(), Error> {
        if !self.recent.miss(id) {
            return Ok(());
        }
        let Gap { mut after, mut before } = stored()?;
        for key in self.buffer.keys() {
            match key {
                Key::Session(buffered) if *buffered < id => after = after.max(*buffered),
                Key::Session(buffered) => {
                    before = Some(before.map_or(*buffered, |before| before.min(*buffered)));
                }
                _ => {}
            }
        }
        self.recent.begin(Gap { after, before });
        Ok(())
    }

    /// Remembers that a key has no stored row, if it is likely to be looked up again.
    pub(crate) fn remember_absent(&mut self, key: &Key) {
        if is_often_missed(key) {
            if self.absent.len() >= ABSENT_MAX {
                self.absent.clear();
            }
            self.absent.insert(key.clone());
        }
    }

    /// Empties the buffer after all of its rows were written. Returns it, so that they can be freed without the lock.
    pub(crate) fn finish_write(&mut self, to_cache: Vec<(Key, Option<Row>, u128)>) -> WriteBuffer {
        self.cache.get_mut().insert_written(to_cache);
        for (key, _) in self.buffer.rows.iter().filter(|(_, buffered)| buffered.row.is_some()) {
            self.empty.stored(key);
        }
        std::mem::take(&mut self.buffer)
    }

    /// Discards all rows, because the shard's state was replaced.
    pub(crate) fn clear(&mut self) {
        self.cache.get_mut().clear();
        self.absent.clear();
        self.recent = RecentSessions::new(RECENT_MAX);
        self.empty = EmptyRanges::default();
        self.buffer = WriteBuffer::default();
    }
}

impl WriteBuffer {
    fn put(&mut self, key: Key, row: Option<Row>, before: impl FnOnce(&Key) -> StoredRow) {
        self.bytes += value_len(row.as_ref());
        self.rows.update(key, |key, replaced| {
            self.bytes -= value_len(replaced.and_then(|buffered| buffered.row.as_ref()));
            let before = replaced.map_or_else(|| before(key), |buffered| buffered.before);
            // A row that is created and deleted between two writes is never written.
            (row.is_some() || before != StoredRow::Absent).then_some(Buffered { row, before })
        });
    }

    /// An empty buffer that reuses the memory of this one, unless it has far more than its rows needed.
    pub(crate) fn emptied(self) -> Self {
        let Self { mut rows, .. } = self;
        rows.clear(3 * rows.len().min(ROWS_MAX));
        Self { rows, ..Self::default() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.rows.len() >= ROWS_MAX || self.bytes >= BYTES_MAX
    }

    /// The applied position, including the buffered rows; `None` if everything is written.
    pub(crate) fn applied(&self) -> Option<&Bytes> {
        self.applied.as_ref()
    }

    /// The total size of the values in bytes.
    pub(crate) fn value_bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a row is changed or deleted.
    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.rows.get(key).is_some()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.rows.keys()
    }

    /// All rows, in key order. Their keys are encoded into `encoded`.
    pub(crate) fn to_write(&self, encoded: &mut Vec<u8>) -> Vec<Written<'_>> {
        let written = |(key, buffered)| {
            let start = encoded.len();
            keys::append_key(encoded, key);
            let (place, head) = (start..encoded.len(), head(&encoded[start..]));
            Written { key, buffered, place, head, hash: 0 }
        };
        let mut rows: Vec<_> = self.rows.iter().map(written).collect();
        let bytes = |row: &Written<'_>| &encoded[row.place.clone()];
        rows.sort_unstable_by(|one, other| {
            one.head.cmp(&other.head).then_with(|| bytes(one).cmp(bytes(other)))
        });
        rows
    }

    /// Copies the rows in a range of keys.
    pub(crate) fn copy(&mut self, range: &Range<Key>) -> SortedRows {
        self.rows
            .range(range)
            .into_iter()
            .map(|(key, buffered)| (key.clone(), buffered.row.clone()))
            .collect()
    }

    /// Copies the rows of some keys.
    pub(crate) fn copy_where(&self, is_wanted: impl Fn(&Key) -> bool) -> SortedRows {
        let wanted = self.rows.iter().filter(|(key, _)| is_wanted(key));
        wanted.map(|(key, buffered)| (key.clone(), buffered.row.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, Seq, ShardId};

    use super::*;

    fn buffer_of(keys: impl IntoIterator<Item = Key>) -> WriteBuffer {
        let mut buffer = WriteBuffer::default();
        keys.into_iter().for_each(|key| buffer.put(key, Some(Row::Present), |_| StoredRow::Absent));
        buffer
    }

    fn event(unique: u128, seq: u64) -> Key {
        Key::Event(SessionId::new(RegionId(0), ShardId(0), unique), Seq(seq))
    }

    #[test]
    fn rows_are_written_in_key_order() {
        let alert = |name: &str| Key::Alert(name.into());
        let sorted =
            [Key::Shard, event(1, 2), event(1, 256), event(2, 0), event(1 << 90, 0), alert("ab"), alert("b")];
        let (buffer, mut encoded) = (buffer_of(sorted.iter().rev().cloned()), Vec::new());
        let rows = buffer.to_write(&mut encoded);
        assert_eq!(rows.iter().map(|row| row.key.clone()).collect::<Vec<_>>(), sorted);
        assert!(rows.iter().all(|row| encoded[row.place.clone()] == keys::encode_key(row.key)));
    }

    #[test]
    fn an_emptied_buffer_keeps_room_for_as_many_rows_but_not_for_a_burst() {
        let room_after = |rows: u64| buffer_of((0..rows).map(|seq| event(1, seq))).emptied().rows.capacity();
        assert!(room_after(3_500) >= 3_500);
        assert!(room_after(50_000) < 10_000);
    }
}
