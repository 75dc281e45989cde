//! Counts calls of models: in cells, in a row each, and in the spend that budgets read.

use alloc::{boxed::Box, sync::Arc, vec, vec::Vec};
use core::ops::Range;

use ids::{SessionId, StepId, Timestamp};

use super::{
    Account, BilledCall, CallCursor, Indicator, Sample, SeriesRef, Spending, account, cells, read_head,
};
use crate::{
    Call, Charge, Command, Definition, Key, NodeKind, Outcome, Pricing, Read, Refusal, Report, Resolution,
    Row, SavedResult, Tables, Usage, apply::Result, key_budget, spend, steps::new_results,
};

/// The role of the calls that workers report.
const WORKER_ROLE: &str = "worker";
/// The role of the calls that embed the query of a search in agent memory.
const EMBEDDING_ROLE: &str = "embedding";

/// The role that the calls of a step are counted under.
pub(super) fn role(definition: &Definition, step: StepId) -> &str {
    match definition.nodes.get(usize::from(step.node)) {
        Some(node) if matches!(node.kind, NodeKind::Task { .. }) => WORKER_ROLE,
        Some(node) if matches!(node.kind, NodeKind::Memory) => EMBEDDING_ROLE,
        node => node.and_then(|node| node.role.as_deref()).unwrap_or_default(),
    }
}

/// The reports that a command adds to a session, if it is accepted.
pub(crate) fn reported<'a>(
    tables: &impl Read,
    command: &'a Command,
) -> Option<((SessionId, StepId), Vec<&'a Report>)> {
    let Command::ResolveStep(resolve) = command else { return None };
    let reports = match &resolve.resolution {
        Resolution::Saved { after, results } if results.iter().any(|saved| saved.report().is_some()) => {
            let row = tables.step(resolve.session, resolve.step)?;
            new_results(&row, *after, results).iter().filter_map(SavedResult::report).collect()
        }
        _ => vec![resolve.report.as_deref()?],
    };
    Some(((resolve.session, resolve.step), reports))
}

/// `CountStopped`. No event records it, because the session may have ended, and so a copy does not have it.
pub(crate) fn count_stopped(
    tables: &mut impl Tables,
    now: Timestamp,
    (id, step): (SessionId, StepId),
    calls: &[Call],
) -> Result {
    let mut row = tables.session(id).ok_or(Refusal::UnknownSession(id))?;
    let report = report_with(calls);
    for (id, mut ancestor) in row.ancestors(&*tables) {
        Arc::make_mut(&mut ancestor).tree_mut().below.models += report.usage;
        tables.put(Key::Session(id), Row::Session(ancestor));
    }
    Arc::make_mut(&mut row).stopped += report.usage;
    tables.put(Key::Session(id), Row::Session(row));
    count(tables, now, (id, step), &[&report]);
    Ok(Outcome::Done)
}

/// Counts the reports of a step.
pub(crate) fn count(
    tables: &mut impl Tables,
    now: Timestamp,
    (id, step): (SessionId, StepId),
    reports: &[&Report],
) {
    let Some(row) = tables.session(id) else { return };
    for report in reports {
        key_budget::count(tables, now, &row, report);
    }
    let (definition, head) = (tables.definition(row.definition), read_head(&*tables));
    let attribution = match &head {
        // A session that ended below feature level 5 may still have stopped calls.
        Some(head) if !row.account.is_kept => account::attribution(&*tables, &row, head),
        _ => row.account.attribution.clone(),
    };
    let account = Account { attribution, ..row.account };
    let role = definition.as_deref().map_or("", |definition| role(definition, step));
    let mut bill = Bill {
        at: now,
        series: SeriesRef { role, ..account.series(Indicator::AgentResponse, &row) },
        step: Some((id, step)),
        origin: id.unique(),
        numbers: head.as_ref().map(|head| head.calls..head.calls),
    };
    for report in reports {
        bill.add(tables, report);
    }
    if let Some((mut head, numbers)) = head.zip(bill.numbers).filter(|(_, numbers)| !numbers.is_empty()) {
        Arc::make_mut(&mut head).calls = numbers.end;
        tables.put(Key::LedgerHead, Row::LedgerHead(head));
    }
}

/// Counts calls that belong to no session. Their rows are numbered from 0.
pub(super) fn outside_sessions(
    tables: &mut impl Tables,
    (id, at): (u128, Timestamp),
    (tenant, role): (&str, &str),
    calls: &[Call],
) {
    let series = SeriesRef { tenant, role, ..SeriesRef::new(Indicator::AgentResponse) };
    Bill { at, series, step: None, origin: id, numbers: Some(0..0) }.add(tables, &report_with(calls));
}

