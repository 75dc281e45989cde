//! Packs the sessions that have ended, and unpacks those that change again, when a buffer is written.

use hashbrown::HashMap;
use ids::{ScopeId, Seq, SessionId};
use machine::{Key, Row, SessionRow, limits};
use rocksdb::{ReadOptions, WriteBatch};

use super::{Pack, Summary, Table, packed_with, read::open_pack};
use crate::{
    Error, RowDigest, StateDb,
    blobs::BLOB_BYTES_MIN,
    buffer::{Memory, StoredRow, Written},
    keys,
    rows::{decode, decode_stored_key},
    sealing::{Sealing, open_row},
};

/// A session with fewer details is removed by a single command, which can then drop its pack.
const DETAILS_MAX: usize = limits::SWEEP_ROWS_PER_COMMAND;
/// Size in bytes at which a pack takes no more rows. Reading one row means reading all of them.
const PACK_BYTES: usize = 1 << 20;
/// The most bytes that one write reads for packs, since its shard waits meanwhile. Further sessions stay as they are.
const READ_BYTES_MAX: usize = 8 << 20;
/// Stored rows are read for a pack only if the session has this many events or bytes. For smaller sessions, that costs
/// more than their removal saves.
const READ_EVENTS_MIN: u64 = 16;
const READ_BYTES_MIN: u64 = 16 << 10;

/// Rows that leave their keys although they have not changed, with these keys in their stored form.
type Moved = Vec<(Key, Vec<u8>)>;

/// The packs of one write.
pub(crate) struct Packing<'a> {
    db: &'a StateDb,
    prefix: [u8; 6],
    packs: HashMap<SessionId, Builder>,
    moved: Moved,
    read_bytes: usize,
}

/// A pack and its summary, while rows are added.
struct Builder {
    bytes: Vec<u8>,
    summary: Summary,
    /// Whether the pack will be too large to be read for a single row of many sessions.
    is_large: bool,
}

/// What a write changes of one session.
#[derive(Default)]
struct Changes<'a> {
    /// Its row, if that changes; `Some(None)` if it is deleted.
    row: Option<Option<&'a SessionRow>>,
    /// Whether no row of it is stored.
    is_new: bool,
    /// The number of its details that change, and the number of those that are not deleted.
    details: usize,
    kept: usize,
}

