//! The life of a chunk: `PutChunk` stores it, sessions hold it, and a timer removes it.

use alloc::boxed::Box;

use ids::{Digest, Timestamp};

use super::manifest::extents;
use crate::{
    Chunk, ChunkHoldersRow, Command, Key, Outcome, Read, Refusal, Row, Tables, Value,
    apply::{Result, check_len},
    chunk_digest, is_chunked, limits,
};

pub(super) fn holders(tables: &impl Read, digest: Digest) -> Option<ChunkHoldersRow> {
    match tables.get(&Key::ChunkHolders(digest)) {
        Some(Row::ChunkHolders(row)) => Some(row),
        _ => None,
    }
}

/// Writes the row of a chunk, and moves its timer to `kept_until`.
fn keep(tables: &mut impl Tables, digest: Digest, row: ChunkHoldersRow, kept_until: Option<Timestamp>) {
    if row.kept_until != kept_until {
        if let Some(at) = row.kept_until {
            tables.delete(&Key::ChunkTimer(at, digest));
        }
        if let Some(at) = kept_until {
            let timer = Key::ChunkTimer(at, digest);
            tables.expect_none(&timer);
            tables.put(timer, Row::Present);
        }
    }
    tables.put(Key::ChunkHolders(digest), Row::ChunkHolders(ChunkHoldersRow { kept_until, ..row }));
}

/// The refusal of what needs chunks, below their feature level.
fn too_large() -> Refusal {
    Refusal::TooLarge { what: "value".into(), limit: limits::VALUE_BYTES_MAX as u64 }
}

/// `PutChunk`. The command names no digest, so it cannot name a wrong one.
pub(crate) fn put(tables: &mut impl Tables, now: Timestamp, chunk: &Chunk) -> Result {
    let mut shard = tables.shard();
    if !shard.has_level_4() {
        return Err(too_large());
    }
    check_len("chunk", chunk.text_len() as usize, limits::CHUNK_BYTES_MAX)?;
    let digest = chunk_digest(&chunk.text());
    let row = holders(&*tables, digest).unwrap_or_else(|| {
        let stored_len = u32::try_from(chunk.stored().len()).unwrap_or(u32::MAX);
        tables.expect_none(&Key::Chunk(digest));
        tables.put(Key::Chunk(digest), Row::Chunk(chunk.clone()));
        shard.chunks += 1;
        shard.chunk_bytes += u64::from(stored_len);
        tables.put(Key::Shard, Row::Shard(Box::new(shard)));
        ChunkHoldersRow { holders: 0, text_len: chunk.text_len(), stored_len, kept_until: None }
    });
    // Even if it has holders: they may be removed before the command arrives that needs it.
    keep(tables, digest, row, Some(now.plus_millis(limits::CHUNK_GRACE_MS)));
    Ok(Outcome::Done)
}

/// Checks that the shard has all chunks that a command refers to. Imports have a stricter check of their own.
pub(crate) fn check_command(tables: &impl Read, command: &Command) -> core::result::Result<(), Refusal> {
    let mut result = Ok(());
    command.visit_values(&mut |value: &Value| {
        if is_chunked(value) && result.is_ok() {
            result = check_stored(tables, value);
        }
    });
    result
}

/// Checks that the shard has all that a manifest refers to.
pub(crate) fn check_stored(tables: &impl Read, value: &Value) -> core::result::Result<(), Refusal> {
    if is_chunked(value) && !tables.shard().has_level_4() {
        return Err(too_large());
    }
    let missing = extents(value)
        .find(|extent| holders(tables, extent.chunk).is_none_or(|row| row.text_len < extent.end()));
    missing.map_or(Ok(()), |extent| Err(Refusal::MissingChunk(extent.chunk)))
}

/// Counts a new holder. That ends the grace period, so that the removal of the holder frees the space at once.
///
/// The tables of a replay have no chunks, and count nothing.
pub(crate) fn add_holder(tables: &mut impl Tables, digest: Digest) {
    if let Some(row) = holders(&*tables, digest) {
        keep(tables, digest, ChunkHoldersRow { holders: row.holders + 1, ..row }, None);
    }
}

/// Counts a holder less. Returns whether the chunk is due for removal now.
///
/// Its timer removes it, because that reads its bytes, and one command may release thousands.
pub(crate) fn remove_holder(tables: &mut impl Tables, now: Timestamp, digest: Digest) -> bool {
    let Some(mut row) = holders(&*tables, digest) else { return false };
    debug_assert!(row.holders > 0, "chunk {digest} does not count its holder");
    row.holders = row.holders.saturating_sub(1);
    let is_due = row.holders == 0 && row.kept_until.is_none();
    keep(tables, digest, row, if is_due { Some(now) } else { row.kept_until });
    is_due
}

/// Fires due timers, which remove the chunks that have no holders. Returns whether more may be due.
pub(crate) fn fire_timers(tables: &mut impl Tables, now: Timestamp) -> bool {
    let mut shard = tables.shard();
    if shard.chunks == 0 {
        return false;
    }
    let [from, to] = [0, now.0.saturating_add(1)].map(|at| Key::ChunkTimer(Timestamp(at), Digest::default()));
    let due = tables.scan(&from, &to, limits::CHUNK_TIMERS_PER_COMMAND);
    for (key, _) in &due {
        let Key::ChunkTimer(_, digest) = *key else { continue };
        tables.delete(key);
        let Some(row) = holders(&*tables, digest) else { continue };
        if row.holders > 0 {
            tables.put(
                Key::ChunkHolders(digest),
                Row::ChunkHolders(ChunkHoldersRow { kept_until: None, ..row }),
            );
            continue;
        }
        tables.delete(&Key::ChunkHolders(digest));
        tables.delete(&Key::Chunk(digest));
        shard.chunks -= 1;
        shard.chunk_bytes -= u64::from(row.stored_len);
    }
    if !due.is_empty() {
        tables.put(Key::Shard, Row::Shard(Box::new(shard)));
    }
    due.len() == limits::CHUNK_TIMERS_PER_COMMAND
}
