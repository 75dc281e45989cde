//! The Raft log of one shard.

use std::{
    fmt, io,
    ops::Range,
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use ids::ShardId;
use parking_lot::Mutex;
use rocksdb::{IteratorMode, ReadOptions};

use super::{
    COMMITTED, Done, Inner, LogState, Op, PURGED, VOTE, entry_index, entry_key, meta_key, tail::Tail,
};
use crate::Error;

/// The Raft log of one shard. Cheap to clone.
#[derive(Clone)]
pub struct ShardLog {
    pub(super) inner: Arc<Inner>,
    pub(super) queue: mpsc::SyncSender<Op>,
    pub(super) tail: Arc<Mutex<Tail>>,
    pub(super) shard: ShardId,
}

impl ShardLog {
    /// Appends entries. They are readable when this returns, and durable when `done` reports success.
    ///
    /// # Panics
    ///
    /// Their indexes are not consecutive.
    pub fn append(&self, entries: Vec<(u64, Bytes)>, done: Done) {
        let is_consecutive = entries.is_sorted_by(|(first, _), (second, _)| first + 1 == *second);
        assert!(is_consecutive, "the entries for the log of shard {} have a gap", self.shard);
        if entries.is_empty() {
            done(Ok(()));
            return;
        }
        {
            let mut tail = self.tail.lock();
            for (index, bytes) in &entries {
                tail.push(*index, bytes.clone());
            }
        }
        self.send(Op::Append { shard: self.shard, entries, done });
    }

    /// Saves a vote. It is durable when `done` reports success.
    pub fn save_vote(&self, vote: Bytes, done: Done) {
        self.send(Op::Vote { shard: self.shard, vote, done });
    }

    /// Records the committed log id, which is written with the next batch.
    pub fn save_committed(&self, committed: Bytes) {
        let mut tail = self.tail.lock();
        (tail.committed, tail.is_committed_new) = (Some(committed), true);
    }

    /// Removes all entries from index `from` on.
    pub fn truncate(&self, from: u64, done: Done) {
        self.tail.lock().truncate(from);
        self.send(Op::Truncate { shard: self.shard, from, done });
    }

    /// Removes all entries before index `to`, and records `purged` as the id of the last of them.
    pub fn purge(&self, to: u64, purged: Bytes, done: Done) -> Result<(), Error> {
        let from = self.first_index()?.unwrap_or(to);
        self.tail.lock().purge(to);
        self.send(Op::Purge { shard: self.shard, from: from.min(to), to, purged, done });
        Ok(())
    }

    /// Removes all entries, and what is recorded about purged and committed ones. Nothing else may use the log until
    /// `done` is called.
    pub fn clear(&self, done: Done) {
        *self.tail.lock() = Tail::default();
        self.send(Op::Clear { shard: self.shard, done });
    }

    fn send(&self, op: Op) {
        if let Err(mpsc::SendError(op)) = self.queue.send(op) {
            let (Op::Append { done, .. }
            | Op::Vote { done, .. }
            | Op::Truncate { done, .. }
            | Op::Purge { done, .. }
            | Op::Clear { done, .. }
            | Op::Replace { done, .. }
            | Op::Stop { done }) = op;
            done(Err(io::Error::other("the log writer has stopped")));
        }
    }

    /// The saved vote, if any.
    ///
    /// # Errors
    ///
    /// The read fails.
    pub fn vote(&self) -> Result<Option<Bytes>, Error> {
        self.inner.get(&meta_key(self.shard, VOTE))
    }

    /// The last recorded committed log id.
    ///
    /// # Errors
    ///
    /// The read fails.
    pub fn committed(&self) -> Result<Option<Bytes>, Error> {
        let recent = self.tail.lock().committed.clone();
        if recent.is_some() {
            return Ok(recent);
        }
        self.inner.get(&meta_key(self.shard, COMMITTED))
    }

    /// The boundaries of the log.
    ///
    /// # Errors
    ///
    /// The read fails.
    pub fn state(&self) -> Result<LogState, Error> {
        let purged = self.inner.get(&meta_key(self.shard, PURGED))?;
        if let Some((_, bytes)) = self.tail.lock().entries.back() {
            return Ok(LogState { purged, last: Some(bytes.clone()) });
        }
        Ok(LogState { purged, last: self.edge(true)?.map(|(_, bytes)| bytes) })
    }

    /// Index of the last entry known to be durable; 0 for none.
    #[must_use]
    pub fn durable(&self) -> u64 {
        self.tail.lock().durable
    }

    /// Reads a range of entries from its start, up to about `bytes_max` bytes but at least one entry.
    ///
    /// # Errors
    ///
    /// The read fails, or an entry is missing.
    pub fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Bytes>, Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        // Entries older than the tail are on disk. Those in the tail may not be yet. A range may span both.
        let (mut entries, mut bytes, mut at) = (Vec::new(), 0, range.start);
        while at < range.end && (entries.is_empty() || bytes < bytes_max) {
            if let Some(recent) = self.read_tail(&(at..range.end), bytes_max - bytes) {
                entries.extend(recent);
                break;
            }
            let first = self.tail.lock().entries.front().map(|(first, _)| *first);
            let end = first.map_or(range.end, |first| first.clamp(at + 1, range.end));
            let (older, after) = self.read_db(&(at..end), bytes_max - bytes)?;
            if older.is_empty() {
                // Nothing on disk in this range: continue with the tail, if it starts later.
                match first {
                    Some(first) if first > at => at = first,
                    _ => break,
                }
                continue;
            }
            at = after;
            bytes = bytes.saturating_add(older.iter().map(Bytes::len).sum()).min(bytes_max);
            entries.extend(older);
        }
        Ok(entries)
    }

    fn read_tail(&self, range: &Range<u64>, bytes_max: usize) -> Option<Vec<Bytes>> {
        let tail = self.tail.lock();
        let (first, _) = tail.entries.front()?;
        let skip = usize::try_from(range.start.checked_sub(*first)?).ok()?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (_, entry) in tail.entries.iter().skip(skip).take_while(|(index, _)| *index < range.end) {
            if bytes > bytes_max {
                break;
            }
            bytes += entry.len();
            entries.push(entry.clone());
        }
        Some(entries)
    }

    /// Entries on disk, and the index after them. They begin later than the range if its start is purged.
    fn read_db(&self, range: &Range<u64>, bytes_max: usize) -> Result<(Vec<Bytes>, u64), Error> {
        let db = self.inner.db.read();
        let db = db.as_ref().ok_or_else(|| self.inner.closed())?;
        let (from, to) = (entry_key(self.shard, range.start), entry_key(self.shard, range.end));
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(to);
        let (mut entries, mut bytes, mut next) = (Vec::new(), 0, None);
        for item in db.iterator_opt(IteratorMode::From(&from, rocksdb::Direction::Forward), options) {
            let (key, value) = item?;
            let index = entry_index(&key);
            if next.is_some() && index != next {
                let place = format!("log of shard {}, entry {}", self.shard, next.unwrap_or_default());
                return Err(Error::corrupt(place, "entry is missing"));
            }
            if bytes > bytes_max {
                break;
            }
            next = index.map(|index| index + 1);
            let entry = self.inner.open(&key, value)?;
            bytes += entry.len();
            entries.push(entry);
        }
        Ok((entries, next.unwrap_or(range.end)))
    }

    /// The first or last entry on disk.
    fn edge(&self, last: bool) -> Result<Option<(u64, Bytes)>, Error> {
        let db = self.inner.db.read();
        let db = db.as_ref().ok_or_else(|| self.inner.closed())?;
        let (low, high) = (entry_key(self.shard, 0), entry_key(self.shard, u64::MAX));
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(low);
        options.set_iterate_upper_bound(high);
        let mode = if last { IteratorMode::End } else { IteratorMode::Start };
        match db.iterator_opt(mode, options).next().transpose()? {
            Some((key, value)) => {
                let entry = self.inner.open(&key, value)?;
                Ok(entry_index(&key).map(|index| (index, entry)))
            }
            None => Ok(None),
        }
    }

    pub(super) fn first_index(&self) -> Result<Option<u64>, Error> {
        let in_tail = self.tail.lock().entries.front().map(|(first, _)| *first);
        let on_disk = self.edge(false)?.map(|(index, _)| index);
        Ok(match (in_tail, on_disk) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        })
    }

    /// Checks that the entries on disk have no gaps, and records the last one as durable.
    pub(super) fn check(&self) -> Result<(), Error> {
        let (Some((first, _)), Some((last, _))) = (self.edge(false)?, self.edge(true)?) else {
            return Ok(());
        };
        self.tail.lock().durable = last;
        let mut at = first;
        while at <= last {
            let (entries, _) = self.read_db(&(at..last + 1), 8 << 20)?;
            if entries.is_empty() {
                return Err(Error::corrupt(
                    format!("log of shard {}, entry {at}", self.shard),
                    "entry is missing",
                ));
            }
            at += entries.len() as u64;
        }
        Ok(())
    }
}

impl fmt::Debug for ShardLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardLog").field("shard", &self.shard).finish_non_exhaustive()
    }
}