impl<'a> Packing<'a> {
    /// Unpacks the sessions that these rows change, and begins the packs of those that have ended.
    pub(crate) fn prepare(
        db: &'a StateDb,
        prefix: [u8; 6],
        memory: &Memory,
        rows: &[Written<'_>],
    ) -> Result<Self, Error> {
        let mut packing = Self { db, prefix, packs: HashMap::new(), moved: Vec::new(), read_bytes: 0 };
        if !packing.is_allowed(memory)? {
            return Ok(packing);
        }
        for (session, changes) in changes_by_session(memory, rows) {
            let has_ended = changes.row.map(|row| row.is_some_and(|row| row.status.is_ended()));
            let is_outdated = changes.details > 0 || has_ended == Some(false);
            if is_outdated && !changes.is_new && memory.may_have_pack(session) {
                packing.unpack(session)?;
            }
            // Without a changed detail, a batch could be removing the rows as if they stayed where they are.
            if let Some(Some(row)) = changes.row.filter(|_| has_ended == Some(true) && changes.kept > 0) {
                packing.begin(memory, (session, row), &changes)?;
            }
        }
        Ok(packing)
    }

    /// Whether the feature level rules out a return to a release that cannot read packs.
    fn is_allowed(&self, memory: &Memory) -> Result<bool, Error> {
        let stored = || {
            let key = keys::stored_key(self.prefix, &Key::Shard);
            let stored = self.db.db.get_pinned(&key)?;
            stored
                .map(|stored| decode(self.db.ring(), &Key::Shard, &key, &stored).map(|(row, _)| row))
                .transpose()
        };
        let row = memory.get(&Key::Shard).map_or_else(stored, Ok)?;
        Ok(matches!(row, Some(Row::Shard(row)) if row.has_level_4()))
    }

    /// Moves the rows of a pack back to their keys. No reader sees a difference, so this is a write of its own.
    fn unpack(&self, session: SessionId) -> Result<(), Error> {
        let key = Table::Packs.stored_key(self.prefix, session);
        let Some(stored) = self.db.db.get_pinned(&key)? else { return Ok(()) };
        let pack = open_pack(self.db.ring(), (session, &key), &stored)?;
        let (mut batch, mut sealing) = (WriteBatch::default(), Sealing::new(self.db.ring()));
        for (key, record) in pack.rows() {
            let key = [&self.prefix[..], key].concat();
            batch.put(&key, sealing.row(&key, record));
        }
        self.delete(&mut batch, session);
        self.db.write(batch)
    }

    /// Deletes the pack of a session, and its summary.
    pub(crate) fn delete(&self, batch: &mut WriteBatch, session: SessionId) {
        for table in [Table::Summaries, Table::Packs] {
            batch.delete(table.stored_key(self.prefix, session));
        }
    }

    /// Begins the pack of a session with those of its stored rows that do not change, if it is to have one.
    fn begin(
        &mut self,
        memory: &Memory,
        (session, row): (SessionId, &SessionRow),
        changes: &Changes<'_>,
    ) -> Result<(), Error> {
        let is_worth_reading = row.next_seq.0 >= READ_EVENTS_MIN || row.usage.bytes >= READ_BYTES_MIN;
        let may_read = is_worth_reading && self.read_bytes <= READ_BYTES_MAX;
        let is_too_long = changes.kept >= DETAILS_MAX || row.next_seq.0 >= DETAILS_MAX as u64;
        // The ranges of details are empty for the last id, so no removal would count its rows.
        if is_too_long || !(changes.is_new || may_read) || session.successor() == session {
            return Ok(());
        }
        let values = usize::try_from(row.usage.bytes).unwrap_or(usize::MAX);
        let capacity = values.saturating_add(changes.kept * crate::write::ROW_BYTES).min(PACK_BYTES);
        let is_large = row.usage.bytes >= READ_BYTES_MIN;
        let mut pack = Builder { bytes: Pack::begin(capacity), summary: Summary::default(), is_large };
        let room = DETAILS_MAX - changes.kept;
        if changes.is_new {
            debug_assert!(
                self.read_stored(memory, session, &mut pack, 1)?.is_some(),
                "{session} has stored details, but no row"
            );
        } else {
            let Some(moved) = self.read_stored(memory, session, &mut pack, room)? else { return Ok(()) };
            self.moved.extend(moved);
        }
        self.packs.insert(session, pack);
        Ok(())
    }

    /// Adds the stored details that do not change to a pack, and returns those that it takes. Gives up with `None` at
    /// `limit` rows, or if they are too large.
    fn read_stored(
        &mut self,
        memory: &Memory,
        session: SessionId,
        pack: &mut Builder,
        limit: usize,
    ) -> Result<Option<Moved>, Error> {
        let (mut moved, mut scratch) = (Vec::new(), Vec::new());
        for range in Key::details(session) {
            // An iterator of its own has a bound, which keeps it out of the tombstones of the next sessions.
            let mut options = ReadOptions::default();
            options.set_iterate_upper_bound(keys::stored_key(self.prefix, &range.end));
            options.fill_cache(false);
            let mut rows = self.db.db.raw_iterator_opt(options);
            rows.seek(keys::stored_key(self.prefix, &range.start));
            while let Some((full, stored)) = rows.item() {
                let key = decode_stored_key(full)?;
                if !memory.buffer.contains(&key) {
                    let (encoded, record) =
                        (&full[self.prefix.len()..], open_row(self.db.ring(), full, stored)?);
                    let (hash, _) =
                        RowDigest::written_row(&mut scratch, encoded, |out| out.extend_from_slice(&record));
                    if pack.add((&key, encoded), &record, hash) {
                        moved.push((key, full.to_vec()));
                    }
                    self.read_bytes += record.len();
                    if pack.summary.details() >= limit || self.read_bytes > READ_BYTES_MAX {
                        return Ok(None);
                    }
                }
                rows.next();
            }
            rows.status()?;
        }
        Ok(Some(moved))
    }

    /// Offers a written row to the pack of its session. If the result is false, the row goes under its own key.
    pub(crate) fn take(&mut self, (key, encoded): (&Key, &[u8]), record: &[u8], hash: u128) -> bool {
        let pack = packed_with(key).and_then(|session| self.packs.get_mut(&session));
        pack.is_some_and(|pack| pack.add((key, encoded), record, hash))
    }

    /// Adds the packs to a write. Returns the keys of the unchanged rows that they have taken.
    pub(crate) fn finish(self, batch: &mut WriteBatch, sealing: &mut Sealing) -> Vec<Key> {
        let mut packs: Vec<_> = self.packs.into_iter().collect();
        // In key order, which is the fastest for the database.
        packs.sort_unstable_by_key(|(session, _)| *session);
        self.moved.iter().for_each(|(_, full)| batch.delete(full));
        for (session, Builder { bytes, summary, .. }) in &mut packs {
            summary.blob_bytes += blob_bytes(bytes).unwrap_or(0);
            if summary.blob_bytes > 0 {
                self.db.enable_blobs();
            }
            let key = Table::Summaries.stored_key(self.prefix, *session);
            batch.put(&key, sealing.row(&key, &summary.encode()));
        }
        for (session, Builder { bytes, .. }) in &packs {
            let key = Table::Packs.stored_key(self.prefix, *session);
            batch.put(&key, sealing.row(&key, bytes));
        }
        self.moved.into_iter().map(|(key, _)| key).collect()
    }
}

impl Builder {
    /// Accounts for a row. Returns whether it is in the pack.
    fn add(&mut self, (key, encoded): (&Key, &[u8]), record: &[u8], hash: u128) -> bool {
        // A large row may be in a blob file already, and moving it would leave a hole there.
        let large = blob_bytes(record);
        // A search by text reads the first event of each session, and expiry for the archive its first scope.
        let is_read_alone = self.is_large && matches!(key, Key::Event(_, Seq(0)) | Key::Scope(_, ScopeId(0)));
        if large.is_some() || is_read_alone || self.bytes.len() >= PACK_BYTES {
            self.summary.blob_bytes += large.unwrap_or(0);
            self.summary.outside.push((encoded.to_vec(), hash));
            return false;
        }
        Pack::append(&mut self.bytes, encoded, record);
        self.summary.rows += 1;
        self.summary.digest = self.summary.digest.wrapping_add(hash);
        true
    }
}

/// The size of a record, if it is large enough for a blob file.
fn blob_bytes(record: &[u8]) -> Option<u64> {
    Some(record.len() as u64).filter(|bytes| *bytes >= BLOB_BYTES_MIN)
}

/// What rows in key order change of each session.
fn changes_by_session<'a>(memory: &Memory, rows: &[Written<'a>]) -> HashMap<SessionId, Changes<'a>> {
    let mut sessions = HashMap::<SessionId, Changes<'a>>::new();
    for Written { key, buffered, .. } in rows {
        if let Key::Session(session) = key {
            let row = if let Some(Row::Session(row)) = &buffered.row { Some(&**row) } else { None };
            // Only an import in stages stores details before the row of their session.
            let is_new = buffered.before == StoredRow::Absent
                && memory.buffer.contains(&Key::Event(*session, Seq(0)))
                && !memory.buffer.contains(&Key::Import(*session));
            sessions.insert(*session, Changes { row: Some(row), is_new, ..Changes::default() });
        } else if let Some(session) = packed_with(key) {
            let changes = sessions.entry(session).or_default();
            changes.details += 1;
            changes.kept += usize::from(buffered.row.is_some());
        }
    }
    sessions
}
