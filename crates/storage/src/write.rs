//! Writes the buffered rows of a shard to the database.

use ids::ShardId;
use machine::Key;
use rocksdb::WriteBatch;

use crate::{
    Error, RowDigest, StateDb,
    buffer::{Frozen, Memory, StoredRow, Written, cache_updates},
    digest::digest_key,
    keys,
    pack::Packing,
    reclaim::Deletions,
    sealing::{Sealing, open_row},
    state::applied_key,
};

/// Typical size of a row in bytes, with its key.
pub(crate) const ROW_BYTES: usize = 160;

impl StateDb {
    /// Writes the buffered rows. If this fails, they stay in the buffer.
    pub(crate) fn write_buffer(&self, shard: ShardId, memory: &mut Frozen<'_>) -> Result<(), Error> {
        let Some(applied) = memory.buffer.applied() else { return Ok(()) };
        memory.cache.lock().begin_write();
        let mut encoded = Vec::new();
        let mut rows = memory.buffer.to_write(&mut encoded);
        let moved = self.write_rows((shard, memory), &mut rows, &encoded, applied)?;
        let mut to_cache = cache_updates(&rows);
        // The removal of a pack does not know its keys, so none of them may be cached.
        to_cache.extend(moved.into_iter().map(|key| (key, None, 0)));
        let written = memory.with_upgraded(|memory| memory.finish_write(to_cache));
        // Freeing the rows takes too long to block readers. The lock admits no new rows meanwhile.
        let emptied = written.emptied();
        memory.with_upgraded(|memory| memory.buffer = emptied);
        Ok(())
    }

    /// Writes rows, the digest and the applied position in one batch. Sets the digest hashes of the rows. Returns the
    /// keys of the rows that it has moved from there into packs.
    fn write_rows(
        &self,
        (shard, memory): (ShardId, &Memory),
        rows: &mut [Written<'_>],
        encoded: &[u8],
        applied: &[u8],
    ) -> Result<Vec<Key>, Error> {
        let incarnation = self.incarnation(shard);
        let prefix = keys::prefix(shard, incarnation);
        let mut digest = self.stored_digest(shard, incarnation)?;
        let mut packing = Packing::prepare(self, prefix, memory, rows)?;
        let mut batch = WriteBatch::with_capacity_bytes(rows.len() * ROW_BYTES + memory.buffer.value_bytes());
        let mut deletions = Deletions::default();
        for (session, pack) in &memory.buffer.dropped {
            packing.delete(&mut batch, *session);
            digest.remove(pack.digest);
            deletions.blob_bytes += pack.blob_bytes;
        }
        let (mut full, mut scratch, mut moved) = (prefix.to_vec(), Vec::new(), Vec::new());
        let mut sealing = Sealing::new(self.ring());
        for Written { key, place, buffered, hash: written, .. } in rows {
            let encoded = &encoded[place.clone()];
            full.truncate(prefix.len());
            full.extend_from_slice(encoded);
            let before = match buffered.before {
                StoredRow::Absent => None,
                StoredRow::Stored(hash) => Some(hash),
                StoredRow::Unknown => self.stored_hash(&full)?,
            };
            digest.remove(before.unwrap_or(0));
            if matches!(**key, Key::Chunk(_)) {
                self.enable_blobs();
            }
            let Some(row) = &buffered.row else {
                batch.delete(&full);
                deletions.count(key);
                continue;
            };
            let encode = |out: &mut Vec<u8>| record::append_row(out, row);
            let (hash, record) = RowDigest::written_row(&mut scratch, encoded, encode);
            digest.add(hash);
            *written = hash;
            if !packing.take((key, encoded), record, hash) {
                batch.put(&full, sealing.row(&full, record));
            } else if buffered.before != StoredRow::Absent {
                batch.delete(&full);
                moved.push(key.clone());
            }
        }
        moved.extend(packing.finish(&mut batch, &mut sealing));
        batch.put(digest_key(shard, incarnation), digest.0.to_be_bytes());
        batch.put(applied_key(shard, incarnation), applied);
        self.write(batch)?;
        self.garbage.add(prefix, deletions);
        Ok(moved)
    }

    /// The digest hash of the row that is stored under a key with its shard prefix.
    fn stored_hash(&self, full: &[u8]) -> Result<Option<u128>, Error> {
        let Some(stored) = self.db.get_pinned(full)? else { return Ok(None) };
        Ok(Some(RowDigest::row(&full[6..], &open_row(self.ring(), full, &stored)?)))
    }
}
