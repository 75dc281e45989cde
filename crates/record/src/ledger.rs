//! The ledger, and the accounts of sessions.

use std::sync::Arc;

use ids::Timestamp;
use machine::ledger::{
    Account, Attribution, BilledCall, CallCursor, Cell, CellRow, Counts, Head, Histogram, Indicator,
    LedgerUpdate, Series, SourceRow, Span, Spending,
};

use super::{
    common::{
        call, charge, labels, optional_u128, session, step, to_calls, to_charge, to_labels, to_optional_u128,
        to_session, to_step_option, to_u16, to_usage, usage,
    },
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, update_ledger::Update},
};

pub(super) fn encode_update(update: &LedgerUpdate) -> storage::UpdateLedger {
    use storage::update_ledger::{Calls, CarryOver, Measure, Salvage, Tick, salvage};
    let update = match update {
        LedgerUpdate::Tick { tick_ms, labels, counts_gap } => {
            Update::Tick(Tick { tick_ms: *tick_ms, labels: labels.clone(), counts_gap: *counts_gap })
        }
        LedgerUpdate::Measure { source, batch, cells } => Update::Measure(Measure {
            source: optional_u128(*source),
            batch: *batch,
            cells: cells.iter().map(encode_cell).collect(),
        }),
        LedgerUpdate::CarryOver { cells, is_last } => {
            Update::CarryOver(CarryOver { cells: cells.iter().map(encode_cell).collect(), is_last: *is_last })
        }
        LedgerUpdate::Calls { id, at, tenant, role, calls } => Update::Calls(Calls {
            id: optional_u128(*id),
            at: at.0,
            tenant: tenant.clone(),
            role: role.clone(),
            calls: calls.iter().map(call).collect(),
        }),
        LedgerUpdate::Salvage(calls) => {
            let row = |(cursor, call): &(CallCursor, BilledCall)| salvage::Row {
                origin: optional_u128(cursor.origin),
                number: cursor.number,
                call: Some(encode_call(call)),
            };
            Update::Salvage(Salvage { rows: calls.iter().map(row).collect() })
        }
    };
    storage::UpdateLedger { update: Some(update) }
}

pub(super) fn decode_update(update: storage::UpdateLedger) -> Result<LedgerUpdate, Error> {
    let cells =
        |cells: Vec<storage::LedgerCell>| cells.into_iter().map(decode_cell).collect::<Result<_, _>>();
    Ok(match update.update.ok_or_else(|| missing("an update of the ledger"))? {
        Update::Tick(tick) => {
            LedgerUpdate::Tick { tick_ms: tick.tick_ms, labels: tick.labels, counts_gap: tick.counts_gap }
        }
        Update::Measure(measure) => LedgerUpdate::Measure {
            source: to_optional_u128(&measure.source)?,
            batch: measure.batch,
            cells: cells(measure.cells)?,
        },
        Update::CarryOver(carried) => {
            LedgerUpdate::CarryOver { cells: cells(carried.cells)?, is_last: carried.is_last }
        }
        Update::Calls(made) => LedgerUpdate::Calls {
            id: to_optional_u128(&made.id)?,
            at: Timestamp(made.at),
            tenant: made.tenant,
            role: made.role,
            calls: to_calls(made.calls)?,
        },
        Update::Salvage(salvage) => {
            LedgerUpdate::Salvage(salvage.rows.into_iter().map(decode_salvaged).collect::<Result<_, _>>()?)
        }
    })
}

fn decode_salvaged(row: storage::update_ledger::salvage::Row) -> Result<(CallCursor, BilledCall), Error> {
    let call = decode_call(row.call.ok_or_else(|| missing("a salvaged call"))?)?;
    let (tenant, origin) = (call.series.tenant.clone(), to_optional_u128(&row.origin)?);
    Ok((CallCursor { tenant, at: call.at, origin, number: row.number }, call))
}

/// Approximate encoded size of an update. `base` is the allowance for each cell and call.
pub(super) fn update_len(update: &LedgerUpdate, base: usize) -> usize {
    match update {
        LedgerUpdate::Tick { labels, .. } => labels.iter().map(String::len).sum(),
        LedgerUpdate::Measure { cells, .. } | LedgerUpdate::CarryOver { cells, .. } => {
            cells.iter().map(|cell| 2 * base + 4 * cell.counts.durations.buckets().len()).sum()
        }
        LedgerUpdate::Calls { calls, .. } => calls.len() * base,
        LedgerUpdate::Salvage(calls) => 2 * calls.len() * base,
    }
}

