//! Blob files, which keep chunks and large packs out of the tables, so that compactions do not rewrite them.
//!
//! They are turned on by the first of these that is written, so a directory without them stays as earlier releases know
//! it. From then on, other large rows go there too.
//!
//! A blob is garbage once a compaction has met its deletion, and a file is deleted once it has only garbage.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rocksdb::{Cache, DBCompressionType, Options};

use crate::{Error, StateDb};

/// Size in bytes from which a row is a blob: less than the smallest chunk, when that is packed.
pub(crate) const BLOB_BYTES_MIN: u64 = 20 << 10;
/// Size of a blob file in bytes. The chunks of a small one are more likely to be removed together.
const FILE_BYTES: u64 = 32 << 20;
/// Live blobs are moved to new files while more than one in this many bytes is garbage.
const GARBAGE_DIVISOR: u64 = 4;
/// The share of garbage at which `RocksDB` schedules those moves. Lower than the above, so that it always does.
const FORCED_SHARE: f64 = 0.2;
/// Replaces [`GARBAGE_DIVISOR`] while the disk is full.
const GARBAGE_DIVISOR_FULL: u64 = 16;

/// Which live blobs compactions move to new files.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Collection {
    #[default]
    None,
    All,
    /// Those in this share of the files, the oldest, however little garbage they have. As these go, others follow.
    Oldest(f64),
}

impl Collection {
    /// As many of the oldest files as can be copied into the free space, so that no compaction fills the disk.
    fn within(free_bytes: u64, live_bytes: u64, files: u64) -> Self {
        match (free_bytes / live_bytes.clamp(1, FILE_BYTES)).div_ceil(2) {
            0 => Self::None,
            // `RocksDB` rounds the number of files down.
            fitting => Self::Oldest(((fitting as f64 + 0.5) / files as f64).min(1.0)),
        }
    }
}

/// What the database has been told about blob files since it was opened.
#[derive(Default)]
pub(crate) struct Blobs {
    is_enabled: AtomicBool,
    /// Held while it is changed, or has to stay as it is.
    collection: Mutex<Collection>,
}

/// Sets the options that have no effect until blob files are turned on.
pub(crate) fn configure(options: &mut Options, cache: &Cache) {
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_file_size(FILE_BYTES);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    // The items of a map read the same chunk one after another.
    options.set_blob_cache(cache);
}

impl StateDb {
    /// Turns blob files on. Called before a chunk or a large pack is written.
    pub(crate) fn enable_blobs(&self) {
        if self.blobs.is_enabled.load(Ordering::SeqCst) {
            return;
        }
        match self.db.set_options(&[("enable_blob_files", "true")]) {
            Ok(()) => self.blobs.is_enabled.store(true, Ordering::SeqCst),
            // Tables can hold chunks as well, and the next chunk tries again.
            Err(error) => tracing::debug!(%error, "cannot turn blob files on"),
        }
    }

    /// Total size of the blob files in bytes.
    pub(crate) fn blob_bytes(&self) -> u64 {
        self.number("rocksdb.total-blob-file-size")
    }

    pub(crate) fn number(&self, property: &str) -> u64 {
        self.db.property_int_value(property).ok().flatten().unwrap_or(0)
    }

    /// Turns blob files on if there are any, and returns whether they are on. After a restart, compactions would
    /// otherwise move blobs back into tables.
    pub(crate) fn resume_blobs(&self) -> bool {
        let has_blobs = self.blob_bytes() > 0 || self.blobs.is_enabled.load(Ordering::SeqCst);
        if has_blobs {
            self.enable_blobs();
        }
        has_blobs
    }

    /// Has live blobs moved to new files in the background, for as long as over a quarter of all is garbage. On a full
    /// disk, less garbage is enough, and they move a few files at a time.
    pub(crate) fn collect_blobs(&self, is_full: bool) -> Result<(), Error> {
        let total = self.number("rocksdb.live-blob-file-size");
        let garbage = self.number("rocksdb.live-blob-file-garbage-size");
        let (free, live) = (crate::free_bytes(self.db.path()).unwrap_or(0), total.saturating_sub(garbage));
        // Not always, because every compaction then rewrites the blobs of its tables.
        let wanted = if is_full && garbage > total / GARBAGE_DIVISOR_FULL {
            Collection::within(free, live, self.number("rocksdb.num-blob-files"))
        } else if garbage > total / GARBAGE_DIVISOR && free / 2 > live {
            // One compaction may move all live blobs before it deletes a file.
            Collection::All
        } else {
            Collection::None
        };
        let Some(mut collection) = self.blobs.collection.try_lock() else { return Ok(()) };
        self.set_collection(&mut collection, wanted)
    }

    /// Runs a compaction so that it moves all live blobs of its tables to new files.
    pub(crate) fn moving_blobs(&self, compact: impl FnOnce()) -> Result<(), Error> {
        let mut collection = self.blobs.collection.lock();
        let before = *collection;
        self.enable_blobs();
        self.set_collection(&mut collection, Collection::All)?;
        compact();
        self.set_collection(&mut collection, before)
    }

    fn set_collection(&self, current: &mut Collection, wanted: Collection) -> Result<(), Error> {
        if wanted == *current {
            return Ok(());
        }
        let (files, garbage) =
            if let Collection::Oldest(share) = wanted { (share, 0.0) } else { (1.0, FORCED_SHARE) };
        self.db.set_options(&[
            ("enable_blob_garbage_collection", if wanted == Collection::None { "false" } else { "true" }),
            ("blob_garbage_collection_age_cutoff", files.to_string().as_str()),
            ("blob_garbage_collection_force_threshold", garbage.to_string().as_str()),
        ])?;
        *current = wanted;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_moves_only_the_files_that_it_has_room_for() {
        let within = |free_mib: u64| Collection::within(free_mib << 20, 100 * FILE_BYTES, 100);
        let expected =
            [Collection::None, Collection::Oldest(0.015), Collection::Oldest(0.045), Collection::Oldest(1.0)];
        assert_eq!([31, 60, 256, 1 << 20].map(within), expected);
    }
}
