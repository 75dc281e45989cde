//! Compactions that deletions call for. `RocksDB` compacts by the size of what is written, and a deletion is small,
//! whatever it frees and however many scans have to step over it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use hashbrown::HashMap;
use ids::{Digest, SessionId, StepId};
use machine::Key;
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions};

use crate::{Error, StateDb, keys};

/// The blobs of removed sessions are freed once they are more than one in this many bytes of the database.
const REMOVED_DIVISOR: u64 = 16;
/// Number of deleted pending steps of a shard at which their tombstones are dropped. A new leader scans that table, and
/// so do lists of unfinished sessions.
const PENDING_TOMBSTONES_MAX: u64 = 100_000;

/// What has been deleted from an incarnation of a shard, and may not have met a compaction yet.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Deletions {
    has_chunks: bool,
    pending_steps: u64,
    /// The size of the blobs of packed sessions, before compression.
    pub(crate) blob_bytes: u64,
}

impl Deletions {
    /// For a whole incarnation, which may have had anything.
    pub(crate) const ALL: Self = Self { has_chunks: true, pending_steps: 0, blob_bytes: u64::MAX };

    pub(crate) fn count(&mut self, key: &Key) {
        self.has_chunks |= matches!(key, Key::Chunk(_));
        self.pending_steps += u64::from(matches!(key, Key::Pending(..)));
    }
}

/// The deletions of all incarnations since the database was opened.
#[derive(Default)]
pub(crate) struct Garbage {
    by_prefix: Mutex<HashMap<[u8; 6], Deletions>>,
    /// Whether [`StateDb::reclaim`] has run.
    has_reclaimed: AtomicBool,
    /// The sequence number of the last write before [`StateDb::reclaim_all`] compacted.
    compacted: AtomicU64,
    /// Held while either runs.
    reclaiming: Mutex<()>,
    is_closing: AtomicBool,
}

impl Garbage {
    pub(crate) fn add(&self, prefix: [u8; 6], deletions: Deletions) {
        let mut by_prefix = self.by_prefix.lock();
        let sum = by_prefix.entry(prefix).or_default();
        sum.has_chunks |= deletions.has_chunks;
        sum.pending_steps += deletions.pending_steps;
        sum.blob_bytes = sum.blob_bytes.saturating_add(deletions.blob_bytes);
    }

    /// The compactions to run now. Their deletions are forgotten.
    fn take_due(&self, has_blobs: bool, disk_bytes: u64) -> Vec<Compaction> {
        let (mut by_prefix, mut due) = (self.by_prefix.lock(), Vec::new());
        let removed = by_prefix.values().map(|sum| sum.blob_bytes).fold(0, u64::saturating_add);
        for (&prefix, sum) in by_prefix.iter_mut() {
            let table = |bounds: [Key; 2]| bounds.map(|key| keys::stored_key(prefix, &key));
            let has_chunks = std::mem::take(&mut sum.has_chunks);
            if has_blobs && sum.blob_bytes > 0 && removed > disk_bytes / REMOVED_DIVISOR {
                let range = [prefix.to_vec(), [&prefix[..], &[u8::MAX]].concat()];
                due.push(Compaction { range, last_level: BottommostLevelCompaction::Skip });
                sum.blob_bytes = 0;
            } else if has_blobs && has_chunks {
                let range = table([Key::Chunk(Digest::default()), Key::ChunkHolders(Digest::default())]);
                due.push(Compaction { range, last_level: BottommostLevelCompaction::Skip });
            }
            if sum.pending_steps >= PENDING_TOMBSTONES_MAX {
                let (session, step) = (SessionId::default(), StepId::default());
                let range = table([Key::Pending(session, step), Key::Listener(session, String::new(), step)]);
                // A table that overlaps no other would move to the last level with its tombstones.
                due.push(Compaction { range, last_level: BottommostLevelCompaction::ForceOptimized });
                sum.pending_steps = 0;
            }
        }
        due
    }
}

struct Compaction {
    range: [Vec<u8>; 2],
    /// Whether to rewrite even those tables of the last level that no newer one overlaps.
    last_level: BottommostLevelCompaction,
}