fn encode_cell(cell: &Cell) -> storage::LedgerCell {
    storage::LedgerCell {
        span: match cell.span {
            Span::Minute => 0,
            Span::Hour => 1,
            Span::Day => 2,
            Span::Month => 3,
        },
        slot: cell.slot,
        series: Some(encode_series(&cell.series)),
        counts: Some(encode_counts(&cell.counts)),
    }
}

fn decode_cell(cell: storage::LedgerCell) -> Result<Cell, Error> {
    Ok(Cell {
        span: *Span::ALL.get(cell.span as usize).ok_or_else(|| missing("a cell's span"))?,
        slot: cell.slot,
        series: decode_series(cell.series)?,
        counts: decode_counts(cell.counts)?,
    })
}

pub(super) fn encode_cell_row(row: &CellRow) -> storage::LedgerCellRow {
    storage::LedgerCellRow {
        series: Some(encode_series(&row.series)),
        counts: Some(encode_counts(&row.counts)),
    }
}

pub(super) fn decode_cell_row(row: storage::LedgerCellRow) -> Result<CellRow, Error> {
    Ok(CellRow { series: Arc::new(decode_series(row.series)?), counts: decode_counts(row.counts)? })
}

fn encode_series(series: &Series) -> storage::LedgerSeries {
    storage::LedgerSeries {
        indicator: series.indicator as u32,
        tenant: series.tenant.clone(),
        workflow: series.workflow.clone(),
        version: series.version,
        root_workflow: series.root_workflow.clone(),
        role: series.role.clone(),
        provider: series.provider.clone(),
        model: series.model.clone(),
        node: series.node.clone(),
        labels: labels(&series.labels),
    }
}

fn decode_series(series: Option<storage::LedgerSeries>) -> Result<Series, Error> {
    let series = series.ok_or_else(|| missing("a series"))?;
    Ok(Series {
        indicator: Indicator::numbered(series.indicator).ok_or_else(|| missing("an indicator"))?,
        tenant: series.tenant,
        workflow: series.workflow,
        version: series.version,
        root_workflow: series.root_workflow,
        role: series.role,
        provider: series.provider,
        model: series.model,
        node: series.node,
        labels: to_labels(series.labels),
    })
}

fn encode_counts(Counts { good, bad, durations, spending }: &Counts) -> storage::LedgerCounts {
    let mut before = 0;
    let distance = |&(number, _): &(u16, u64)| u32::from(number - std::mem::replace(&mut before, number));
    storage::LedgerCounts {
        good: *good,
        bad: *bad,
        sum: durations.sum,
        max: durations.max,
        bucket_distances: durations.buckets().iter().map(distance).collect(),
        bucket_counts: durations.buckets().iter().map(|&(_, count)| count).collect(),
        usage: Some(usage(spending.usage)),
        tokens_cached: spending.tokens_cached,
        tokens_cache_written: spending.tokens_cache_written,
        tokens_reasoning: spending.tokens_reasoning,
        calls: spending.calls,
        unpriced_calls: spending.unpriced_calls,
        estimated_calls: spending.estimated_calls,
        interrupted_calls: spending.interrupted_calls,
        repeated_attempts: spending.repeated_attempts,
        cache_hits: spending.cache_hits,
        saved_microusd: spending.saved_microusd,
    }
}

fn decode_counts(counts: Option<storage::LedgerCounts>) -> Result<Counts, Error> {
    let counts = counts.ok_or_else(|| missing("a cell's counts"))?;
    let (mut buckets, mut number) = (Vec::with_capacity(counts.bucket_counts.len()), 0u32);
    for (&distance, &count) in counts.bucket_distances.iter().zip(&counts.bucket_counts) {
        number = number.saturating_add(distance);
        buckets.push((to_u16(number)?, count));
    }
    let durations = Histogram::from_buckets(counts.sum, counts.max, buckets)
        .filter(|_| counts.bucket_distances.len() == counts.bucket_counts.len());
    Ok(Counts {
        good: counts.good,
        bad: counts.bad,
        durations: durations.ok_or_else(|| missing("a histogram"))?,
        spending: Spending {
            usage: to_usage(counts.usage),
            tokens_cached: counts.tokens_cached,
            tokens_cache_written: counts.tokens_cache_written,
            tokens_reasoning: counts.tokens_reasoning,
            calls: counts.calls,
            unpriced_calls: counts.unpriced_calls,
            estimated_calls: counts.estimated_calls,
            interrupted_calls: counts.interrupted_calls,
            repeated_attempts: counts.repeated_attempts,
            cache_hits: counts.cache_hits,
            saved_microusd: counts.saved_microusd,
        },
    })
}

