//! Finds the stored rows of sessions that a batch removes.
//!
//! A node that is older than its sessions' retention removes as many as it starts. For those with a pack, its summary
//! is all that has to be read. For the others, ordinary scans would open six iterators each, sort the write buffer,
//! decode every row, and read it again for the digest. But an expired session has no buffered rows, and its stored ones
//! are next to those of the others that expire with it.

use std::ops::Range;

use hashbrown::{HashMap, HashSet};
use ids::SessionId;
use keyring::Ring;
use machine::Key;
use rocksdb::{DB, DBRawIterator, ErrorKind, ReadOptions};

use crate::{
    Error, RowDigest,
    buffer::WriteBuffer,
    keys,
    pack::{Summary, read_summary},
    rows::decode_stored_key,
    sealing::open_row,
};

/// Number of deleted rows in a run at which a cursor gives up. Only the end of its table bounds it, and any number of
/// removed sessions may follow the one that it reads.
const TOMBSTONES_MAX: u64 = 1_024;

/// Iterators that the removals of one batch share.
pub(crate) struct Removal<'a> {
    db: &'a DB,
    ring: Option<&'a Ring>,
    prefix: [u8; 6],
    /// Sessions with changes in the write buffer or the batch. The stored rows of all others are current, and stay
    /// where they are until the batch commits.
    changed: HashSet<SessionId>,
    /// By the tag of their table.
    cursors: HashMap<u8, Cursor<'a>>,
}

/// Stored details of a session.
pub(crate) struct Details {
    /// The keys and digest hashes of those that have keys of their own.
    pub(crate) rows: Vec<(Key, u128)>,
    /// The summary of the pack with the others.
    pub(crate) pack: Option<Summary>,
}

/// The sessions whose stored details the next write of a buffer may change or move.
pub(crate) fn changed_sessions(buffer: &WriteBuffer) -> impl Iterator<Item = SessionId> {
    let session = |key: &Key| if let Key::Session(id) = key { Some(*id) } else { key.detail_of() };
    buffer.keys().filter_map(session).chain(buffer.dropped.keys().copied())
}

/// An iterator over one table.
struct Cursor<'a> {
    rows: DBRawIterator<'a>,
    /// No row is stored from this key up to the iterator's position, so a range that begins there needs no seek.
    empty_from: Option<Vec<u8>>,
}

impl<'a> Removal<'a> {
    pub(crate) fn new(
        db: &'a DB,
        ring: Option<&'a Ring>,
        prefix: [u8; 6],
        changed: impl Iterator<Item = SessionId>,
    ) -> Self {
        Self { db, ring, prefix, changed: changed.collect(), cursors: HashMap::new() }
    }

    /// Records that the batch changes a row.
    pub(crate) fn mark_changed(&mut self, key: &Key) {
        self.changed.extend(key.detail_of());
    }

    /// A session's first `limit` details, which the caller must delete. `None` if only ordinary scans can find them.
    pub(crate) fn take(&mut self, id: SessionId, limit: usize) -> Result<Option<Details>, Error> {
        if !self.changed.insert(id) {
            return Ok(None);
        }
        let Some(summary) = read_summary(self.db, self.ring, self.prefix, id)? else {
            return Ok(self.unpacked(id, limit)?.map(|rows| Details { rows, pack: None }));
        };
        if summary.details() > limit {
            return Ok(None);
        }
        let outside = |(key, hash): &(Vec<u8>, u128)| {
            Ok((decode_stored_key(&[&self.prefix[..], key].concat())?, *hash))
        };
        let rows = summary.outside.iter().map(outside).collect::<Result<_, Error>>()?;
        Ok(Some(Details { rows, pack: Some(summary) }))
    }

    /// The same for a session without a pack.
    fn unpacked(&mut self, id: SessionId, limit: usize) -> Result<Option<Vec<(Key, u128)>>, Error> {
        let mut found = Vec::new();
        for Range { start, end } in Key::details(id) {
            let [from, to] = [start, end].map(|key| keys::stored_key(self.prefix, &key));
            let tag = from[self.prefix.len()];
            let cursor = self.cursors.entry(tag).or_insert_with(|| Cursor::new(self.db, self.prefix, tag));
            cursor.seek(from);
            while let Some((key, value)) = cursor.rows.item().filter(|(key, _)| **key < *to) {
                cursor.empty_from = None;
                if found.len() == limit {
                    return Ok(Some(found));
                }
                let record = open_row(self.ring, key, value)?;
                found.push((decode_stored_key(key)?, RowDigest::row(&key[self.prefix.len()..], &record)));
                cursor.rows.next();
            }
            if let Err(error) = cursor.rows.status() {
                cursor.empty_from = None;
                return if error.kind() == ErrorKind::Incomplete { Ok(None) } else { Err(error.into()) };
            }
            cursor.empty_from.get_or_insert(to);
        }
        Ok(Some(found))
    }
}

impl<'a> Cursor<'a> {
    fn new(db: &'a DB, prefix: [u8; 6], tag: u8) -> Self {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound([&prefix[..], &[tag + 1]].concat());
        options.set_max_skippable_internal_keys(TOMBSTONES_MAX);
        Self { rows: db.raw_iterator_opt(options), empty_from: None }
    }

    /// Moves to the first row at or after `from`.
    fn seek(&mut self, from: Vec<u8>) {
        let is_there = self.empty_from.as_ref().is_some_and(|empty_from| *empty_from <= from)
            && self.rows.key().is_none_or(|key| *from <= *key);
        if !is_there {
            self.rows.seek(&from);
            self.empty_from = Some(from);
        }
    }
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};

    use super::*;

    #[test]
    fn only_changed_sessions_and_long_runs_of_tombstones_need_scans() {
        let temp = tempfile::tempdir().unwrap();
        let (db, prefix) = (DB::open_default(temp.path()).unwrap(), [0; 6]);
        let ids = [1, 2, 3, 4].map(|unique| SessionId::new(RegionId(0), ShardId(0), unique));
        for id in ids {
            db.put(keys::stored_key(prefix, &Key::SignalId(id, 0)), "").unwrap();
        }
        for number in 1..2 * TOMBSTONES_MAX {
            db.delete(keys::stored_key(prefix, &Key::SignalId(ids[2], number.into()))).unwrap();
        }
        let mut removal = Removal::new(&db, None, prefix, [ids[1]].into_iter());
        let found = ids.map(|id| removal.take(id, 10).unwrap().map(|found| found.rows.len()));
        assert_eq!(found, [Some(1), None, None, Some(1)]);
    }
}
