//! Transfer of a shard's state to another node.
//!
//! The sender exports a consistent snapshot. The receiver writes it into a new incarnation, which replaces the
//! current one only when it is complete.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use ids::ShardId;
use machine::Key;
use rocksdb::{Direction, IteratorMode, ReadOptions, WriteBatch};

use crate::{
    Error, StateDb,
    digest::{RowSum, Stored, digest_key},
    keys,
    pack::Table,
    reclaim::Deletions,
    sealing::{Sealing, open_row},
    state::{applied_key, incarnation_key},
};

/// Approximate size in bytes of one part of an export.
const PART_BYTES: usize = 1 << 20;

/// A part of an exported shard, passed to the sink of [`StateDb::export`].
#[derive(Debug)]
pub enum Exported {
    /// The applied position of the shard. Always the first part.
    Applied(Bytes),
    /// About 1 MiB of encoded rows and packs, without their shard prefix.
    Rows(Vec<(Bytes, Bytes)>),
}

/// An incarnation that is not current, and never will be.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) shard: ShardId,
    pub(crate) incarnation: u32,
    /// Whether a view may still read its rows.
    may_be_read: bool,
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
            let opened = match open_row(self.ring(), &key, &value)? {
                Cow::Owned(record) => Some(Bytes::from(record)),
                Cow::Borrowed(_) => None,
            };
            let value = opened.unwrap_or_else(|| value.into());
            bytes += key.len() + value.len();
            rows.push((Bytes::copy_from_slice(&key[from.len()..]), value));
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
    /// The write fails.
    pub fn import(self: &Arc<Self>, shard: ShardId, applied: Bytes) -> Result<Import, Error> {
        let incarnation = {
            let mut imports = self.last_imports.lock();
            let last = imports.entry(shard).or_insert(0);
            *last = self.incarnation(shard).max(*last) + 1;
            *last
        };
        // The sweep may have been unable to read as far as the rows of an earlier import with this number.
        self.remove(shard, incarnation)?;
        let (db, sum) = (Arc::clone(self), RowSum::default());
        Ok(Import { db, shard, incarnation, applied, rows: 0, crc32c: 0, sum, installed: false })
    }

    /// Replaces the rows of a damaged shard with none, without reading them. Durable when it returns.
    ///
    /// # Errors
    ///
    /// A write or flush fails. The call can be retried.
    pub fn discard(self: &Arc<Self>, shard: ShardId, applied: Bytes) -> Result<(), Error> {
        let incarnation = self.incarnation(shard);
        self.drop_buffer(shard);
        self.import(shard, applied)?.install()?;
        // A compaction would fail on a damaged table, so delete those that hold nothing else.
        self.leftovers.lock().push(Leftover { shard, incarnation, may_be_read: false });
        self.flush()
    }

    /// Frees the space of the tables that hold only rows of a removed incarnation, without waiting for a compaction.
    pub(crate) fn delete_tables(&self, leftover: &Leftover) {
        let &Leftover { shard, incarnation, may_be_read } = leftover;
        let (from, to) = (keys::prefix(shard, incarnation), keys::after(shard, incarnation));
        if !may_be_read && let Err(error) = self.db.delete_file_in_range(&from[..], &to[..]) {
            tracing::debug!(%shard, %error, "cannot delete unused tables; leaving them to compaction");
        }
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
                self.garbage.add(keys::prefix(shard, incarnation), Deletions::ALL);
            }
            next = after.to_vec();
        }
        // One damaged shard must not keep the others from opening. It is reported when its rows are read.
        if let Err(error) = keys.status() {
            tracing::warn!(%error, "cannot search all of the state for unused rows");
        }
        if batch.is_empty() { Ok(()) } else { self.write_ranges(batch) }
    }

    pub(crate) fn remove(&self, shard: ShardId, incarnation: u32) -> Result<(), Error> {
        let mut batch = WriteBatch::default();
        batch.delete_range(&keys::prefix(shard, incarnation)[..], &keys::after(shard, incarnation)[..]);
        batch.delete(applied_key(shard, incarnation));
        batch.delete(digest_key(shard, incarnation));
        self.write_ranges(batch)?;
        self.garbage.add(keys::prefix(shard, incarnation), Deletions::ALL);
        Ok(())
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
    sum: RowSum,
    installed: bool,
}

impl Drop for Import {
    fn drop(&mut self) {
        if !self.installed {
            let (shard, incarnation) = (self.shard, self.incarnation);
            // This fails if a full disk has interrupted the import. The next flush repeats it.
            let _ = self.db.remove(shard, incarnation);
            self.db.leftovers.lock().push(Leftover { shard, incarnation, may_be_read: false });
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
        let (mut batch, mut sealing) = (WriteBatch::default(), Sealing::new(self.db.ring()));
        for (key, value) in rows {
            let stored = self.sum.add(&key, &value).map_err(|(place, reason)| {
                let place = place.unwrap_or_else(|| format!("key {key:02x?}"));
                Error::corrupt(format!("snapshot, {place}"), reason)
            })?;
            if matches!(stored, Stored::Row(Key::Chunk(_)) | Stored::Pack(Table::Packs, _)) {
                self.db.enable_blobs();
            }
            let full = [&prefix[..], &key].concat();
            batch.put(&full, sealing.row(&full, &value));
            self.rows += 1;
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
        batch.put(digest_key(shard, incarnation), self.sum.digest.0.to_be_bytes());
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
        // After a retry, the old incarnation may be this one.
        if old != incarnation && db.remove(shard, old).is_err() {
            db.leftovers.lock().push(Leftover { shard, incarnation: old, may_be_read: true });
        }
        Ok(())
    }
}

/// Continues the CRC32C `before` of preceding rows with another row.
#[must_use]
pub fn row_checksum(before: u32, key: &[u8], value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(before, key), value)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ids::{SessionId, StepId};
    use machine::Row;
    use testkit::SmallDisk;

    use super::*;
    use crate::StateOptions;

    #[test]
    fn rows_of_an_import_that_a_full_disk_interrupted_go_without_a_restart() {
        let temp = tempfile::tempdir().unwrap();
        // `RocksDB` resumes only once there is room for a memtable.
        let Some(disk) = SmallDisk::mount(temp.path(), 200) else { return };
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
        let db = Arc::new(StateDb::open(&temp.path().join("state"), options).unwrap());
        let mut import = db.import(ShardId(5), Bytes::from_static(b"applied")).unwrap();
        let row = |number| {
            let key = crate::encode_key(&Key::Item(SessionId::default(), StepId::default(), number));
            (Bytes::from(key), record::encode_row(&Row::Item(Bytes::from_static(b"1"))))
        };
        import.put((0..20_000).map(row)).unwrap();
        disk.fill().unwrap();
        assert!(db.flush().unwrap_err().is_no_space());
        drop(import);

        disk.free().unwrap();
        let flushed = testkit::wait_until("a flush", Duration::from_secs(60), async || db.flush().ok());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(flushed).unwrap();
        assert_eq!(db.db.iterator(IteratorMode::Start).count(), 0);
        drop(db);
        drop(disk);
    }
}
