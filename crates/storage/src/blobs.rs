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

/// What the database has been told about blob files since it was opened, and what is left to do.
#[derive(Default)]
pub(crate) struct Blobs {
    is_enabled: AtomicBool,
    is_collecting: AtomicBool,
    /// Held while `is_collecting` is changed, or has to stay as it is.
    collection: Mutex<()>,
}

/// Sets the options that have no effect until blob files are turned on.
pub(crate) fn configure(options: &mut Options, cache: &Cache) {
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_file_size(FILE_BYTES);
    options.set_blob_compression_type(DBCompressionType::Lz4);
    options.set_blob_gc_age_cutoff(1.0);
    options.set_blob_gc_force_threshold(FORCED_SHARE);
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

    /// Has live blobs moved to new files in the background, for as long as over a quarter of all is garbage.
    pub(crate) fn collect_blobs(&self) -> Result<(), Error> {
        let total = self.number("rocksdb.live-blob-file-size");
        let garbage = self.number("rocksdb.live-blob-file-garbage-size");
        // One compaction may move all live blobs before it deletes a file.
        let has_room =
            crate::free_bytes(self.db.path()).is_ok_and(|free| free / 2 > total.saturating_sub(garbage));
        // Not always, because every compaction then rewrites the blobs of its tables.
        let collects = has_room && garbage > total / GARBAGE_DIVISOR;
        let Some(_collection) = self.blobs.collection.try_lock() else { return Ok(()) };
        self.set_collecting(collects)
    }

    /// Runs a compaction so that it moves all live blobs of its tables to new files.
    pub(crate) fn moving_blobs(&self, compact: impl FnOnce()) -> Result<(), Error> {
        let _collection = self.blobs.collection.lock();
        let was_collecting = self.blobs.is_collecting.load(Ordering::SeqCst);
        self.enable_blobs();
        self.set_collecting(true)?;
        compact();
        self.set_collecting(was_collecting)
    }

    fn set_collecting(&self, collects: bool) -> Result<(), Error> {
        if collects != self.blobs.is_collecting.load(Ordering::SeqCst) {
            self.db.set_options(&[(
                "enable_blob_garbage_collection",
                if collects { "true" } else { "false" },
            )])?;
            self.blobs.is_collecting.store(collects, Ordering::SeqCst);
        }
        Ok(())
    }
}
