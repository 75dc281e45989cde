//! `Retry`: restarts the steps of a failed session that failed, and those canceled as a consequence.

use alloc::vec::Vec;

use ids::{Attempt, Digest, Dispatch, ScopeId, SessionId, StepId, Timestamp};

use crate::{
    Definition, Effect, Event, EventData, FailureClass, Feature, Key, Outcome, PauseReason, Read, Refusal,
    Resume, Row, ScopeKind, SessionLimits, SessionRow, SessionStatus, StepDetail, StepRow, StepStatus,
    Tables, TimerKind,
    apply::Result,
    session::{
        admission::held_by, correct::has_open_scopes, expiry::Expiry, tree::needed_by, update::Update,
    },
};

/// Visits every step of the session once. With `workflow`, the session goes on with that definition and version.
pub(crate) fn retry<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    session: SessionId,
    workflow: Option<(Digest, u32)>,
    effects: &mut Vec<Effect>,
) -> Result {
    let mut update = Update::load_any(tables, now, session, effects)?;
    if update.row.status != SessionStatus::Failed {
        return Err(Refusal::NotFailed(session));
    }
    update.leave_parent()?;
    let Some((definition, version)) = workflow else { return restart(update, Change::None) };
    if version > 0 || definition != update.row.definition {
        update.row.account.version = version;
    }
    restart(update, Change::Workflow(definition))
}

/// `Resume` for a session that has failed at a limit.
pub(crate) fn raise_and_retry<T: Tables>(mut update: Update<'_, T>, resume: &Resume) -> Result {
    let is_latest_failure = |event: Event| event.data.ends_session() && Some(event.at) == update.row.ended_at;
    if resume.pause.is_some_and(|seq| !update.tables.event(update.id, seq).is_some_and(is_latest_failure)) {
        return Err(Refusal::NotPaused(update.id));
    }
    if let Some(reason) = update.row.limit_against_retry(&update.row.limits.raised(&resume.raise)) {
        return Err(Refusal::Exceeded(reason.into()));
    }
    update.leave_parent()?;
    restart(update, Change::Limits(&resume.by, resume.raise))
}

impl SessionRow {
    /// The one of these limits that leaves the session no room to go on, if it has failed at a limit.
    #[must_use]
    pub fn limit_against_retry(&self, limits: &SessionLimits) -> Option<PauseReason> {
        self.error.as_ref().filter(|error| error.failure.class == FailureClass::Limit)?;
        let mut usage = self.total_usage();
        usage.steps += self.uncounted_steps();
        limits.exceeded_by(usage)
    }

    /// 1 if the limit of steps has stopped a step, which a retry begins without a further check.
    fn uncounted_steps(&self) -> u32 {
        self.error
            .as_ref()
            .is_some_and(|error| error.failure.code == "limit_steps" && error.step.is_some())
            .into()
    }
}

/// What changes before a session goes on.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    None,
    /// It gets the workflow with this digest.
    Workflow(Digest),
    /// A person raises its limits.
    Limits(&'a str, SessionLimits),
}

/// Lets a failed session, or a child that was canceled, go on. Visits every step of the session once.
pub(crate) fn restart<T: Tables>(mut update: Update<'_, T>, change: Change<'_>) -> Result {
    let (now, session) = (update.now, update.id);
    let is_newer = update.tables.shard().has_level_3();
    let uncounted_steps = update.row.uncounted_steps();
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
    let correction =
        if let Change::Workflow(digest) = change { update.plan_correction(digest)? } else { None };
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
    crate::versions::index(update.tables, session, &update.row, true);
    if let Some(correction) = correction {
        update.correct(correction);
    }
    if let Change::Limits(by, raise) = change {
        update.raise_limits(by, raise);
        update.row.usage.steps += uncounted_steps;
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
    restart_steps(&mut update, is_newer);
    update.finish();
    Ok(Outcome::Done)
}

fn restart_steps<T: Tables>(update: &mut Update<'_, T>, is_newer: bool) {
    let session = update.id;
    let from = Key::Step(session, StepId::default());
    let to = Key::Step(session.successor(), StepId::default());
    for (key, row) in update.tables.scan(&from, &to, usize::MAX) {
        let (Key::Step(_, step), Row::Step(row)) = (key, row) else { continue };
        // Steps inside a recovery are not restarted: the step that was being recovered goes on instead.
        let was_recovering = is_newer
            && row.status == StepStatus::Running
            && matches!(row.detail, StepDetail::Recovery { .. });
        let has_ended = matches!(row.status, StepStatus::Failed | StepStatus::Canceled);
        if (has_ended || was_recovering) && is_relevant(&*update.tables, session, step, is_newer) {
            restart_step(update, step, row.before_recovery());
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

    /// Lets a child go on by itself, unless a retry of its parent would go on with it.
    fn leave_parent(&mut self) -> core::result::Result<(), Refusal> {
        let Some(parent) = self.row.parent() else { return Ok(()) };
        let tables = &*self.tables;
        let is_needed = needed_by(tables, self.id, &self.row).is_some()
            && is_relevant(tables, parent.session, parent.step, true);
        if is_needed || !tables.shard().has(Feature::DeadLetters) {
            return Err(Refusal::HasParent(parent.session));
        }
        self.row.tree_mut().is_independent = true;
        Ok(())
    }
}

/// Whether a step still affects the outcome of its session. Steps inside tolerated failures and
/// recoveries do not, nor do those that a recovery has replaced.
fn is_relevant(tables: &impl Read, session: SessionId, step: StepId, is_newer: bool) -> bool {
    // Whether a scope is among those with which a step goes on.
    let runs = |step, scope: ScopeId| {
        let row = tables.step(session, step).map(StepRow::before_recovery);
        row.is_some_and(|row| row.detail.started_scopes().contains(&scope.0))
    };
    let mut scope = step.scope;
    while let Some(row) = tables.scope(session, scope) {
        if row.failed.is_some() || matches!(row.kind, ScopeKind::Recovery(_)) {
            return false;
        }
        match row.parent {
            Some(parent) if is_newer && !runs(parent, scope) => return false,
            Some(parent) => scope = parent.scope,
            None => return true,
        }
    }
    false
}

/// A step whose completed effects a retry would repeat under new keys, because its recovery began before feature
/// level 5 and so has not kept what it interrupted. Reads every step of the session.
pub fn repeated_by_retry(tables: &impl Read, session: SessionId, definition: &Definition) -> Option<StepId> {
    let [from, to] = [session, session.successor()].map(|id| Key::Step(id, StepId::default()));
    let starts_over = |step: &StepId| {
        tables.step(session, *step).is_some_and(|row| {
            matches!(row.before_recovery(), StepRow { detail: StepDetail::Recovery { .. }, status, .. }
                if status != StepStatus::Completed)
        }) && is_relevant(tables, session, *step, true)
    };
    let around = |step: &StepId| {
        tables.scope(session, step.scope).filter(|row| !matches!(row.kind, ScopeKind::Recovery(_)))?.parent
    };
    tables.scan(&from, &to, usize::MAX).into_iter().find_map(|entry| {
        let (Key::Step(_, step), Row::Step(row)) = entry else { return None };
        let kind = &definition.nodes.get(usize::from(step.node))?.kind;
        let has_effect = kind.changes_other_systems();
        let first = around(&step).filter(|_| has_effect && row.status == StepStatus::Completed);
        core::iter::successors(first, around).find(starts_over)
    })
}
