//! `Retry`: restarts the steps of a failed session that failed, and those canceled as a consequence.

use alloc::vec::Vec;

use ids::{Attempt, Digest, Dispatch, ScopeId, SessionId, StepId, Timestamp};

use crate::{
    Effect, EventData, Feature, Key, Outcome, Refusal, Row, ScopeKind, SessionStatus, StepDetail, StepRow,
    StepStatus, Tables, TimerKind,
    apply::Result,
    session::{admission::held_by, correct::has_open_scopes, expiry::Expiry, update::Update},
};

/// Visits every step of the session once. With `workflow`, the session goes on with that definition.
pub(crate) fn retry<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    session: SessionId,
    workflow: Option<Digest>,
    effects: &mut Vec<Effect>,
) -> Result {
    let update = Update::load_any(tables, now, session, effects)?;
    if update.row.status != SessionStatus::Failed {
        return Err(Refusal::NotFailed(session));
    }
    // Nobody would wait for its output. A retry of the parent goes on with it.
    if let Some(parent) = update.row.parent() {
        return Err(Refusal::HasParent(parent.session));
    }
    restart(update, workflow)
}

/// Lets a failed session, or a child that was canceled, go on. Visits every step of the session once.
pub(crate) fn restart<T: Tables>(mut update: Update<'_, T>, workflow: Option<Digest>) -> Result {
    let (now, session) = (update.now, update.id);
    let is_newer = update.tables.shard().has(Feature::RetryAfterRecovery);
    // If the root scope is gone, retention has begun to remove the session.
    if is_newer && update.tables.scope(session, ScopeId(0)).is_none() {
        return Err(Refusal::UnknownSession(session));
    }
    let timer = match Expiry::find(&*update.tables, session, &update.row, update.definition.retention_ms) {
        // The archive may have it already.
        Some(Expiry::Expired(_)) => return Err(Refusal::UnknownSession(session)),
        Some(Expiry::Timer(timer)) => Some(timer),
        None => None,
    };
    let correction = workflow.map(|workflow| update.plan_correction(workflow)).transpose()?.flatten();
    if !update.keep_lock() {
        if let Some(lock) = &update.row.admission.lock
            && let Some(holder) = held_by(update.tables, &update.row.tenant, lock)
        {
            return Err(Refusal::Locked(holder));
        }
        update.take_lock(now);
    }
    update.become_replaceable();
    update.row.ended_at = None;
    if let Some(timer) = timer {
        update.tables.delete(&timer);
    }
    update.row.error = None;
    update.row.status = SessionStatus::Running;
    if let Some(correction) = correction {
        update.correct(correction);
    }
    // The time limit starts over; used steps, tokens and cost still count.
    if update.row.limits.duration_ms > 0 {
        let row = &mut update.row;
        let elapsed = u64::try_from(now.since(row.began_at()).as_millis()).unwrap_or(0);
        let limit = row.limits.duration_ms.saturating_sub(row.extended_ms);
        row.limits.duration_ms = limit.saturating_add(elapsed);
        if is_newer {
            row.extended_ms = row.limits.duration_ms - limit;
        }
    }
    if let Some(at) = update.deadline() {
        update.set_timer(at, TimerKind::Deadline);
    }
    update.event(None, EventData::SessionRetried);

    let from = Key::Step(session, StepId::default());
    let to = Key::Step(session.successor(), StepId::default());
    for (key, row) in update.tables.scan(&from, &to, usize::MAX) {
        let (Key::Step(_, step), Row::Step(row)) = (key, row) else { continue };
        // Steps inside a recovery are not restarted: the step that was being recovered starts over.
        let was_recovering = is_newer
            && row.status == StepStatus::Running
            && matches!(row.detail, StepDetail::Recovery { .. });
        let has_ended = matches!(row.status, StepStatus::Failed | StepStatus::Canceled);
        if (has_ended || was_recovering) && update.is_relevant(step, is_newer) {
            restart_step(&mut update, step, *row);
            if is_newer {
                // It may have ended at once, and what follows from that must not wait until another step fails.
                update.settle();
                // It may also have reached a limit. Nobody would use what the other steps do.
                if update.row.status.is_ended() {
                    break;
                }
            }
        }
    }
    update.finish();
    Ok(Outcome::Done)
}

fn restart_step<T: Tables>(update: &mut Update<'_, T>, step: StepId, mut row: StepRow) {
    if update.is_removed(step) {
        update.skip(step, row);
        return;
    }
    row.ended_at = None;
    if has_open_scopes(&*update.tables, update.id, &row) {
        row.status = StepStatus::Running;
        update.put_step(step, row);
        return;
    }
    row.attempt = Attempt(1);
    row.dispatch = Dispatch(row.dispatch.0 + 1);
    row.suspicions.clear();
    update.rejoin_children(&mut row);
    let goes_on = matches!(
        row.detail,
        StepDetail::Iteration { .. }
            | StepDetail::Turn { .. }
            | StepDetail::Saved { .. }
            | StepDetail::Child { .. }
    );
    if goes_on {
        update.dispatch_step(step, row);
    } else {
        row.detail = StepDetail::None;
        update.begin(step, row);
    }
}

impl<T: Tables> Update<'_, T> {
    /// Restarts a step whose new predecessors have ended, unless they have used up a limit.
    pub(super) fn restart_postponed(&mut self, step: StepId, row: StepRow) {
        match self.limit_reached(false) {
            Some(failure) => self.fail_step_and_session(step, row, failure),
            None => restart_step(self, step, row),
        }
    }

    /// Whether a step still affects the outcome of its session. Steps inside tolerated failures and
    /// recoveries do not, nor do those that a recovery has replaced.
    fn is_relevant(&self, step: StepId, is_newer: bool) -> bool {
        let mut scope = step.scope;
        while let Some(row) = self.tables.scope(self.id, scope) {
            if row.failed.is_some() || matches!(row.kind, ScopeKind::Recovery(_)) {
                return false;
            }
            match row.parent {
                Some(parent) if is_newer && !self.runs(parent, scope) => return false,
                Some(parent) => scope = parent.scope,
                None => return true,
            }
        }
        false
    }

    /// Whether a scope is among the latest ones that a step has started.
    fn runs(&self, step: StepId, scope: ScopeId) -> bool {
        self.step(step).is_some_and(|row| row.detail.started_scopes().contains(&scope.0))
    }
}
