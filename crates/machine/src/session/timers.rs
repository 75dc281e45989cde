//! `FireTimers`: fires due timers.

use alloc::vec::Vec;

use ids::{SessionId, StepId, Timestamp};

use crate::{
    Effect, Failure, FailureClass, Key, Outcome, StepStatus, Tables, TimerKind,
    apply::Result,
    chunk, conversation, key_budget, limits, memory,
    session::{admission::unlock, dead_letters, expiry, start_keys, sweep, update::Update},
};

pub(crate) fn fire<T: Tables>(tables: &mut T, now: Timestamp, effects: &mut Vec<Effect>) -> Result {
    let from = Key::Timer(Timestamp(0), SessionId::default(), TimerKind::Deadline);
    let to = Key::Timer(Timestamp(now.0.saturating_add(1)), SessionId::default(), TimerKind::Deadline);
    let due = tables.scan(&from, &to, limits::TIMERS_PER_COMMAND);
    let mut more = due.len() == limits::TIMERS_PER_COMMAND;
    let archives = tables.shard().archives;
    for (key, _) in due {
        let Key::Timer(at, session, kind) = key else { continue };
        // Before the timer is deleted: it is the only record that the session still holds its lock.
        if kind == TimerKind::Unlock
            && let Some(row) = tables.session(session)
        {
            unlock(tables, now, (session, &row), effects);
        }
        tables.delete(&key);
        if kind == TimerKind::Retention && dead_letters::keep(tables, session) {
            continue;
        }
        if kind == TimerKind::Retention
            && archives
            && expiry::keep_for_archive(tables, now, (at, session), effects)
        {
            continue;
        }
        more |= fire_one(tables, now, session, kind, effects);
    }
    more |= memory::fire_timers(tables, now, effects);
    more |= conversation::fire_timers(tables, now);
    more |= start_keys::fire_timers(tables, now);
    more |= key_budget::fire_timers(tables, now);
    more |= chunk::lifetime::fire_timers(tables, now);
    Ok(Outcome::Fired { more })
}

/// Fires one timer. Returns whether it is due again.
pub(crate) fn fire_one<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    session: SessionId,
    kind: TimerKind,
    effects: &mut Vec<Effect>,
) -> bool {
    if kind == TimerKind::Retention {
        return sweep::sweep(tables, now, session, effects);
    }
    if kind == TimerKind::Notice {
        effects.push(Effect::Notice { session });
        return false;
    }
    let Ok(mut update) = Update::load(tables, now, session, effects) else { return false };
    match kind {
        TimerKind::Step(step) => fire_step(&mut update, step),
        TimerKind::Start => update.start_is_due(),
        TimerKind::Retention | TimerKind::Unlock | TimerKind::Notice => {}
        TimerKind::Deadline if update.row.pauses_at_limits() || update.row.paused().is_some() => {
            update.pause_is_due()
        }
        TimerKind::Deadline => {
            let ms = update.row.limits.duration_ms;
            let message = alloc::format!("the session did not end within {ms} milliseconds");
            update.fail_session(None, Failure::new(FailureClass::Limit, "limit_duration", message));
        }
    }
    update.finish();
    false
}

/// Ends the backoff of a step before its timer fires. For replay, where later events show that the step
/// continued.
pub(crate) fn end_backoff<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (session, step): (SessionId, StepId),
    effects: &mut Vec<Effect>,
) {
    let Ok(mut update) = Update::load(tables, now, session, effects) else { return };
    let Some(mut row) = update.step(step).filter(|row| row.status == StepStatus::Backoff) else { return };
    update.clear_pending(step, &mut row);
    update.dispatch_step(step, row);
    update.finish();
}

fn fire_step<T: Tables>(update: &mut Update<'_, T>, step: StepId) {
    let Some(mut row) = update.step(step) else { return };
    match row.status {
        StepStatus::Backoff => {
            if let Some(failure) = update.limit_reached(false) {
                update.fail_session(Some(step), failure);
                return;
            }
            update.clear_pending(step, &mut row);
            update.dispatch_step(step, row);
        }
        StepStatus::Waiting => update.wait_ended(step, row),
        _ => {}
    }
}
