//! Cache of decoded rows.
//!
//! A view reads rows as of its creation. Each cached row therefore records the version since which it is valid,
//! and a view ignores rows that are newer than itself.

use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use ids::SessionId;
use machine::{EventData, Key, Row};

/// Maximum size in bytes of a cached event's value. The next steps read events again, but large ones would
/// use too much memory.
const VALUE_BYTES_MAX: usize = 512;

/// Total size in bytes of the workflows in a generation at which it is full.
const SOURCE_BYTES_MAX: usize = 32 << 20;

/// A cache with two generations.
///
/// Rows that are not used while the young generation fills up are evicted with the old one.
pub(crate) struct RowCache {
    young: HashMap<Key, Cached>,
    old: HashMap<Key, Cached>,
    /// Total size of the workflows in `young`: the only cached rows that may be large.
    source_bytes: usize,
    limit: usize,
    /// Incremented before and after every write, and whenever the shard's rows are replaced.
    version: u64,
}

/// A cached row with the hash of its stored bytes, so that the digest can be updated without reading them again.
struct Cached {
    row: Row,
    hash: u128,
    since: u64,
}

impl RowCache {
    pub(crate) fn new(limit: usize) -> Self {
        Self { young: HashMap::new(), old: HashMap::new(), source_bytes: 0, limit, version: 0 }
    }

    /// Version of a view created now.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The stored row, if cached.
    pub(crate) fn get(&mut self, key: &Key) -> Option<Row> {
        self.with(key, |cached| cached.row.clone())
    }

    /// The row as a view of this version sees it, if cached.
    pub(crate) fn get_at(&mut self, key: &Key, version: u64) -> Option<Row> {
        assert!(version <= self.version, "a view is newer than the cache");
        self.with(key, |cached| (cached.since <= version).then(|| cached.row.clone())).flatten()
    }

    fn with<T>(&mut self, key: &Key, take: impl FnOnce(&Cached) -> T) -> Option<T> {
        if !is_hot(key) {
            return None;
        }
        if let Some(cached) = self.young.get(key) {
            return Some(take(cached));
        }
        // Moving a row between generations does not change their total size.
        let (key, cached) = self.old.remove_entry(key)?;
        let taken = take(&cached);
        self.source_bytes += source_len(&cached.row);
        self.young.insert(key, cached);
        Some(taken)
    }

    /// Caches a row that was read from the database at this version, unless rows were written since.
    pub(crate) fn insert_seen(&mut self, key: Key, row: Row, hash: u128, version: u64) {
        if version == self.version && is_hot(&key) && is_small(&row) {
            self.insert(key, Cached { row, hash, since: version });
        }
    }

    /// Digest hash of the row stored under a key, if cached.
    pub(crate) fn hash(&self, key: &Key) -> Option<u128> {
        self.young.get(key).or_else(|| self.old.get(key)).map(|cached| cached.hash)
    }

    /// Announces a write. Rows that were read before may be newer than the version of their reader from now on, so
    /// they are no longer cached.
    pub(crate) fn begin_write(&mut self) {
        self.version += 1;
    }

    /// Caches newly written rows with their digest hashes. They are newer than every existing view.
    pub(crate) fn insert_written(&mut self, rows: impl IntoIterator<Item = (Key, Option<Row>, u128)>) {
        self.version += 1;
        for (key, row, hash) in rows {
            match row {
                Some(row) if is_small(&row) => {
                    let since = self.version;
                    self.insert(key, Cached { row: detached(row), hash, since });
                }
                _ => {
                    let removed = self.young.remove(&key);
                    self.source_bytes -= removed.map_or(0, |row| source_len(&row.row));
                    self.old.remove(&key);
                }
            }
        }
    }

    /// Drops all rows, because the shard's state was replaced. Existing views ignore rows cached later.
    pub(crate) fn clear(&mut self) {
        self.version += 1;
        self.young.clear();
        self.old.clear();
        self.source_bytes = 0;
    }