/// Counts a call that another history of the shard has under this key. Its session may not exist in this one.
pub(super) fn salvage(tables: &mut impl Tables, key: Key, call: &BilledCall) {
    spend::add(tables, call.at, &call.series.tenant, call.charge.usage);
    let sample = Sample { spending: call.charge.into(), ..Sample::default() };
    cells::record(tables, (call.series.as_ref(), call.at), sample, true);
    tables.put(key, Row::BilledCall(Box::new(call.clone())));
}

/// A report of these calls, with the sum of their charges.
fn report_with(calls: &[Call]) -> Report {
    let mut report = Report { calls: calls.to_vec(), ..Report::default() };
    calls.iter().filter_map(|call| call.charge).for_each(|charge| report.usage += charge.usage);
    report
}

/// Who pays for calls, and when.
struct Bill<'a> {
    at: Timestamp,
    /// Without provider and model.
    series: SeriesRef<'a>,
    step: Option<(SessionId, StepId)>,
    /// As in [`CallCursor`].
    origin: u128,
    /// The numbers of the rows that it has written; `None` if the shard has no ledger.
    numbers: Option<Range<u64>>,
}

impl Bill<'_> {
    /// Counts cost for the ledger and the budgets together, so that they agree.
    fn add(&mut self, tables: &mut impl Tables, report: &Report) {
        if report.is_from_endpoint() {
            return;
        }
        spend::add(tables, self.at, self.series.tenant, report.usage);
        if let Some(cached) = report.cached {
            let spending =
                Spending { cache_hits: 1, saved_microusd: cached.saved_microusd, ..Spending::default() };
            self.add_spending(tables, (&report.provider, &report.model), spending);
        }
        // A call without a charge was not made, or `CountStopped` has brought it.
        let mut calls = report.calls.iter().filter_map(|call| Some((call, call.charge?))).peekable();
        if calls.peek().is_none() && report.usage != Usage::default() {
            return self.add_without_charges(tables, report);
        }
        let mut left = report.usage;
        while let Some((call, charge)) = calls.next() {
            let usage = if calls.peek().is_some() { take(&mut left, charge.usage) } else { left };
            self.add_call(tables, call, Charge { usage, ..charge });
        }
    }

    /// Counts all usage of a report as its last call, or as one of its provider.
    fn add_without_charges(&mut self, tables: &mut impl Tables, report: &Report) {
        let pricing = match report.usage.cost_microusd {
            0 => Pricing::Unpriced,
            _ if self.series.role == WORKER_ROLE => Pricing::Reported,
            _ => Pricing::Configured,
        };
        let Report { usage, token_details, .. } = *report;
        let unlisted =
            Call { provider: report.provider.clone(), model: report.model.clone(), ..Call::default() };
        let charge = Charge { usage, token_details, pricing, is_interrupted: false };
        self.add_call(tables, report.calls.last().unwrap_or(&unlisted), charge);
    }

    fn add_spending(&self, tables: &mut impl Tables, (provider, model): (&str, &str), spending: Spending) {
        let (series, sample) =
            (SeriesRef { provider, model, ..self.series }, Sample { spending, ..Sample::default() });
        cells::record(tables, (series, self.at), sample, self.numbers.is_some());
    }

    fn add_call(&mut self, tables: &mut impl Tables, call: &Call, charge: Charge) {
        self.add_spending(tables, (&call.provider, &call.model), charge.into());
        let Some(numbers) = &mut self.numbers else { return };
        let tenant = self.series.tenant.into();
        let key = CallCursor { tenant, at: self.at, origin: self.origin, number: numbers.end }.into_key();
        numbers.end += 1;
        let row = BilledCall {
            at: self.at,
            session: self.step.map(|(session, _)| session),
            step: self.step.map(|(_, step)| step),
            series: SeriesRef { provider: &call.provider, model: &call.model, ..self.series }.to_series(),
            latency_ms: call.latency_ms,
            failure: call.failure.as_ref().map(|failure| failure.code.clone()),
            charge,
        };
        // The head never gives out a number twice.
        if self.step.is_some() {
            tables.expect_none(&key);
        }
        tables.put(key, Row::BilledCall(Box::new(row)));
    }
}

/// Takes as much of a usage as is left.
fn take(left: &mut Usage, wanted: Usage) -> Usage {
    let take = |left: &mut u64, wanted: u64| {
        let taken = wanted.min(*left);
        *left -= taken;
        taken
    };
    Usage {
        tokens_in: take(&mut left.tokens_in, wanted.tokens_in),
        tokens_out: take(&mut left.tokens_out, wanted.tokens_out),
        cost_microusd: take(&mut left.cost_microusd, wanted.cost_microusd),
    }
}
