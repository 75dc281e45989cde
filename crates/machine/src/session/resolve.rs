//! `ResolveStep`: records the outcome of a step's work.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{Dispatch, Timestamp};

use crate::{
    Effect, Outcome, OutputRef, Refusal, Report, Resolution, ResolveStep, StepRow, StepStatus, Tables,
    WaitKind,
    apply::{Result, check_len, check_value},
    limits,
    session::update::Update,
    steps, trial, value_len,
};

pub(crate) fn resolve<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    resolve: &ResolveStep,
    effects: &mut Vec<Effect>,
) -> Result {
    let ResolveStep { session, step, dispatch, started_at, resolution, report } = resolve;
    let mut update = Update::load(tables, now, *session, effects)?;
    let row = update.step(*step).ok_or(Refusal::Stale { given: *dispatch, current: Dispatch(0) })?;
    let current = if row.status == StepStatus::Ready { row.dispatch } else { Dispatch(0) };
    if current != *dispatch {
        return Err(Refusal::Stale { given: *dispatch, current });
    }
    let node = update.definition.node(step.node);
    let in_trial = update.row.trial().and_then(|_| trial::accepts(&node.kind, resolution));
    if !in_trial.unwrap_or_else(|| steps::accepts(node, &row, resolution)) {
        return Err(Refusal::WrongResolution);
    }
    check_size(&*update.tables, &row, resolution)?;
    match resolution {
        Resolution::Saved { after, results } => update.check_room_for_results(&row, *after, results)?,
        // The child stores its input, and its parent does not.
        Resolution::Child(_) => {}
        // It is checked when it turns out to be no repetition.
        Resolution::Opened(_) => {}
        _ => update.check_room(resolution.values(), 0)?,
    }
    if let Resolution::Replied(reply) = resolution {
        update.check_reply(reply)?;
    }
    let report = fitted(&update, resolution, report.clone());

    update.work_started_at = Some(*started_at);
    let mut row = row;
    // A step that has a child began with it.
    if row.detail.child().is_none() {
        row.started_at = Some(*started_at);
    }
    if let Some(report) = &report {
        update.row.usage.models += report.usage;
    }
    match resolution {
        Resolution::Completed(output) => {
            update.complete(*step, row, OutputRef::None, Some(output.clone()), report);
        }
        Resolution::Replied(reply) => {
            update.add_exchange(reply);
            update.complete(*step, row, OutputRef::None, Some(reply.output.clone()), report);
        }
        Resolution::Failed { failure, random, pause } => {
            update.attempt_failed(*step, row, failure.clone(), *random, *pause, report);
        }
        Resolution::Skipped => update.skip(*step, row),
        Resolution::Child(child) => return update.start_child(*step, row, child),
        Resolution::Entered if row.detail.child().is_some() => return update.rejoin_child(*step, row),
        Resolution::Entered => {
            update.clear_pending(*step, &mut row);
            update.enter(*step, row);
        }
        Resolution::Chosen(case) => update.choose(*step, row, *case),
        Resolution::Items(items) => update.expand(*step, row, items),
        Resolution::Again(again) => update.repeat(*step, row, *again),
        Resolution::Called { answer, calls } => update.call_tools(*step, row, answer, calls, report),
        Resolution::Saved { after, results } => update.save_results(*step, row, *after, results),
        Resolution::Suspended(wait) => update.suspend(*step, row, wait),
        Resolution::Renewed(input) => update.renew(*step, row, input),
        Resolution::Opened(opening) => return update.open_wait(*step, row, opening),
        Resolution::Waiting { closed } => {
            update.wait_for_any(*step, row, closed);
            return Ok(Outcome::Done);
        }
    }
    update.finish();
    Ok(Outcome::Done)
}

/// The report without a transcript that the session has no room for. No step fails because of its transcript.
fn fitted<T: Tables>(
    update: &Update<'_, T>,
    resolution: &Resolution,
    mut report: Option<Box<Report>>,
) -> Option<Box<Report>> {
    if let Some(report) = &mut report {
        report.fit_to(&update.tables.shard());
        report.transcript = report.transcript.take().filter(|transcript| {
            let values = resolution.values().chain(core::iter::once(transcript));
            check_value("transcript", transcript).is_ok() && update.check_room(values, 0).is_ok()
        });
    }
    report
}

fn check_size(
    tables: &impl Tables,
    row: &StepRow,
    resolution: &Resolution,
) -> core::result::Result<(), Refusal> {
    match resolution {
        Resolution::Completed(output) => check_value("output", output),
        Resolution::Replied(reply) => check_value("output", &reply.output),
        Resolution::Renewed(input) => check_value("input", input),
        Resolution::Called { answer, calls } => {
            check_len("calls", calls.len(), limits::CALLS_MAX)?;
            check_len("answer", value_len(answer).max(answer.len()), tables.shard().turn_bytes_max())
        }
        Resolution::Items(items) => {
            check_len("items", items.len(), limits::MAP_ITEMS_MAX)?;
            check_len("items", items.iter().map(value_len).sum(), tables.shard().value_bytes_max())?;
            check_len("items", items.iter().map(|item| item.len()).sum(), limits::STORED_ITEMS_BYTES_MAX)?;
            items.iter().try_for_each(|item| check_value("item", item))
        }
        Resolution::Saved { after, results } => steps::check_results(tables, row, *after, results),
        Resolution::Suspended(wait) => {
            steps::check_results(tables, row, 0, &[])?;
            check_len("name", wait.name.len(), limits::NAME_BYTES_MAX)?;
            check_len("signal name", wait.signal.as_ref().map_or(0, String::len), limits::NAME_BYTES_MAX)
        }
        Resolution::Opened(opening) => {
            let wait = &opening.wait;
            check_len("name", wait.name.len(), limits::NAME_BYTES_MAX)?;
            if let WaitKind::Signal(name) = &wait.kind {
                check_len("signal name", name.len(), limits::NAME_BYTES_MAX)?;
            }
            check_len("prompt", wait.title.len(), limits::MESSAGE_BYTES_MAX)?;
            check_len("role", wait.role.as_ref().map_or(0, String::len), limits::NAME_BYTES_MAX)?;
            if wait.role.is_some() && !tables.shard().has(crate::Feature::Updates) {
                return Err(Refusal::WrongResolution);
            }
            wait.value.iter().try_for_each(|value| check_value("value", value))
        }
        Resolution::Waiting { closed } => check_len("closed waits", closed.len(), row.waits.len()),
        _ => Ok(()),
    }
}
