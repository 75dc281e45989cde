//! Moves a database to its newest data key while it is in use, from older keys or from plaintext.
//!
//! There are three steps: [`Rewrite::count`] finds out whether old values are left, [`Rewrite::rewrite`] stores them
//! anew, and [`Rewrite::purge`] replaces the files that still have their former versions. Nothing records progress:
//! every value names its key, so after a crash the steps are simply repeated.

use std::{
    fs,
    path::{Path, PathBuf},
};

use keyring::{KeyId, key_id};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, ReadOptions, WriteBatch};

use crate::{
    Error, StateDb, keys,
    sealing::{Sealing, open_row},
};

/// Maximum number of values read at a time. Apply waits while those of a shard are written.
const PAGE_LEN: u64 = 256;
/// Size in bytes at which a page is full.
const PAGE_BYTES: u64 = 512 << 10;
/// Approximate size in bytes of the tables that one compaction replaces. A node that stops waits for it.
const SLICE_BYTES: usize = 32 << 20;
/// How often [`Work::Waiting`] is reported for a file that a reader may still hold.
const WAITS_MAX: usize = 100;

/// What has just been done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// So many bytes were read.
    Read(u64),
    /// Values were stored anew.
    Rewritten {
        /// Their number.
        values: u64,
        /// Their size, and that of the values between them.
        bytes: u64,
    },
    /// Tables of so many bytes were compacted.
    Compacted(u64),
    /// Nothing: a reader has to finish first.
    Waiting,
}

/// Called without any lock between two pieces of work, so it may sleep. Returns whether to go on.
pub type Pace<'a> = &'a mut dyn FnMut(Work) -> bool;

/// The values of a database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Census {
    /// The number of all.
    pub values: u64,
    /// The number of those that are plaintext or have an old key.
    pub old: u64,
}

