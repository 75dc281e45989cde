//! Finds the rows that packs hold.

use std::{cell::RefCell, iter, ops::Range, sync::Arc};

use ids::SessionId;
use keyring::Ring;
use machine::{Key, Row};
use rocksdb::{DB, ReadOptions, Snapshot};

use super::{Pack, Summary, Table, packed_with};
use crate::{
    Error, keys,
    rows::{decode, decode_record, scan_db},
    sealing::open_row,
};

type Found = Result<(Key, Row), Error>;

/// Reads packs for one batch, view or other reader, and keeps the last: a reader mostly wants many rows of one session.
pub(crate) struct PackReader<'a> {
    ring: Option<&'a Ring>,
    last: RefCell<Option<Loaded>>,
}

struct Loaded {
    session: SessionId,
    /// The version of the shard's cache before the pack was read. Every write changes it.
    version: u64,
    pack: Arc<Pack>,
}

impl<'a> PackReader<'a> {
    pub(crate) fn new(ring: Option<&'a Ring>) -> Self {
        Self { ring, last: RefCell::default() }
    }

    fn last(&self, session: SessionId, version: u64) -> Option<Arc<Pack>> {
        let last = self.last.borrow();
        let last = last.as_ref().filter(|last| (last.session, last.version) == (session, version))?;
        Some(Arc::clone(&last.pack))
    }

    /// The row of a key, if the last pack has it and nothing has been written since.
    pub(crate) fn recent(&self, key: &Key, version: u64) -> Option<Result<Row, Error>> {
        let pack = self.last(packed_with(key)?, version)?;
        Some(decode_record(key, pack.get(&keys::encode_key(key))?))
    }

    fn load(&self, at: Source<'_>, session: SessionId) -> Result<Option<Arc<Pack>>, Error> {
        if let Some(pack) = self.last(session, at.version).filter(|_| at.is_exact) {
            return Ok(Some(pack));
        }
        let key = Table::Packs.stored_key(at.prefix, session);
        let Some(stored) = at.snapshot.get_pinned(&key)? else { return Ok(None) };
        let pack = Arc::new(open_pack(self.ring, (session, &key), &stored)?);
        self.last.replace(Some(Loaded { session, version: at.version, pack: Arc::clone(&pack) }));
        Ok(Some(pack))
    }

    /// The row of a key that a snapshot does not have under that key.
    pub(crate) fn get(&self, at: Source<'_>, key: &Key) -> Result<Option<Row>, Error> {
        let Some(session) = packed_with(key) else { return Ok(None) };
        let Some(pack) = self.load(at, session)? else { return Ok(None) };
        pack.get(&keys::encode_key(key)).map(|record| decode_record(key, record)).transpose()
    }

    /// The row of a key that the database did not have under that key a moment ago.
    pub(crate) fn get_latest(
        &self,
        db: &DB,
        (prefix, version): ([u8; 6], u64),
        key: &Key,
    ) -> Result<Option<Row>, Error> {
        let snapshot = db.snapshot();
        if let Some(row) = self.get(Source { snapshot: &snapshot, prefix, version, is_exact: false }, key)? {
            return Ok(Some(row));
        }
        // The session may have been unpacked in that moment.
        let full = keys::stored_key(prefix, key);
        let stored = snapshot.get_pinned(&full)?;
        stored.map(|stored| decode(self.ring, key, &full, &stored).map(|(row, _)| row)).transpose()
    }

    /// The stored rows in a range, packed or not, in key order.
    pub(crate) fn scan<'s>(
        &'s self,
        at: Source<'s>,
        range: &'s Range<Key>,
        is_dropped: &'s dyn Fn(SessionId) -> bool,
    ) -> impl Iterator<Item = Found> + 's {
        let plain = scan_db(at.snapshot, self.ring, at.prefix, &range.start, &range.end);
        let rows_of = move |table: usize, session: Result<SessionId, Error>| {
            let rows = session.and_then(|session| {
                let pack = if is_dropped(session) { None } else { self.load(at, session)? };
                let within = &Key::details(session)[table];
                Ok(pack
                    .map(|pack| rows(pack, (&range.start).max(&within.start), (&range.end).min(&within.end))))
            });
            let (rows, error) = rows.map_or_else(|error| (None, Some(Err(error))), |rows| (rows, None));
            rows.into_iter().flatten().chain(error)
        };
        let packed = sessions_by_table(range).flat_map(move |(table, first, end)| {
            candidates(at, first, end).flat_map(move |session| rows_of(table, session))
        });
        interleave(plain, packed)
    }
}

