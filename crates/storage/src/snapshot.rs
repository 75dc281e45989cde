//! Transfer of a shard's state to another node.
//!
//! The sender exports a consistent snapshot. The receiver writes it into a new incarnation, which replaces the
//! current one only when it is complete.

use std::sync::Arc;

use bytes::Bytes;
use ids::ShardId;
use rocksdb::{Direction, IteratorMode, ReadOptions, WriteBatch};

use crate::{
    Error, RowDigest, StateDb,
    digest::digest_key,
    keys,
    state::{applied_key, incarnation_key},
};

/// Approximate size in bytes of one part of an export.
const PART_BYTES: usize = 1 << 20;

/// A part of an exported shard, passed to the sink of [`StateDb::export`].
#[derive(Debug)]
pub enum Exported {
    /// The applied position of the shard. Always the first part.
    Applied(Bytes),
    /// About 1 MiB of encoded rows, without their shard prefix.
    Rows(Vec<(Bytes, Bytes)>),
}

impl StateDb {
    /// Exports the current state of a shard to `sink`, part by part.
    ///
    /// # Errors
    ///
    /// A read or write fails, the shard has applied nothing, or `sink` fails.
    pub fn export<E: From<Error>>(
        &self,
        shard: ShardId,
        mut sink: impl FnMut(Exported) -> Result<(), E>,
    ) -> Result<(), E> {
        let (snapshot, incarnation) = self.snapshot(shard)?;
        let applied = snapshot.get(applied_key(shard, incarnation)).map_err(Error::from)?;
        let missing = || Error::corrupt(format!("state of shard {shard}"), "the applied position is missing");
        sink(Exported::Applied(applied.ok_or_else(missing)?.into()))?;
        let from = keys::prefix(shard, incarnation);
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(keys::prefix(shard, incarnation + 1));
        // Rows are read only once: do not evict the working set from the block cache.
        options.fill_cache(false);
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for item in snapshot.iterator_opt(IteratorMode::From(&from, Direction::Forward), options) {
            let (key, value) = item.map_err(Error::from)?;
            bytes += key.len() + value.len();
            rows.push((Bytes::copy_from_slice(&key[from.len()..]), value.into()));
            if bytes >= PART_BYTES {
                bytes = 0;
                sink(Exported::Rows(std::mem::take(&mut rows)))?;
            }
        }
        if rows.is_empty() { Ok(()) } else { sink(Exported::Rows(rows)) }
    }

    /// Starts to import a shard into a new incarnation.
    ///
    /// Imports of a shard are independent: one may start while another is being installed, for example when the
    /// sender has timed out and sends the state again.
    ///
    /// # Errors
    ///
    /// None at present.
    pub fn import(self: &Arc<Self>, shard: ShardId, applied: Bytes) -> Result<Import, Error> {
        let incarnation = {
            let mut imports = self.last_imports.lock();
            let last = imports.entry(shard).or_insert(0);
            *last = self.incarnation(shard).max(*last) + 1;
            *last
        };
        let (db, digest) = (Arc::clone(self), RowDigest::default());
        Ok(Import { db, shard, incarnation, applied, rows: 0, crc32c: 0, digest, installed: false })
    }

    /// Removes the rows of interrupted imports and of replaced incarnations.
    pub(crate) fn sweep(&self) -> Result<(), Error> {
        let current = self.incarnations.lock().clone();
        let mut batch = WriteBatch::default();
        let mut next: Vec<u8> = Vec::new();
        let mut keys = self.db.raw_iterator();
        // One seek per incarnation.
        loop {
            keys.seek(&next);
            let Some(key) = keys.key().filter(|key| key.len() >= 6 && key[0] != 0xff) else { break };
            let (shard, incarnation) = keys::read_prefix(key)?;
            let after = keys::after(shard, incarnation);
            if current.get(&shard).copied().unwrap_or(0) != incarnation {
                batch.delete_range(&keys::prefix(shard, incarnation)[..], &after[..]);
                batch.delete(applied_key(shard, incarnation));
                batch.delete(digest_key(shard, incarnation));
            }
            next = after.to_vec();
        }
        keys.status()?;
        if batch.is_empty() { Ok(()) } else { self.write_ranges(batch) }
    }

