//! Reading rows from the database.

use std::{cell::Cell, ops::Range};

use ids::{ScopeId, SessionId, ShardId};
use machine::{Key, Row};
use rocksdb::{DB, DBRawIterator, ReadOptions, Snapshot};

use crate::{
    Error, StateDb,
    buffer::{SharedMemory, SortedRows},
    keys,
    recent::Gap,
};

pub(crate) fn decode(key: &Key, bytes: &[u8]) -> Result<Row, Error> {
    proto::record::decode_row(key, bytes).map_err(|error| Error::corrupt(format!("state, {key:?}"), error))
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
    prefix: [u8; 6],
    from: &Key,
    to: &Key,
) -> impl Iterator<Item = Result<(Key, Row), Error>> + use<'a, S> {
    let from = [&prefix[..], &keys::encode_key(from)].concat();
    let to = [&prefix[..], &keys::encode_key(to)].concat();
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
            Some((key, value)) => Some(decode_stored(&key[prefix.len()..], value)),
            None => rows.status().err().map(|error| Err(error.into())),
        }
    })
}

fn decode_stored(key: &[u8], value: &[u8]) -> Result<(Key, Row), Error> {
    let key = keys::decode_key(key)
        .ok_or_else(|| Error::corrupt(format!("state, key {key:02x?}"), "invalid key"))?;
    let row = decode(&key, value)?;
    Ok((key, row))
}

/// The buffered and the stored rows of a shard in a range of keys, as of this call.
pub(crate) fn scan_latest<'a>(
    db: &'a StateDb,
    shard: ShardId,
    memory: &SharedMemory,
    range: &Range<Key>,
) -> (SortedRows, impl Iterator<Item = Result<(Key, Row), Error>> + use<'a>) {
    // Under this lock, no row moves from the buffer to the database, and no import replaces the rows.
    let mut memory = memory.write();
    let prefix = keys::prefix(shard, db.incarnation(shard));
    let from = memory.empty.skip(&range.start);
    let stored = (*from < range.end).then(|| scan_db(&db.db, prefix, from, &range.end));
    let mut stored = stored.into_iter().flatten().peekable();
    match stored.peek() {
        Some(Ok((first, _))) => memory.empty.found_empty(&range.start, first),
        None => memory.empty.found_empty(&range.start, &range.end),
        Some(Err(_)) => {}
    }
    (memory.buffer.copy(range), stored)
}

/// The gap between stored sessions around an id that is not stored.
pub(crate) fn session_gap(db: &DB, prefix: &[u8; 6], id: SessionId) -> Result<Gap, Error> {
    let full = |key| [&prefix[..], &keys::encode_key(&key)].concat();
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
