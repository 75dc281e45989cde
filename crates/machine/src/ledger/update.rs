//! `Ledger`: ticks, and what is measured outside the log.

use alloc::{string::String, sync::Arc, vec::Vec};
use core::ops::Range;

use ids::Timestamp;

use super::{BilledCall, CallCursor, Cell, Head, Span, bill, cells, oldest_call, read_head};
use crate::{
    Call, Key, Outcome, Read, Row, Tables,
    apply::{Result, check_len},
    limits,
};

/// Maximum number of labels that sessions are counted by.
pub const LABELS_MAX: usize = 4;
/// Maximum number of calls in a [`LedgerUpdate::Salvage`].
pub const SALVAGED_MAX: usize = 256;

/// Number of open cells that a tick folds for each second of its period and each minute that folding is behind.
const FOLDED_PER_SECOND: usize = 128;
/// Number of expired rows that a tick removes for each second of its period.
const REMOVED_PER_SECOND: usize = 2_048;
/// Bounds the seconds and the minutes by which the work of a tick grows.
const WORK_FACTOR_MAX: u64 = 16;
/// Maximum number of sources whose last batch is remembered.
const SOURCES_MAX: usize = 4_096;

/// An update of the ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LedgerUpdate {
    /// Shows that the shard commits, folds open cells and removes what has expired. Due twice per period.
    Tick {
        /// The period, in milliseconds.
        tick_ms: u32,
        /// Names of at most [`LABELS_MAX`] labels. A session takes them at its start, a child also from its parent.
        labels: Vec<String>,
        /// Whether a gap since the last tick that is longer than its period is downtime, or left out of the uptime.
        counts_gap: bool,
    },
    /// Adds cells, unless their source has sent this batch or a later one.
    Measure {
        /// A run of a node, or a reported loss. It is forgotten after 13 months, or after thousands of later ones.
        source: u128,
        /// Grows with each batch of the source.
        batch: u64,
        /// Cells of [`Span::Minute`].
        cells: Vec<Cell>,
    },
    /// Sets cells that release 0.4 has recorded. A repetition replaces them. Ignored after one with `is_last`.
    CarryOver {
        /// Minutes, hours and days, each at most once. Days also go into their month.
        cells: Vec<Cell>,
        /// Whether it completes the carry-over.
        is_last: bool,
    },
    /// Counts calls outside sessions, such as the embeddings of records.
    Calls {
        /// Identifies repetitions, together with `at` and `tenant`.
        id: u128,
        /// When they were made.
        at: Timestamp,
        /// The tenant that pays for them.
        tenant: String,
        /// The role that they are counted under.
        role: String,
        /// The calls, with their charges.
        calls: Vec<Call>,
    },
    /// Counts calls that a former owner of the shard has recorded, unless the shard has their rows.
    Salvage(Vec<(CallCursor, BilledCall)>),
}

/// What a source of [`LedgerUpdate::Measure`] has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceRow {
    /// Its last batch.
    pub batch: u64,
    /// When that was applied.
    pub at: Timestamp,
}

/// The last batch of [`LedgerUpdate::Measure`] from a source; 0 if none is known.
pub fn last_batch(tables: &impl Read, source: u128) -> u64 {
    read_source(tables, source).map_or(0, |row| row.batch)
}

fn read_source(tables: &impl Read, source: u128) -> Option<SourceRow> {
    match tables.get(&Key::LedgerSource(source)) {
        Some(Row::LedgerSource(row)) => Some(row),
        _ => None,
    }
}

/// Begins the ledger of a shard, unless it has one.
pub(crate) fn begin(tables: &mut impl Tables, now: Timestamp, is_new_shard: bool) {
    if read_head(&*tables).is_some() {
        return;
    }
    let head = Head {
        since: now,
        ticked_at: now,
        is_carried_over: is_new_shard,
        first_open_minute: Span::Minute.slot(now),
        first_slots: Span::ALL.map(|span| span.oldest_slot(now)),
        first_outage: now,
        first_call: CallCursor::first("", oldest_call(now)),
        ..Head::default()
    };
    tables.put(Key::LedgerHead, Row::LedgerHead(Arc::new(head)));
}

