//! Read access to rows: through a consistent view, or in their latest state.

use std::{cell::Cell, fmt};

use ids::ShardId;
use keyring::Ring;
use machine::{Key, Read, Row};
use parking_lot::RwLock;
use rocksdb::Snapshot;

use crate::{
    Error, StateDb,
    buffer::{Memory, SortedRows},
    keys,
    rows::{decode, keep_first, merge, scan_db, scan_latest},
};

/// A consistent view of a shard.
pub struct View<'a> {
    snapshot: Snapshot<'a>,
    ring: Option<&'a Ring>,
    prefix: [u8; 6],
    memory: &'a RwLock<Memory>,
    /// Version of the cache when the view was created.
    version: u64,
    /// Buffered rows that could not be written to the database when the view was created, for example because
    /// the disk was full. They take precedence over stored rows.
    unwritten: SortedRows,
    error: Cell<Option<Error>>,
}

impl<'a> View<'a> {
    pub(crate) fn new(db: &'a StateDb, shard: ShardId) -> Self {
        let shared = db.memory(shard);
        let mut memory = shared.upgradable_read();
        // Reads keep working while writes fail. The apply path reports the error.
        let unwritten = match db.write_buffer(shard, &mut memory) {
            Ok(()) => SortedRows::new(),
            Err(_) => memory.buffer.copy_all(),
        };
        let (version, snapshot) = (memory.cache.lock().version(), db.db.snapshot());
        let prefix = keys::prefix(shard, db.incarnation(shard));
        drop(memory);
        View { snapshot, ring: db.ring(), prefix, memory: shared, version, unwritten, error: Cell::new(None) }
    }

    fn has_failed(&self) -> bool {
        let error = self.error.take();
        let has_failed = error.is_some();
        self.error.set(error);
        has_failed
    }

    /// Returns the first read error. Call this before using what was read.
    ///
    /// # Errors
    ///
    /// A read failed.
    pub fn check(&self) -> Result<(), Error> {
        self.error.take().map_or(Ok(()), Err)
    }
}

impl Read for View<'_> {
    fn get(&self, key: &Key) -> Option<Row> {
        if self.has_failed() {
            return None;
        }
        if let Some(row) = self.unwritten.get(key) {
            return row.clone();
        }
        let cached = self.memory.read().cache.lock().get_at(key, self.version);
        if cached.is_some() {
            return cached;
        }
        let full = keys::stored_key(self.prefix, key);
        match self.snapshot.get_pinned(&full) {
            Ok(Some(bytes)) => match decode(self.ring, key, &full, &bytes) {
                Ok((row, record)) => {
                    self.memory.read().cache_catalog_row(key, &row, &record, self.version);
                    Some(row)
                }
                Err(error) => keep_first(&self.error, error),
            },
            Ok(None) => None,
            Err(error) => keep_first(&self.error, error.into()),
        }
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        if from >= to || self.has_failed() {
            return Vec::new();
        }
        let unwritten = self.unwritten.range(from.clone()..to.clone());
        let unwritten = unwritten.map(|(key, row)| (key.clone(), row.clone())).collect();
        merge(unwritten, scan_db(&self.snapshot, self.ring, self.prefix, from, to), limit, &self.error)
    }
}

impl fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

/// The latest rows of a shard, without a consistent view. See [`StateDb::latest`].
pub struct Latest<'a> {
    db: &'a StateDb,
    shard: ShardId,
    memory: &'a RwLock<Memory>,
    error: Cell<Option<Error>>,
}

impl<'a> Latest<'a> {
    pub(crate) fn new(db: &'a StateDb, shard: ShardId) -> Self {
        Latest { db, shard, memory: db.memory(shard), error: Cell::new(None) }
    }

    /// Returns the first read error. Call this before using what was read.
    ///
    /// # Errors
    ///
    /// A read failed.
    pub fn check(&self) -> Result<(), Error> {
        self.error.take().map_or(Ok(()), Err)
    }

    /// Reads rows with the prefix of the current incarnation. Retries if it was replaced meanwhile, because
    /// its rows are then removed.
    fn with_prefix<T>(&self, read: impl Fn(&[u8; 6]) -> T) -> T {
        loop {
            let incarnation = self.db.incarnation(self.shard);
            let found = read(&keys::prefix(self.shard, incarnation));
            if self.db.incarnation(self.shard) == incarnation {
                return found;
            }
        }
    }
}

impl Read for Latest<'_> {
    fn get(&self, key: &Key) -> Option<Row> {
        let memory = self.memory.read();
        if let Some(row) = memory.get(key) {
            return row;
        }
        let version = memory.cache.lock().version();
        drop(memory);
        let (read, full) = self.with_prefix(|prefix| {
            let full = keys::stored_key(*prefix, key);
            (self.db.db.get_pinned(&full), full)
        });
        match read {
            Ok(Some(bytes)) => match decode(self.db.ring(), key, &full, &bytes) {
                Ok((row, record)) => {
                    self.memory.read().cache_catalog_row(key, &row, &record, version);
                    Some(row)
                }
                Err(error) => keep_first(&self.error, error),
            },
            Ok(None) => None,
            Err(error) => keep_first(&self.error, error.into()),
        }
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        if from >= to {
            return Vec::new();
        }
        let (buffered, stored) = scan_latest(self.db, self.shard, self.memory, &(from.clone()..to.clone()));
        merge(buffered, stored, limit, &self.error)
    }
}

impl fmt::Debug for Latest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latest").field("shard", &self.shard).finish_non_exhaustive()
    }
}
