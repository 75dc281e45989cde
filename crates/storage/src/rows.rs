//! Reading rows from the database.

use std::{borrow::Cow, cell::Cell, ops::Range};

use ids::{ScopeId, SessionId, ShardId};
use keyring::Ring;
use machine::{Key, Row};
use rocksdb::{DB, DBRawIterator, ReadOptions, Snapshot};

use crate::{
    Error, StateDb,
    buffer::SortedRows,
    empty_ranges::is_queue,
    keys,
    pack::{Dropped, PackReader, Source, has_details},
    recent::Gap,
    sealing::open_row,
};

/// The row that is stored under a key, whose encoding with its prefix is `full`. Returns its record too.
pub(crate) fn decode<'a>(
    ring: Option<&Ring>,
    key: &Key,
    full: &[u8],
    stored: &'a [u8],
) -> Result<(Row, Cow<'a, [u8]>), Error> {
    let record = open_row(ring, full, stored)?;
    Ok((decode_record(key, &record)?, record))
}

pub(crate) fn decode_record(key: &Key, record: &[u8]) -> Result<Row, Error> {
    record::decode_row(key, record).map_err(|error| Error::corrupt(format!("state, {key:?}"), error))
}

pub(crate) fn keep_first<T>(slot: &Cell<Option<Error>>, error: Error) -> Option<T> {
    slot.set(Some(slot.take().unwrap_or(error)));
    None
}

/// A source to iterate over: the database, or a snapshot of it.
pub(crate) trait Iterate {
    fn iterate(&self, options: ReadOptions) -> DBRawIterator<'_>;
}

impl Iterate for DB {
    fn iterate(&self, options: ReadOptions) -> DBRawIterator<'_> {
        self.raw_iterator_opt(options)
    }
}

impl Iterate for Snapshot<'_> {
    fn iterate(&self, options: ReadOptions) -> DBRawIterator<'_> {
        self.raw_iterator_opt(options)
    }
}

/// Stored rows in a range of keys, as of this call.
pub(crate) fn scan_db<'a, S: Iterate>(
    source: &'a S,
    ring: Option<&'a Ring>,
    prefix: [u8; 6],
    from: &Key,
    to: &Key,
) -> impl Iterator<Item = Result<(Key, Row), Error>> + use<'a, S> {
    let [from, to] = [from, to].map(|key| keys::stored_key(prefix, key));
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(to);
    let (mut rows, mut from) = (source.iterate(options), Some(from));
    // Advances only on demand, unlike the library's iterator: any number of tombstones may follow the last row needed.
    std::iter::from_fn(move || {
        match from.take() {
            Some(from) => rows.seek(from),
            None if rows.valid() => rows.next(),
            None => return None,
        }
        match rows.item() {
            Some((key, value)) => Some(decode_stored(ring, key, value)),
            None => rows.status().err().map(|error| Err(error.into())),
        }
    })
}

/// Decodes a key that begins with the prefix of its shard.
pub(crate) fn decode_stored_key(bytes: &[u8]) -> Result<Key, Error> {
    let key = bytes.split_first_chunk::<6>().and_then(|(_, key)| keys::decode_key(key));
    key.ok_or_else(|| Error::corrupt(format!("state, key {bytes:02x?}"), "invalid key"))
}

fn decode_stored(ring: Option<&Ring>, full: &[u8], value: &[u8]) -> Result<(Key, Row), Error> {
    let key = decode_stored_key(full)?;
    let (row, _) = decode(ring, &key, full, value)?;
    Ok((key, row))
}