    fn insert(&mut self, key: Key, row: Cached) {
        if self.young.len() >= self.limit / 2 || self.source_bytes >= SOURCE_BYTES_MAX {
            self.old.clear();
            std::mem::swap(&mut self.young, &mut self.old);
            self.source_bytes = 0;
        }
        self.source_bytes += source_len(&row.row);
        let replaced = self.young.insert(key, row);
        self.source_bytes -= replaced.map_or(0, |row| source_len(&row.row));
    }
}

fn source_len(row: &Row) -> usize {
    if let Row::Definition(definition) = row { definition.source.len() } else { 0 }
}

/// Whether a row is worth caching, because the next commands or steps of its session read it again.
pub(crate) fn is_hot(key: &Key) -> bool {
    matches!(key, Key::Shard | Key::Spend(..) | Key::Tally(_) | Key::TallyCursor)
        || matches!(key, Key::LedgerHead | Key::LedgerSource(_) | Key::OpenCell(..))
        || is_catalog_key(key)
        || session_of(key).is_some()
}

/// The session whose commands read a row, if those of no other do.
pub(crate) fn session_of(key: &Key) -> Option<SessionId> {
    match key {
        Key::Session(id) | Key::Scope(id, _) | Key::Step(id, _) | Key::Event(id, _) | Key::Pending(id, _) => {
            Some(*id)
        }
        _ => None,
    }
}

/// Whether a row belongs to the catalog, which rarely changes.
pub(crate) fn is_catalog_key(key: &Key) -> bool {
    matches!(
        key,
        Key::Definition(_) | Key::Workflow(..) | Key::TenantBudget(_) | Key::Tenant(_) | Key::Token(_)
    )
}

fn is_small(row: &Row) -> bool {
    let Row::Event(event, _) = row else { return true };
    match &event.data {
        EventData::StepFailed { .. } | EventData::StepDeferred { .. } | EventData::SessionFailed { .. } => {
            false
        }
        data => data.content_len() <= VALUE_BYTES_MAX,
    }
}

/// Copies the value and the transcript of an event. They would keep its whole log entry in memory.
fn detached(mut row: Row) -> Row {
    if let Row::Event(event, _) = &mut row
        && event.data.value().is_some()
        && let Some(value) = Arc::make_mut(event).data.value_mut()
    {
        *value = Bytes::copy_from_slice(value);
    }
    if let Row::Event(event, _) = &mut row
        && event.data.transcript().is_some()
        && let Some(transcript) = Arc::make_mut(event).data.transcript_mut()
    {
        *transcript = Bytes::copy_from_slice(transcript);
    }
    row
}

#[cfg(test)]
mod tests {
    use ids::{Digest, Seq, Timestamp};
    use machine::Event;

    use super::*;

    #[test]
    fn a_cached_event_does_not_keep_its_log_entry() {
        let (entry, key) = (Bytes::from(vec![b'1'; 1 << 20]), Key::Event(SessionId::default(), Seq(1)));
        let row = || {
            let data = EventData::TaskRenewed { input: entry.slice(..3) };
            Row::Event(Arc::new(Event { seq: Seq(1), at: Timestamp(0), step: None, data }), Digest::default())
        };
        let mut cache = RowCache::new(8);
        cache.insert_written([(key.clone(), Some(row()), 0)]);
        assert!(entry.is_unique());
        assert_eq!(cache.get(&key), Some(row()));
    }

    #[test]
    fn a_row_that_was_missed_before_a_write_is_not_cached_during_it() {
        let (mut cache, key) = (RowCache::new(8), Key::Workflow("t".into(), "w".into()));
        let before = cache.version();
        cache.begin_write();
        // The reader may have found what is being written, which views of its version must not see.
        cache.insert_seen(key.clone(), Row::Present, 0, before);
        assert_eq!(cache.get_at(&key, before), None);
        cache.insert_seen(key.clone(), Row::Present, 0, cache.version());
        assert_eq!((cache.get_at(&key, before), cache.get(&key)), (None, Some(Row::Present)));
    }
}