pub(super) fn encode_head(head: &Head) -> storage::LedgerHead {
    let [first_minute, first_hour, first_day, first_month] = head.first_slots;
    storage::LedgerHead {
        since: head.since.0,
        ticked_at: head.ticked_at.0,
        tick_ms: head.tick_ms,
        labels: head.labels.clone(),
        is_carried_over: head.is_carried_over,
        calls: head.calls,
        first_open_minute: head.first_open_minute,
        first_minute,
        first_hour,
        first_day,
        first_month,
        first_outage: head.first_outage.0,
        first_call_tenant: head.first_call.tenant.clone(),
        first_call_at: head.first_call.at.0,
        first_call_origin: optional_u128(head.first_call.origin),
        first_call_number: head.first_call.number,
    }
}

pub(super) fn decode_head(head: storage::LedgerHead) -> Result<Head, Error> {
    Ok(Head {
        since: Timestamp(head.since),
        ticked_at: Timestamp(head.ticked_at),
        tick_ms: head.tick_ms,
        labels: head.labels,
        is_carried_over: head.is_carried_over,
        calls: head.calls,
        first_open_minute: head.first_open_minute,
        first_slots: [head.first_minute, head.first_hour, head.first_day, head.first_month],
        first_outage: Timestamp(head.first_outage),
        first_call: CallCursor {
            tenant: head.first_call_tenant,
            at: Timestamp(head.first_call_at),
            origin: to_optional_u128(&head.first_call_origin)?,
            number: head.first_call_number,
        },
    })
}

pub(super) fn encode_source(row: SourceRow) -> storage::LedgerSourceRow {
    storage::LedgerSourceRow { batch: row.batch, at: row.at.0 }
}

pub(super) fn decode_source(row: storage::LedgerSourceRow) -> SourceRow {
    SourceRow { batch: row.batch, at: Timestamp(row.at) }
}

pub(super) fn encode_call(row: &BilledCall) -> storage::BilledCall {
    storage::BilledCall {
        at: row.at.0,
        session: row.session.map(session),
        step: row.step.map(step),
        series: Some(encode_series(&row.series)),
        latency_ms: row.latency_ms,
        failure: row.failure.clone(),
        charge: Some(charge(row.charge)),
    }
}

pub(super) fn decode_call(row: storage::BilledCall) -> Result<BilledCall, Error> {
    Ok(BilledCall {
        at: Timestamp(row.at),
        session: row.session.as_deref().map(to_session).transpose()?,
        step: to_step_option(row.step)?,
        series: decode_series(row.series)?,
        latency_ms: row.latency_ms,
        failure: row.failure,
        charge: to_charge(row.charge.ok_or_else(|| missing("a charge"))?)?,
    })
}

/// `None` for an account that is not kept, so that the rows of earlier feature levels keep their bytes.
pub(super) fn encode_account(account: &Account) -> Option<storage::Account> {
    let attribution = account.attribution.as_deref();
    account.is_kept.then(|| storage::Account {
        version: account.version,
        root_workflow: attribution.map(|attribution| attribution.root_workflow.clone()).unwrap_or_default(),
        labels: attribution.map(|attribution| labels(&attribution.labels)).unwrap_or_default(),
        awaits_work: account.awaits_work,
        has_ended: account.has_ended,
        worked_micros: account.worked_micros,
        running_since: account.running_since.map(|at| at.0),
        timers: account.timers,
        running_children: account.running_children,
    })
}

pub(super) fn decode_account(account: storage::Account) -> Account {
    let attribution = Attribution { root_workflow: account.root_workflow, labels: to_labels(account.labels) };
    Account {
        is_kept: true,
        version: account.version,
        attribution: attribution.shared(),
        awaits_work: account.awaits_work,
        has_ended: account.has_ended,
        worked_micros: account.worked_micros,
        running_since: account.running_since.map(Timestamp),
        timers: account.timers,
        running_children: account.running_children,
    }
}