/// The first `limit` rows of a shard in a range of keys, as of this call. `changed` and `dropped` are the rows in that
/// range that a batch has changed, and the packs that it has removed.
pub(crate) fn scan_latest(
    (db, shard, packs): (&StateDb, ShardId, &PackReader<'_>),
    (changed, dropped): (SortedRows, &Dropped),
    range: &Range<Key>,
    limit: usize,
    error: &Cell<Option<Error>>,
) -> Vec<(Key, Row)> {
    // Under this lock, no row moves from the buffer to the database, and no import replaces the rows.
    let mut memory = db.memory(shard).write();
    let prefix = keys::prefix(shard, db.incarnation(shard));
    let mut buffered = memory.buffer.copy(range);
    buffered.extend(changed);
    if has_details(range) {
        let (snapshot, version) = (db.db.snapshot(), memory.cache.get_mut().version());
        let unwritten = memory.buffer.dropped.clone();
        drop(memory);
        let is_dropped = |session| dropped.contains_key(&session) || unwritten.contains_key(&session);
        let at = Source { snapshot: &snapshot, prefix, version, is_exact: false };
        return merge(buffered, packs.scan(at, range, &is_dropped), limit, error);
    }
    let from = memory.empty.skip(&range.start);
    let stored = (*from < range.end).then(|| scan_db(&db.db, db.ring(), prefix, from, &range.end));
    let mut stored = stored.into_iter().flatten().peekable();
    // Other scans find their first row without the lock: apply would wait for the disk, and for any tombstones.
    if is_queue(&range.start) {
        match stored.peek() {
            Some(Ok((first, _))) => memory.empty.found_empty(&range.start, first),
            None => memory.empty.found_empty(&range.start, &range.end),
            Some(Err(_)) => {}
        }
    }
    drop(memory);
    merge(buffered, stored, limit, error)
}

/// The gap between stored sessions around an id that is not stored.
pub(crate) fn session_gap(db: &impl Iterate, prefix: &[u8; 6], id: SessionId) -> Result<Gap, Error> {
    let full = |key| keys::stored_key(*prefix, &key);
    let (first, from) = (SessionId::default(), full(Key::Session(id)));
    // The next tables begin with the tombstones of removed sessions.
    let mut options = ReadOptions::default();
    options.set_iterate_range(full(Key::Session(first))..full(Key::Scope(first, ScopeId(0))));
    let current = |rows: &DBRawIterator<'_>| {
        let key = rows.key().and_then(|bytes| keys::decode_key(&bytes[prefix.len()..]));
        rows.status().map(|()| if let Some(Key::Session(id)) = key { Some(id) } else { None })
    };
    let mut rows = db.iterate(options);
    rows.seek_for_prev(&from);
    let after = current(&rows)?.unwrap_or(first);
    rows.seek(&from);
    Ok(Gap { after, before: current(&rows)? })
}

/// Merges up to `limit` buffered and stored rows in key order. Buffered rows and deletions take precedence.
pub(crate) fn merge(
    buffered: SortedRows,
    stored: impl Iterator<Item = Result<(Key, Row), Error>>,
    limit: usize,
    error: &Cell<Option<Error>>,
) -> Vec<(Key, Row)> {
    let (mut buffered, mut stored) = (buffered.into_iter().peekable(), stored.peekable());
    let mut found = Vec::new();
    while found.len() < limit {
        let take_buffered = match (buffered.peek(), stored.peek()) {
            (None, None) => break,
            (Some(_), None) => true,
            (None, Some(_)) | (Some(_), Some(Err(_))) => false,
            (Some((buffered, _)), Some(Ok((stored, _)))) => buffered <= stored,
        };
        if take_buffered {
            let Some((key, row)) = buffered.next() else { break };
            stored.next_if(|row| matches!(row, Ok((stored, _)) if *stored == key));
            found.extend(row.map(|row| (key, row)));
            continue;
        }
        match stored.next() {
            Some(Ok(row)) => found.push(row),
            Some(Err(failed)) => {
                keep_first::<()>(error, failed);
                break;
            }
            None => break,
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use ids::RegionId;
    use rocksdb::{Options, statistics::Ticker};

    use super::*;

    const PREFIX: [u8; 6] = [0, 3, 0, 0, 0, 1];

    /// A database whose iterators fail instead of stepping over more than a few tombstones.
    struct NoSkipping(DB);

    impl Iterate for NoSkipping {
        fn iterate(&self, mut options: ReadOptions) -> DBRawIterator<'_> {
            options.set_max_skippable_internal_keys(4);
            self.0.iterate(options)
        }
    }

    #[test]
    fn the_search_for_a_gap_stays_out_of_other_tables() {
        let temp = tempfile::tempdir().unwrap();
        let db = NoSkipping(DB::open_default(temp.path()).unwrap());
        let id = SessionId::new(RegionId(0), ShardId(3), 7);
        for number in 1..20 {
            let workflow = Key::Workflow(number.to_string(), String::new());
            for key in [workflow, Key::Scope(id, ScopeId(number))] {
                db.0.delete(keys::stored_key(PREFIX, &key)).unwrap();
            }
        }

        assert!(session_gap(&db, &PREFIX, id).unwrap().before.is_none());
    }

    #[test]
    fn a_scan_does_not_read_beyond_its_limit() {
        let (temp, mut options) = (tempfile::tempdir().unwrap(), Options::default());
        options.create_if_missing(true);
        options.enable_statistics();
        let db = DB::open(&options, temp.path()).unwrap();
        let key = |number| Key::SignalId(SessionId::default(), number);
        for number in 0..5 {
            db.put(keys::stored_key(PREFIX, &key(number)), record::encode_row(&Row::Present)).unwrap();
        }
        let rows =
            merge(SortedRows::new(), scan_db(&db, None, PREFIX, &key(0), &key(5)), 3, &Cell::new(None));
        assert_eq!((rows.len(), options.get_ticker_count(Ticker::NumberDbNext)), (3, 2));
    }

    #[test]
    fn the_error_for_an_invalid_key_shows_its_shard() {
        let error = decode_stored_key(&[&PREFIX[..], &[0xee]].concat()).unwrap_err().to_string();
        assert!(error.contains("[00, 03, 00, 00, 00, 01, ee]"), "{error}");
    }
}
