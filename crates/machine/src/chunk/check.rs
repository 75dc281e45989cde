//! Checks the invariants of chunks, for tests and for those who examine a shard's rows.

use alloc::{collections::BTreeMap, format, string::String};
use core::ops::Range;

use ids::{Digest, SessionId, StepId, Timestamp};

use super::lifetime::{check_stored, holders};
use crate::{Key, Read, Row, Value, chunk_digest, chunk_digests};

/// Rows per scan. Each may be as large as a chunk.
const PAGE_ROWS: usize = 64;

/// Checks that no chunk is missing, damaged, miscounted or left over. Reads all events and chunks, so the tables must
/// be a consistent view.
///
/// # Errors
///
/// A description of the first violation.
pub fn check_chunks(tables: &impl Read) -> Result<(), String> {
    let (session, step, digest) = (SessionId::default(), StepId::default(), Digest::default());
    let timer = |at| Key::ChunkTimer(Timestamp(at), digest);
    each_row(tables, Key::Item(session, step, 0)..Key::Pending(session, step), |key, row| {
        check_reference(tables, key, row)
    })?;
    let mut counted = BTreeMap::<Digest, u64>::new();
    each_row(tables, Key::Exchange(0, 0)..Key::Exchange(u64::MAX, 0), |key, row| {
        let Row::Exchange(row) = row else { return Ok(()) };
        for digest in row.exchange.chunks() {
            *counted.entry(digest).or_default() += 1;
        }
        check_stored(tables, &row.exchange.question)
            .and_then(|()| check_stored(tables, &row.exchange.answer))
            .map_err(|refusal| format!("{key:?}: {refusal:?}"))
    })?;
    let (mut chunks, mut bytes, mut holder_rows) = (0, 0, 0);
    // The tables are visited in the order of these arms.
    each_row(tables, Key::Holding(session, digest)..timer(u64::MAX), |key, row| match (key, row) {
        (Key::Holding(session, digest), _) => {
            *counted.entry(*digest).or_default() += 1;
            let holds = tables.session(*session).is_some_and(|row| row.usage.chunks > 0)
                || tables.get(&Key::Import(*session)).is_some();
            ensure(holds, || format!("{session} is gone or counts no chunks, but holds {digest}"))
        }
        (Key::Chunk(digest), Row::Chunk(chunk)) => {
            chunks += 1;
            bytes += chunk.stored().len() as u64;
            ensure(chunk_digest(&chunk.text()) == *digest, || format!("chunk {digest} has another digest"))?;
            let lengths = holders(tables, *digest).map(|row| (row.text_len, row.stored_len as usize));
            let is_described = lengths == Some((chunk.text_len(), chunk.stored().len()));
            ensure(is_described, || format!("chunk {digest} has no row of holders with its lengths"))
        }
        (Key::ChunkHolders(digest), Row::ChunkHolders(row)) => {
            holder_rows += 1;
            let (found, expected) = (counted.remove(digest).unwrap_or(0), row.holders);
            ensure(found == expected, || {
                format!("chunk {digest} has {found} holders, but counts {expected}")
            })?;
            let is_kept =
                row.kept_until.map_or(found > 0, |at| tables.get(&Key::ChunkTimer(at, *digest)).is_some());
            ensure(is_kept, || format!("chunk {digest} lacks its timer"))
        }
        (Key::ChunkTimer(at, digest), _) => {
            let is_known = holders(tables, *digest).is_some_and(|row| row.kept_until == Some(*at));
            ensure(is_known, || format!("a timer of chunk {digest} is left over"))
        }
        _ => Ok(()),
    })?;
    if let Some(digest) = counted.keys().next() {
        return Err(format!("chunk {digest} is held, but missing"));
    }
    ensure(holder_rows == chunks, || format!("{holder_rows} chunks have holders, but {chunks} are stored"))?;
    let shard = tables.shard();
    let (found, expected) = ((chunks, bytes), (shard.chunks, shard.chunk_bytes));
    ensure(found == expected, || format!("the shard has {found:?} chunks and bytes, but counts {expected:?}"))
}

/// Checks that the session of an event or item holds what it refers to.
fn check_reference(tables: &impl Read, key: &Key, row: &Row) -> Result<(), String> {
    match row {
        Row::Item(value) => check_held(tables, key, value),
        Row::Event(event, _) => event.data.values().try_for_each(|value| check_held(tables, key, value)),
        _ => Ok(()),
    }
}

fn check_held(tables: &impl Read, key: &Key, value: &Value) -> Result<(), String> {
    let Some(session) = key.detail_of() else { return Ok(()) };
    check_stored(tables, value).map_err(|refusal| format!("{key:?}: {refusal:?}"))?;
    chunk_digests(value).into_iter().try_for_each(|digest| {
        let is_held = tables.get(&Key::Holding(session, digest)).is_some();
        ensure(is_held, || format!("{key:?} refers to chunk {digest}, which its session does not hold"))
    })
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}

fn each_row(
    tables: &impl Read,
    Range { mut start, end }: Range<Key>,
    mut visit: impl FnMut(&Key, &Row) -> Result<(), String>,
) -> Result<(), String> {
    loop {
        let mut rows = tables.scan(&start, &end, PAGE_ROWS + 1);
        let next = if rows.len() > PAGE_ROWS { rows.pop() } else { None };
        rows.iter().try_for_each(|(key, row)| visit(key, row))?;
        let Some((key, _)) = next else { return Ok(()) };
        start = key;
    }
}
