//! The cells of the ledger: how they are added to, folded and read.

use alloc::{collections::BTreeMap, format, string::String, sync::Arc};
use core::ops::Range;

use ids::Timestamp;

use super::{Counts, Detail, Head, Sample, Series, SeriesRef, Span, read_head};
use crate::{Key, Observation, Read, Row, Tables, tables::rows};

/// The counts of a series in one slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cell {
    /// The length of its period.
    pub span: Span,
    /// The number of its period.
    pub slot: u64,
    /// What it counts.
    pub series: Series,
    /// The counts.
    pub counts: Counts,
}

/// A stored cell. Its key has the period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellRow {
    /// What it counts. Shared, because a change may copy the row.
    pub series: Arc<Series>,
    /// The counts.
    pub counts: Counts,
}

/// Reports a measurement to [`Tables::observe`], and counts it if the shard has a ledger.
pub(super) fn record(
    tables: &mut impl Tables,
    (series, at): (SeriesRef<'_>, Timestamp),
    sample: Sample,
    is_in_ledger: bool,
) {
    if is_in_ledger {
        change_open(tables, Span::Minute.slot(at), series, |counts| counts.record(&sample));
    }
    tables.observe(None, Observation::Measured { series, at, sample, is_in_ledger });
}

/// Changes an open cell. For a past minute, the caller lowers [`Head::first_open_minute`].
pub(super) fn change_open(
    tables: &mut impl Tables,
    minute: u64,
    series: SeriesRef<'_>,
    apply: impl FnOnce(&mut Counts),
) {
    let key = Key::OpenCell(minute, series.tenant.into(), series.digest());
    change(tables, key, || Arc::new(series.to_series()), apply);
}

fn change(
    tables: &mut impl Tables,
    key: Key,
    series: impl FnOnce() -> Arc<Series>,
    apply: impl FnOnce(&mut Counts),
) {
    let mut row = match tables.take(&key) {
        Some(Row::Cell(row)) => row,
        _ => Arc::new(CellRow { series: series(), counts: Counts::default() }),
    };
    apply(&mut Arc::make_mut(&mut row).counts);
    tables.put(key, Row::Cell(row));
}

/// Moves up to `limit` open cells of past minutes into the cells of each span and detail.
pub(super) fn fold(tables: &mut impl Tables, now: Timestamp, head: &mut Head, limit: usize) {
    let current = Span::Minute.slot(now);
    if head.first_open_minute >= current {
        return;
    }
    let [from, to] = [head.first_open_minute, current].map(|minute| Key::OpenCell(minute, String::new(), 0));
    let open = tables.scan(&from, &to, limit);
    head.first_open_minute = match open.last() {
        Some((Key::OpenCell(minute, ..), _)) if open.len() == limit => *minute,
        _ => current,
    };
    // Many series share their totals, which are therefore written once.
    let mut totals: BTreeMap<(u64, SeriesRef<'_>), Counts> = BTreeMap::new();
    for (key, row) in &open {
        let (Key::OpenCell(minute, ..), Row::Cell(row)) = (key, row) else { continue };
        tables.delete(key);
        add_to_spans(tables, now, (*minute, Detail::Full), &row.series, &row.counts);
        *totals.entry((*minute, Series::as_ref(&row.series).totals())).or_default() += &row.counts;
    }
    for ((minute, series), counts) in totals {
        add_to_spans(tables, now, (minute, Detail::Totals), &Arc::new(series.to_series()), &counts);
    }
}

fn add_to_spans(
    tables: &mut impl Tables,
    now: Timestamp,
    (minute, detail): (u64, Detail),
    series: &Arc<Series>,
    more: &Counts,
) {
    let digest = Series::as_ref(series).digest();
    for span in Span::ALL {
        let slot = span.slot(Span::Minute.begin(minute));
        if slot >= span.oldest_slot(now) {
            let key = Key::Cell(span, slot, detail, series.tenant.clone(), digest);
            change(tables, key, || Arc::clone(series), |counts| *counts += more);
        }
    }
}

/// Stores a cell of release 0.4 in rows that nothing else writes, so that a repetition replaces it. Their keys
/// have odd hashes.
pub(super) fn carry_over(tables: &mut impl Tables, now: Timestamp, cell: &Cell) {
    let series = cell.series.as_ref();
    let digest = series.digest() ^ (u128::from(cell.slot) << 1 | 1);
    let month = (cell.span == Span::Day).then(|| (Span::Month, Span::Month.slot(Span::Day.begin(cell.slot))));
    for (span, slot) in month.into_iter().chain([(cell.span, cell.slot)]) {
        if slot < span.oldest_slot(now) {
            continue;
        }
        for (detail, series) in [(Detail::Full, series), (Detail::Totals, series.totals())] {
            let row = CellRow { series: Arc::new(series.to_series()), counts: cell.counts.clone() };
            tables.put(Key::Cell(span, slot, detail, series.tenant.into(), digest), Row::Cell(Arc::new(row)));
        }
    }
}

/// The key before all cells of a slot.
pub(super) fn first_key(span: Span, slot: u64) -> Key {
    Key::Cell(span, slot, Detail::Totals, String::new(), 0)
}

/// Visits the cells of these slots with their slot, open ones included and in no order. A series may come several
/// times. With a tenant, only its cells and those of no tenant. Cells of release 0.4 appear once all are carried over.
///
/// `tables` must be a consistent view, because ticks move counts from row to row.
pub fn read_cells(
    tables: &impl Read,
    span: Span,
    detail: Detail,
    slots: Range<u64>,
    tenant: Option<&str>,
    visit: &mut dyn FnMut(u64, &Series, &Counts),
) {
    let Some(head) = read_head(tables) else { return };
    let (mut next, end) = (slots.start.max(head.first_slots[span as usize]), first_key(span, slots.end));
    while let Some((Key::Cell(_, slot, ..), _)) = tables.scan(&first_key(span, next), &end, 1).pop() {
        next = slot + 1;
        let after = match detail {
            Detail::Totals => Key::Cell(span, slot, Detail::Full, String::new(), 0),
            Detail::Full => first_key(span, next),
        };
        let key = |tenant| Key::Cell(span, slot, detail, tenant, 0);
        read_slot(tables, (key, after), tenant, |key, row| {
            if head.is_carried_over || !matches!(key, Key::Cell(.., digest) if digest & 1 == 1) {
                visit(slot, &row.series, &row.counts);
            }
        });
    }

    let [first, last] = [slots.start, slots.end].map(|slot| Span::Minute.slot(span.begin(slot)));
    let first_open = |minute| Key::OpenCell(minute, String::new(), 0);
    let mut next = first.max(head.first_open_minute);
    while let Some((Key::OpenCell(minute, ..), _)) =
        tables.scan(&first_open(next), &first_open(last), 1).pop()
    {
        next = minute + 1;
        let (slot, key) = (span.slot(Span::Minute.begin(minute)), |tenant| Key::OpenCell(minute, tenant, 0));
        read_slot(tables, (key, first_open(next)), tenant, |_, row| match detail {
            Detail::Full => visit(slot, &row.series, &row.counts),
            Detail::Totals => visit(slot, &Series::as_ref(&row.series).totals().to_series(), &row.counts),
        });
    }
}

/// Visits the cells of one slot that a tenant may see. `key` gives the first key of a tenant, and `end` follows all.
fn read_slot(
    tables: &impl Read,
    (key, end): (impl Fn(String) -> Key, Key),
    tenant: Option<&str>,
    mut visit: impl FnMut(&Key, &CellRow),
) {
    let keys = |tenant: &str| key(tenant.into())..key(format!("{tenant}\0"));
    let shared = if tenant.is_some() { keys("") } else { key(String::new())..end };
    let own = tenant.filter(|tenant| !tenant.is_empty()).map(keys);
    for (key, row) in own.into_iter().chain([shared]).flat_map(|keys| rows(tables, keys)) {
        if let Row::Cell(row) = row {
            visit(&key, &row);
        }
    }
}