    fn remove(&self, shard: ShardId, incarnation: u32) -> Result<(), Error> {
        let mut batch = WriteBatch::default();
        batch.delete_range(&keys::prefix(shard, incarnation)[..], &keys::after(shard, incarnation)[..]);
        batch.delete(applied_key(shard, incarnation));
        batch.delete(digest_key(shard, incarnation));
        self.write_ranges(batch)
    }
}

/// An import in progress. Its rows are removed if it is dropped before it is installed.
#[derive(Debug)]
pub struct Import {
    db: Arc<StateDb>,
    shard: ShardId,
    incarnation: u32,
    applied: Bytes,
    rows: u64,
    crc32c: u32,
    digest: RowDigest,
    installed: bool,
}

impl Drop for Import {
    fn drop(&mut self) {
        if !self.installed {
            // If this fails, the rows are removed when the database is next opened.
            let _ = self.db.remove(self.shard, self.incarnation);
        }
    }
}

impl Import {
    /// Writes rows to the new incarnation. Each is decoded first, so that invalid data is never stored.
    ///
    /// # Errors
    ///
    /// A row is invalid, or the write fails.
    ///
    /// # Panics
    ///
    /// The import is already installed.
    pub fn put(&mut self, rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<(), Error> {
        assert!(!self.installed, "the import of shard {} is already installed", self.shard);
        let prefix = keys::prefix(self.shard, self.incarnation);
        let mut batch = WriteBatch::default();
        for (key, value) in rows {
            let decoded = keys::decode_key(&key)
                .ok_or_else(|| Error::corrupt(format!("snapshot, key {key:02x?}"), "invalid key"))?;
            proto::record::decode_row(&decoded, &value)
                .map_err(|error| Error::corrupt(format!("snapshot, {decoded:?}"), error))?;
            batch.put([&prefix[..], &key].concat(), &value);
            self.rows += 1;
            self.digest.add(RowDigest::row(&key, &value));
            self.crc32c = row_checksum(self.crc32c, &key, &value);
        }
        self.db.write(batch)
    }

    /// Number of rows written so far, and their checksum.
    #[must_use]
    pub fn rows_and_checksum(&self) -> (u64, u32) {
        (self.rows, self.crc32c)
    }

    /// The applied position of the imported state.
    #[must_use]
    pub fn applied(&self) -> &Bytes {
        &self.applied
    }

    /// Replaces the shard's current rows with the imported ones.
    ///
    /// The rows are flushed before the pointer to the current incarnation changes, and the pointer is durable when
    /// this returns.
    ///
    /// # Errors
    ///
    /// A write or flush fails. The old rows stay current and the call can be retried.
    pub fn install(&mut self) -> Result<(), Error> {
        let (db, shard, incarnation) = (Arc::clone(&self.db), self.shard, self.incarnation);
        let mut batch = WriteBatch::default();
        batch.put(applied_key(shard, incarnation), &self.applied);
        batch.put(digest_key(shard, incarnation), self.digest.0.to_be_bytes());
        db.write(batch)?;
        db.flush()?;
        let set_current = |to: u32| {
            let mut pointer = WriteBatch::default();
            pointer.put(incarnation_key(shard), to.to_be_bytes());
            db.write(pointer)
        };
        set_current(incarnation)?;
        // From here on the pointer may reach the disk, so dropping the import must not remove its rows.
        self.installed = true;
        if let Err(error) = db.flush() {
            self.installed = set_current(db.incarnation(shard)).is_err();
            return Err(error);
        }
        let memory = db.memory(shard);
        let old = {
            // Hold the lock for both changes, so that a view never mixes rows of two incarnations.
            let mut memory = memory.write();
            memory.clear();
            db.incarnations.lock().insert(shard, incarnation).unwrap_or(0)
        };
        // After a retry, the old incarnation may be this one. Rows that cannot be removed now are removed when the
        // database is next opened.
        if old != incarnation {
            let _ = db.remove(shard, old);
        }
        Ok(())
    }
}

/// Continues the CRC32C `before` of preceding rows with another row.
#[must_use]
pub fn row_checksum(before: u32, key: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(before, key), value)
}