/// Where a reader finds the packs of a shard.
#[derive(Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) snapshot: &'a Snapshot<'a>,
    pub(crate) prefix: [u8; 6],
    /// The version of the shard's cache before the snapshot was taken.
    pub(crate) version: u64,
    /// Whether this is the reader's only snapshot, so that a pack which it has read is still the one in there.
    pub(crate) is_exact: bool,
}

/// Whether a range has keys that a pack may hold.
pub(crate) fn has_details(range: &Range<Key>) -> bool {
    sessions_by_table(range).next().is_some()
}

/// The summary of a session, if it has a pack.
pub(crate) fn read_summary(
    db: &DB,
    ring: Option<&Ring>,
    prefix: [u8; 6],
    session: SessionId,
) -> Result<Option<Summary>, Error> {
    let key = Table::Summaries.stored_key(prefix, session);
    let Some(stored) = db.get_pinned(&key)? else { return Ok(None) };
    let summary = Summary::decode(&open_row(ring, &key, &stored)?);
    summary.map(Some).ok_or_else(|| Error::corrupt(format!("state, summary of {session}"), "invalid format"))
}

pub(super) fn open_pack(
    ring: Option<&Ring>,
    (session, key): (SessionId, &[u8]),
    stored: &[u8],
) -> Result<Pack, Error> {
    let pack = Pack::decode(open_row(ring, key, stored)?.into_owned());
    pack.ok_or_else(|| Error::corrupt(format!("state, pack of {session}"), "invalid format"))
}

/// For each table of [`Key::details`] that a range overlaps: its index, the first session in the range, and the first
/// behind it, unless the range goes on to the end of the table.
fn sessions_by_table(range: &Range<Key>) -> impl Iterator<Item = (usize, SessionId, Option<SessionId>)> {
    let tables = Key::details(SessionId::default()).into_iter().enumerate();
    tables.filter_map(move |(table, Range { start, .. })| {
        let session = |key: &Key| {
            packed_with(key).filter(|_| std::mem::discriminant(key) == std::mem::discriminant(&start))
        };
        if range.end <= start {
            return None;
        }
        let first = if range.start <= start { SessionId::default() } else { session(&range.start)? };
        let end = session(&range.end)
            .map(|last| if range.end == Key::details(last)[table].start { last } else { last.successor() });
        Some((table, first, end))
    })
}

/// Sessions in a range among which are all that have a pack.
fn candidates(
    at: Source<'_>,
    first: SessionId,
    end: Option<SessionId>,
) -> impl Iterator<Item = Result<SessionId, Error>> {
    // For a single session, looking for the pack is cheaper than an iterator.
    let only = (end == Some(first.successor())).then_some(Ok(first));
    let several = only.is_none().then(|| {
        let after = || [&at.prefix[..], &[Table::Summaries as u8 + 1]].concat();
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(
            end.map_or_else(after, |end| Table::Summaries.stored_key(at.prefix, end)),
        );
        let from = Table::Summaries.stored_key(at.prefix, first);
        at.snapshot.iterator_opt(rocksdb::IteratorMode::From(&from, rocksdb::Direction::Forward), options)
    });
    only.into_iter().chain(several.into_iter().flatten().map(move |item| {
        let (key, _) = item?;
        let decoded = Table::decode_key(&key[at.prefix.len()..]).map(|(_, session)| session);
        decoded.ok_or_else(|| Error::corrupt(format!("state, key {key:02x?}"), "invalid key"))
    }))
}

/// The rows of a pack in a range of keys. Each is decoded when it is asked for.
fn rows(pack: Arc<Pack>, from: &Key, to: &Key) -> impl Iterator<Item = Found> + use<> {
    let [from, to] = [from, to].map(|key| pack.rank(&keys::encode_key(key)));
    (from..to).filter_map(move |rank| {
        let (bytes, record) = pack.row(rank)?;
        let invalid = || Error::corrupt(format!("state, packed key {bytes:02x?}"), "invalid key");
        let key = keys::decode_key(bytes).ok_or_else(invalid);
        Some(key.and_then(|key| decode_record(&key, record).map(|row| (key, row))))
    })
}

/// Merges two sequences in key order that have no key in common. An error comes as soon as it is known.
fn interleave(
    one: impl Iterator<Item = Found>,
    other: impl Iterator<Item = Found>,
) -> impl Iterator<Item = Found> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    iter::from_fn(move || match (one.peek(), other.peek()) {
        (Some(Ok((first, _))), Some(Ok((second, _)))) if second < first => other.next(),
        (None, _) | (_, Some(Err(_))) => other.next(),
        _ => one.next(),
    })
}