/// A database whose values can be moved to the newest key of its ring. Keys before `key` are old.
///
/// All methods block, and fail with [`Error::Interrupted`] once `pace` says so. Begin only when
/// [`keyring::Ring::is_sealing_with_old_key`] is false.
pub trait Rewrite {
    /// Counts the values.
    ///
    /// # Errors
    ///
    /// A read fails.
    fn count(&self, key: KeyId, pace: Pace<'_>) -> Result<Census, Error>;

    /// Stores old values anew.
    ///
    /// # Errors
    ///
    /// A read or write fails, or a value is damaged. In that case, all others are still stored anew.
    fn rewrite(&self, key: KeyId, pace: Pace<'_>) -> Result<(), Error>;

    /// Makes all writes durable, and replaces every table and blob file. Call it once no value is old.
    ///
    /// # Errors
    ///
    /// A write fails, or a file is left.
    fn purge(&self, pace: Pace<'_>) -> Result<(), Error>;
}

pub(crate) fn report(pace: Pace<'_>, work: Work) -> Result<(), Error> {
    if pace(work) { Ok(()) } else { Err(Error::Interrupted) }
}

/// A value that is to be replaced, unless it has changed since it was read.
pub(crate) struct Replacement {
    pub(crate) key: Vec<u8>,
    pub(crate) old: Vec<u8>,
    pub(crate) new: Vec<u8>,
}

impl Replacement {
    /// Adds it to a batch if it still applies. No other value may be written to its key before the batch.
    pub(crate) fn add_to(&self, batch: &mut WriteBatch, db: &DB) {
        // If the read fails, the value stays old, and the next count finds it.
        if db.get_pinned(&self.key).is_ok_and(|now| now.is_some_and(|now| now[..] == self.old[..])) {
            batch.put(&self.key, &self.new);
        }
    }
}

/// Consecutive values of a database.
#[derive(Default)]
pub(crate) struct Page {
    /// The keys and values of the old ones.
    old: Vec<(Vec<u8>, Vec<u8>)>,
    values: u64,
    bytes: u64,
    /// Where the next page begins.
    next: Option<Vec<u8>>,
}

impl Page {
    /// Reads from one key up to at most another. Each page has its own iterator, because one would keep files alive.
    pub(crate) fn read(db: &DB, from: &[u8], to: &[u8], key: KeyId) -> Result<Self, Error> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(to);
        options.fill_cache(false);
        let (mut page, mut values) = (Self::default(), db.raw_iterator_opt(options));
        values.seek(from);
        while let Some((at, value)) = values.item() {
            if page.values >= PAGE_LEN || page.bytes >= PAGE_BYTES {
                page.next = Some(at.to_vec());
                break;
            }
            page.values += 1;
            page.bytes += (at.len() + value.len()) as u64;
            if key_id(value) < Some(key) {
                page.old.push((at.to_vec(), value.to_vec()));
            }
            values.next();
        }
        values.status()?;
        Ok(page)
    }
}

/// Counts the values of all pages, from a key on.
pub(crate) fn count_pages(
    first: &[u8],
    read: impl Fn(&[u8]) -> Result<Page, Error>,
    pace: Pace<'_>,
) -> Result<Census, Error> {
    let (mut census, mut next) = (Census::default(), Some(first.to_vec()));
    while let Some(from) = next {
        let page = read(&from)?;
        census.values += page.values;
        census.old += page.old.len() as u64;
        report(pace, Work::Read(page.bytes))?;
        next = page.next;
    }
    Ok(census)
}

/// Passes the old values of all pages through `reseal`, and the results to `write`.
pub(crate) fn rewrite_pages(
    first: &[u8],
    read: impl Fn(&[u8]) -> Result<Page, Error>,
    reseal: impl Fn(&[u8], &[u8]) -> Result<Vec<u8>, Error>,
    write: impl Fn(Vec<Replacement>) -> Result<(), Error>,
    pace: Pace<'_>,
) -> Result<(), Error> {
    let (mut damage, mut next) = (None, Some(first.to_vec()));
    while let Some(from) = next {
        let (page, mut replacements) = (read(&from)?, Vec::new());
        for (key, old) in page.old {
            match reseal(&key, &old) {
                Ok(new) => replacements.push(Replacement { key, old, new }),
                Err(error) => damage = damage.or(Some(error)),
            }
        }
        let (values, bytes) = (replacements.len() as u64, page.bytes);
        if values > 0 {
            write(replacements)?;
        }
        report(pace, if values > 0 { Work::Rewritten { values, bytes } } else { Work::Read(bytes) })?;
        next = page.next;
    }
    damage.map_or(Ok(()), Err)
}

/// A range of keys with both its ends; `None` for an open one.
pub(crate) struct Slice {
    from: Option<Vec<u8>>,
    to: Option<Vec<u8>>,
    pub(crate) bytes: u64,
}

impl Slice {
    /// Ranges that together cover all keys.
    pub(crate) fn all(db: &DB) -> Result<Vec<Self>, Error> {
        let mut tables = db.live_files()?;
        tables.sort_by(|one, other| one.end_key.cmp(&other.end_key));
        let (mut slices, mut from, mut bytes) = (Vec::new(), None::<Vec<u8>>, 0);
        for table in tables {
            bytes += table.size;
            let is_ahead = |end: &Vec<u8>| from.as_ref().is_none_or(|from| from <= end);
            let Some(end) = table.end_key.filter(|end| bytes >= SLICE_BYTES && is_ahead(end)) else {
                continue;
            };
            let after = [end.as_slice(), &[0]].concat();
            slices.push(Self { from: from.replace(after), to: Some(end), bytes: bytes as u64 });
            bytes = 0;
        }
        slices.push(Self { from, to: None, bytes: bytes as u64 });
        Ok(slices)
    }

    /// Replaces the tables of the range, even those that `RocksDB` has no reason to touch.
    pub(crate) fn compact(&self, db: &DB) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        db.compact_range_opt(self.from.as_ref(), self.to.as_ref(), &options);
    }
}

/// The files of a database that have an extension.
pub(crate) fn files(database: &Path, extension: &str) -> Result<Vec<PathBuf>, Error> {
    let mut files = Vec::new();
    for entry in fs::read_dir(database).map_err(Error::io(database))? {
        let path = entry.map_err(Error::io(database))?.path();
        if path.extension().is_some_and(|found| found == extension) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Waits until files are deleted. Only this shows that a compaction has succeeded: it reports no error.
pub(crate) fn until_gone(mut files: Vec<PathBuf>, pace: Pace<'_>) -> Result<(), Error> {
    for _ in 0..WAITS_MAX {
        files.retain(|file| file.exists());
        if files.is_empty() {
            return Ok(());
        }
        report(pace, Work::Waiting)?;
    }
    Err(Error::NotReplaced(files.swap_remove(0)))
}

impl StateDb {
    /// Rows of all shards and incarnations, but no node keys.
    fn page(&self, from: &[u8], key: KeyId) -> Result<Page, Error> {
        Page::read(&self.db, from, &[0xff], key)
    }

    /// Writes those that belong to current incarnations. Others are about to be removed, or are part of an import, and
    /// left to a later attempt.
    fn replace_rows(&self, replacements: &[Replacement]) -> Result<(), Error> {
        for rows in replacements.chunk_by(|one, other| one.key.get(..6) == other.key.get(..6)) {
            let (shard, incarnation) = keys::read_prefix(&rows[0].key)?;
            // Under this lock, no other rows of the shard are written.
            let _memory = self.memory(shard).upgradable_read();
            if incarnation == self.incarnation(shard) {
                let mut batch = WriteBatch::default();
                rows.iter().for_each(|row| row.add_to(&mut batch, &self.db));
                self.write(batch)?;
            }
        }
        Ok(())
    }
}

impl Rewrite for StateDb {
    fn count(&self, key: KeyId, pace: Pace<'_>) -> Result<Census, Error> {
        count_pages(&[], |from| self.page(from, key), pace)
    }

    fn rewrite(&self, key: KeyId, pace: Pace<'_>) -> Result<(), Error> {
        self.resume_blobs();
        let reseal = |at: &[u8], old: &[u8]| -> Result<Vec<u8>, Error> {
            let (record, mut sealing) = (open_row(self.ring(), at, old)?, Sealing::new(self.ring()));
            Ok(sealing.row(at, &record).to_vec())
        };
        rewrite_pages(&[], |from| self.page(from, key), reseal, |rows| self.replace_rows(&rows), pace)
    }

    fn purge(&self, pace: Pace<'_>) -> Result<(), Error> {
        // A compaction keeps the versions that a snapshot can see. Without any snapshot, the property is 0.
        let earlier = 1..self.db.latest_sequence_number();
        while earlier.contains(&self.number("rocksdb.oldest-snapshot-sequence")) {
            report(pace, Work::Waiting)?;
        }
        self.flush()?;
        let tables = files(self.db.path(), "sst")?;
        for slice in Slice::all(&self.db)? {
            slice.compact(&self.db);
            report(pace, Work::Compacted(slice.bytes))?;
        }
        until_gone(tables, pace)?;
        // A second round: while tables referred to old values, compactions may have moved those into new blob files.
        let blobs = files(self.db.path(), "blob")?;
        if !blobs.is_empty() {
            for slice in Slice::all(&self.db)? {
                self.moving_blobs(|| slice.compact(&self.db))?;
                report(pace, Work::Compacted(slice.bytes))?;
            }
        }
        until_gone(blobs, pace)
    }
}