pub(crate) fn update(tables: &mut impl Tables, now: Timestamp, update: &LedgerUpdate) -> Result {
    let Some(mut head) = read_head(&*tables).map(Arc::unwrap_or_clone) else { return Ok(Outcome::Done) };
    match update {
        LedgerUpdate::Tick { tick_ms, labels, counts_gap } => {
            check_len("labels of the ledger", labels.len(), LABELS_MAX)?;
            labels.iter().try_for_each(|name| check_len("label", name.len(), limits::NAME_BYTES_MAX))?;
            if let Some(outage) = head.open_outage(now) {
                tables.put(Key::Outage(outage.until), Row::Outage(outage.from, *counts_gap));
            }
            (head.ticked_at, head.tick_ms) = (now, *tick_ms);
            head.labels.clone_from(labels);
            let seconds = work_factor(u64::from(*tick_ms) / 1_000);
            let minutes = work_factor(Span::Minute.slot(now).saturating_sub(head.first_open_minute));
            cells::fold(tables, now, &mut head, FOLDED_PER_SECOND * seconds * minutes);
            expire(tables, now, &mut head, REMOVED_PER_SECOND * seconds);
        }
        LedgerUpdate::Measure { source, batch, cells } => {
            match read_source(&*tables, *source) {
                Some(known) if known.batch >= *batch => return Ok(Outcome::Done),
                Some(_) => {}
                None => forget_sources(tables, now),
            }
            tables.put(Key::LedgerSource(*source), Row::LedgerSource(SourceRow { batch: *batch, at: now }));
            for cell in cells.iter().filter(|cell| cell.span == Span::Minute) {
                // The clock of the source may be ahead of the shard's.
                let minute = cell.slot.min(Span::Minute.slot(now));
                head.first_open_minute = head.first_open_minute.min(minute);
                cells::change_open(tables, minute, cell.series.as_ref(), |counts| *counts += &cell.counts);
            }
        }
        LedgerUpdate::CarryOver { .. } if head.is_carried_over => {}
        LedgerUpdate::CarryOver { cells, is_last } => {
            for cell in cells {
                cells::carry_over(tables, now, cell);
            }
            head.is_carried_over = *is_last;
        }
        LedgerUpdate::Calls { id, at, tenant, role, calls } => {
            check_len("tenant", tenant.len(), limits::NAME_BYTES_MAX)?;
            // The row of the first call reveals a repetition, for as long as it is kept.
            let first = CallCursor { origin: *id, ..CallCursor::first(tenant, *at) };
            if *at >= oldest_call(now) && tables.get(&first.into_key()).is_none() {
                head.first_open_minute = head.first_open_minute.min(Span::Minute.slot(*at));
                bill::outside_sessions(tables, (*id, *at), (tenant, role), calls);
            }
        }
        LedgerUpdate::Salvage(calls) => {
            check_len("salvaged calls", calls.len(), SALVAGED_MAX)?;
            for (cursor, call) in calls.iter().filter(|(_, call)| call.at >= oldest_call(now)) {
                let key = cursor.clone().into_key();
                if tables.get(&key).is_none() {
                    head.first_open_minute = head.first_open_minute.min(Span::Minute.slot(call.at));
                    bill::salvage(tables, key, call);
                }
            }
        }
    }
    tables.put(Key::LedgerHead, Row::LedgerHead(Arc::new(head)));
    Ok(Outcome::Done)
}

fn work_factor(number: u64) -> usize {
    usize::try_from(number.clamp(1, WORK_FACTOR_MAX)).unwrap_or(1)
}

/// Removes up to `limit` rows that are no longer kept. Reads nothing unless a slot has expired since it last finished.
fn expire(tables: &mut impl Tables, now: Timestamp, head: &mut Head, mut limit: usize) {
    for (span, first) in Span::ALL.into_iter().zip(&mut head.first_slots) {
        let expired = cells::first_key(span, *first)..cells::first_key(span, span.oldest_slot(now));
        if let Key::Cell(_, slot, ..) = remove(tables, expired, &mut limit) {
            *first = slot;
        }
    }
    let expired =
        Key::Outage(head.first_outage)..Key::Outage(Span::Month.begin(Span::Month.oldest_slot(now)));
    if let Key::Outage(until) = remove(tables, expired, &mut limit) {
        head.first_outage = until;
    }
    let expired = head.first_call.clone().into_key()..CallCursor::first("", oldest_call(now)).into_key();
    if let Some(first) = CallCursor::from_key(remove(tables, expired, &mut limit)) {
        head.first_call = first;
    }
}

/// Removes up to `limit` rows, and lowers it by their number. Returns the key before which the range is empty now.
fn remove(tables: &mut impl Tables, keys: Range<Key>, limit: &mut usize) -> Key {
    if keys.is_empty() || *limit == 0 {
        return keys.start;
    }
    let mut rows = tables.scan(&keys.start, &keys.end, *limit);
    *limit -= rows.len();
    for (key, _) in &rows {
        tables.delete(key);
    }
    rows.pop().filter(|_| *limit == 0).map_or(keys.end, |(key, _)| key)
}

/// Makes room for a new source.
fn forget_sources(tables: &mut impl Tables, now: Timestamp) {
    let rows = tables.scan(&Key::LedgerSource(0), &Key::OpenCell(0, String::new(), 0), usize::MAX);
    let time = |(key, row)| if let Row::LedgerSource(row) = row { Some((row.at, key)) } else { None };
    let mut sources: Vec<(Timestamp, Key)> = rows.into_iter().filter_map(time).collect();
    sources.sort_unstable();
    let oldest = Span::Month.begin(Span::Month.oldest_slot(now));
    let excess = (sources.len() + 1).saturating_sub(SOURCES_MAX);
    for (_, key) in &sources[..sources.partition_point(|(at, _)| *at < oldest).max(excess)] {
        tables.delete(key);
    }
}