impl StateDb {
    /// Frees the space of removed chunks and sessions, and drops tombstones that slow scans down.
    ///
    /// Call it regularly, and not from async code: it waits for compactions. Blob files that also have live blobs go in
    /// the background, until at most a quarter of all is garbage.
    ///
    /// # Errors
    ///
    /// The options cannot be stored.
    pub fn reclaim(&self) -> Result<(), Error> {
        let _reclaiming = self.garbage.reclaiming.lock();
        if self.garbage.is_closing.load(Ordering::SeqCst) {
            return Ok(());
        }
        let has_blobs = self.resume_blobs();
        if !self.garbage.has_reclaimed.swap(true, Ordering::SeqCst) && has_blobs {
            // Nothing records what was deleted before the database was opened. Removed sessions can wait for the next.
            let chunks = Deletions { has_chunks: true, ..Deletions::default() };
            for shard in self.used_shards() {
                self.garbage.add(keys::prefix(shard, self.incarnation(shard)), chunks);
            }
        }
        for Compaction { range, last_level } in self.garbage.take_due(has_blobs, self.disk_bytes()) {
            self.compact(Some(range), last_level);
        }
        if has_blobs { self.collect_blobs(false) } else { Ok(()) }
    }

    /// Like [`StateDb::reclaim`], for a full disk: frees the space of all removed rows, however few. Call it every few
    /// seconds, and [`StateDb::reclaim`] once there is room, because until then blobs keep moving.
    ///
    /// # Errors
    ///
    /// The flush fails, or the options cannot be stored.
    pub fn reclaim_all(&self) -> Result<(), Error> {
        let _reclaiming = self.garbage.reclaiming.lock();
        if self.garbage.is_closing.load(Ordering::SeqCst) {
            return Ok(());
        }
        let has_blobs = self.resume_blobs();
        let collect = || if has_blobs { self.collect_blobs(true) } else { Ok(()) };
        // Also before the compaction, which would otherwise move as many blobs as once had room.
        collect()?;
        self.flush()?;
        let sequence = self.db.latest_sequence_number();
        if self.garbage.compacted.swap(sequence, Ordering::SeqCst) == sequence {
            return Ok(());
        }
        self.compact(None, BottommostLevelCompaction::Skip);
        collect()
    }

    /// Compacts a range of keys, or all of them.
    fn compact(&self, range: Option<[Vec<u8>; 2]>, last_level: BottommostLevelCompaction) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        let (from, to) = range.map(|[from, to]| (from, to)).unzip();
        self.db.compact_range_opt(from, to, &options);
    }

    /// Ends [`StateDb::reclaim`] for good, and breaks off its compaction. Call it after the last flush: no other may
    /// succeed.
    pub fn stop_reclaiming(&self) {
        self.garbage.is_closing.store(true, Ordering::SeqCst);
        if self.garbage.reclaiming.try_lock().is_none() {
            self.db.cancel_all_background_work(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use ids::ShardId;
    use machine::Tables as _;
    use rocksdb::ReadOptions;

    use super::*;
    use crate::StateOptions;

    #[test]
    fn a_scan_of_pending_steps_meets_few_tombstones_however_many_were_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 8 };
        let (db, shard) = (StateDb::open(temp.path(), options).unwrap(), ShardId(0));
        let pending = |scope| Key::Pending(SessionId::default(), StepId::new(ids::ScopeId(scope), 0));
        let mut batch = db.batch(shard);
        (0..)
            .take(usize::try_from(PENDING_TOMBSTONES_MAX).unwrap())
            .for_each(|scope| batch.delete(&pending(scope)));
        batch.commit(b"").unwrap();
        let has_few_tombstones = || {
            let mut options = ReadOptions::default();
            options.set_max_skippable_internal_keys(100);
            let mut rows = db.db.raw_iterator_opt(options);
            rows.seek(keys::stored_key(keys::prefix(shard, 0), &pending(0)));
            rows.status().is_ok()
        };
        assert!(!has_few_tombstones());
        db.reclaim().unwrap();
        assert!(has_few_tombstones());
    }

    #[test]
    fn removed_sessions_cause_a_compaction_only_once_they_are_a_share_of_the_database() {
        let garbage = Garbage::default();
        let remove = || {
            garbage.add([0; 6], Deletions { blob_bytes: 60, ..Deletions::default() });
            garbage.take_due(true, 1_600).len()
        };
        assert_eq!([remove(), remove(), remove(), remove()], [0, 1, 0, 1]);
    }
}
