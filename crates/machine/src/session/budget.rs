//! Budgets of trees: holds work back at a limit, and `Pause` and `Resume`.
//!
//! A held step is ready, but its work has not been given out. No event says so, and so a session replays alike whatever
//! its relatives have used. What follows from holding a step, a pause or a failure, is decided afterwards in
//! [`super::tree`], and has an event of its own.
//!
//! **Invariant:** a session that holds steps is paused, or has a notice that is still to be handled.

use alloc::{format, sync::Arc, vec::Vec};

use ids::{SessionId, StepId, Timestamp};

use crate::{
    Effect, EventData, Failure, FailureClass, Feature, InboxEntry, Key, Month, Outcome, PauseReason, Paused,
    Refusal, Resume, Row, SessionLimits, SessionRow, SessionUsage, StepStatus, Tables, TimerKind,
    apply::{Result, check_len},
    key_budget, limits,
    session::{retry, update::Update},
};

/// `Pause`: does nothing to a session that is paused already, or that has not begun.
pub(crate) fn pause<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (session, reason): (SessionId, &PauseReason),
    effects: &mut Vec<Effect>,
) -> Result {
    check_len("reason", reason.code.len(), limits::NAME_BYTES_MAX)?;
    let mut update = Update::load(tables, now, session, effects)?;
    if update.may_pause() {
        update.pause(reason.clone());
        update.finish();
    }
    Ok(Outcome::Done)
}

/// `Resume`. The raise of a session that a key has stopped goes to that key too, and so to its other sessions.
pub(crate) fn resume<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    resume: &Resume,
    effects: &mut Vec<Effect>,
) -> Result {
    let stopped = tables.session(resume.session).filter(|row| row.is_stopped_by_key());
    let outcome = go_on(tables, now, resume, effects)?;
    if let Some(row) = stopped {
        key_budget::raise(tables, now, &row, &resume.raise);
    }
    Ok(outcome)
}

/// Is refused unless the session's own limits let it go on, so that no decision is spent in vain.
fn go_on<T: Tables>(tables: &mut T, now: Timestamp, resume: &Resume, effects: &mut Vec<Effect>) -> Result {
    check_len("name", resume.by.len(), limits::NAME_BYTES_MAX)?;
    let has_failed_at_limit = |row: Arc<SessionRow>| {
        row.error.as_ref().is_some_and(|error| error.failure.class == FailureClass::Limit)
    };
    if tables.shard().has(Feature::RaisedRetries)
        && tables.session(resume.session).is_some_and(has_failed_at_limit)
    {
        return retry::raise_and_retry(Update::load_any(tables, now, resume.session, effects)?, resume);
    }
    let mut update = Update::load(tables, now, resume.session, effects)?;
    let row = &update.row;
    let paused = row.paused().filter(|paused| resume.pause.is_none_or(|event| event == paused.event));
    let paused = paused.ok_or(Refusal::NotPaused(resume.session))?;
    if let Some(parent) = row.parent().filter(|_| paused.reason.is_inherited()) {
        return Err(Refusal::HasParent(parent.session));
    }
    if paused.reason.is_tenant_budget() {
        return Err(Refusal::Exceeded(paused.reason.clone().into()));
    }
    let raised = row.limits.raised(&resume.raise);
    let elapsed = millis(row.began_at(), paused.since);
    let late = (raised.duration_ms > 0 && elapsed >= raised.duration_ms).then(|| {
        let [limit, spent] = [raised.duration_ms, elapsed].map(|ms| ms.saturating_sub(row.extended_ms));
        PauseReason::new("duration", limit, spent)
    });
    if let Some(reason) = raised.exceeded_by(row.total_usage()).or(late) {
        return Err(Refusal::Exceeded(reason.into()));
    }
    update.resume_session(&resume.by, resume.raise);
    update.finish();
    Ok(Outcome::Done)
}

fn millis(from: Timestamp, to: Timestamp) -> u64 {
    to.0.saturating_sub(from.0) / 1_000
}

impl<T: Tables> Update<'_, T> {
    /// Gives a session without a limit of steps one, once it has used the default. From then on, that limit fails or
    /// pauses the session, and can be raised, like any other. Before, the steps of descendants do not count.
    ///
    /// Only sessions that were started or copied at level 5 have `keys`. Others, and replays of them, go on as before.
    pub(crate) fn limit_steps_by_default(&mut self) {
        let row = &mut self.row;
        if row.usage.steps >= limits::SESSION_STEPS_DEFAULT && row.limits.steps == 0 && row.keys.is_some() {
            // Renewals of a task may have taken it beyond the default.
            row.limits.steps = row.usage.steps;
            // An earlier raise of another limit must not make this one pass for a raise.
            if let Some(first) = row.tree.as_mut().and_then(|tree| tree.first_limits.as_mut()) {
                first.steps = row.usage.steps;
            }
        }
    }

    /// Decides whether the work of a step is held back instead of given out.
    pub(crate) fn holds_back(&mut self) -> bool {
        if !self.row.is_guarded() {
            return false;
        }
        let more = self.row.usage.since(self.loaded_usage);
        let is_blocked = self.row.is_blocked(SessionUsage::default())
            || self.row.is_blocked_by(&self.row.ancestors(&*self.tables), more);
        if is_blocked && !core::mem::replace(&mut self.row.tree_mut().holds, true) {
            self.notify(self.id);
        }
        is_blocked
    }

    /// Gives out the work that was held back.
    pub(crate) fn release(&mut self) {
        self.row.tree_mut().holds = false;
        self.dispatch_held();
    }

    /// Dispatches the ready steps that have no work under way. What still holds them back does so again.
    pub(crate) fn dispatch_held(&mut self) {
        for step in self.idle_steps() {
            let Some(row) = self.step(step).filter(|row| row.status == StepStatus::Ready) else { continue };
            self.row.active -= 1; // `dispatch_step` counts it again.
            self.dispatch_step(step, row);
        }
    }

    /// The pending steps that have no work under way.
    pub(crate) fn idle_steps(&self) -> Vec<StepId> {
        let [from, to] = [self.id, self.id.successor()].map(|id| Key::Pending(id, StepId::default()));
        let idle = self.tables.scan(&from, &to, usize::MAX).into_iter().filter_map(|row| match row {
            (Key::Pending(_, step), Row::Pending(pending)) if !pending.work => Some(step),
            _ => None,
        });
        idle.collect()
    }

    /// Adds what this update has used to the session's ancestors.
    pub(crate) fn count_upwards(&mut self) {
        if self.row.parent().is_none() || self.row.usage == self.loaded_usage {
            return;
        }
        let more = self.row.usage.since(self.loaded_usage);
        for (id, mut row) in self.row.ancestors(&*self.tables) {
            let tree = Arc::make_mut(&mut row).tree_mut();
            tree.below = tree.below.plus(more);
            self.tables.put(Key::Session(id), Row::Session(row));
        }
    }

    /// Pauses or fails the session, because it has reached a limit together with its descendants.
    pub(crate) fn exceed(&mut self, reason: PauseReason) {
        if self.row.pauses_at_limits() {
            self.pause(reason);
            return;
        }
        self.fail_session(None, reason.failure());
    }

    /// Handles the deadline of a session that is paused, or that pauses at its limits.
    pub(crate) fn pause_is_due(&mut self) {
        let Some(Paused { reason, .. }) = self.row.paused() else {
            let ms = self.row.limits.duration_ms.saturating_sub(self.row.extended_ms);
            self.pause(PauseReason::new("duration", ms, ms));
            return;
        };
        let message = format!("nobody decided in time about the limit of {} {}", reason.limit, reason.unit());
        self.fail_session(None, Failure::new(FailureClass::Limit, "budget_undecided", message));
    }

    pub(crate) fn may_pause(&self) -> bool {
        self.has_begun() && !self.row.status.is_ended() && self.row.paused().is_none()
    }

    /// Pauses the session and, through notices, its descendants. The time for a decision replaces its time limit.
    pub(crate) fn pause(&mut self, reason: PauseReason) {
        // Nobody is asked about a trial.
        if self.row.trial().is_some() {
            return self.fail_session(None, reason.failure());
        }
        self.delete_deadline();
        let ms = Some(self.row.limits.decide_within_ms).filter(|ms| *ms > 0);
        let mut from = self.now;
        if reason.is_tenant_budget() {
            self.tables.put(Key::TenantPause(self.row.tenant.clone(), self.now, self.id), Row::Present);
            // Unless the session says otherwise, it lives to see the budget of the next month.
            if ms.is_none() {
                from = Month::containing(self.now).end();
            }
        }
        if reason.is_key_budget() {
            self.tables.put(Key::KeyPause(self.id), Row::Present);
        }
        let until = from.plus_millis(ms.unwrap_or(limits::DECIDE_MS_DEFAULT));
        let until = (!reason.is_inherited()).then_some(until);
        let event = self.event(None, EventData::SessionPaused { reason: reason.clone(), until });
        self.row.tree_mut().paused = Some(Paused { event, since: self.now, until, reason });
        if let Some(at) = until {
            self.set_timer(at, TimerKind::Deadline);
            let key = self.pause_key(self.now);
            self.tables.put(key, Row::Present);
        }
        for (.., child) in self.awaited_children() {
            self.notify(child);
        }
        self.notify_children_of_tasks();
    }

    /// Adds what a person has granted to the limits.
    pub(crate) fn raise_limits(&mut self, by: &str, raise: SessionLimits) {
        self.event(None, EventData::SessionResumed { by: by.into(), raise: raise.into() });
        let before = self.row.unextended_limits();
        self.row.tree_mut().first_limits.get_or_insert(before);
        self.row.limits = self.row.limits.raised(&raise);
    }

    /// Ends the pause, whose time counts towards no limit. Work is given out when the notices are handled.
    pub(crate) fn resume_session(&mut self, by: &str, raise: SessionLimits) {
        let Some(Paused { since, .. }) = self.end_pause() else { return };
        self.raise_limits(by, raise);
        let row = &mut self.row;
        if row.limits.duration_ms > 0 {
            let paused_ms = millis(since, self.now);
            row.limits.duration_ms = row.limits.duration_ms.saturating_add(paused_ms);
            row.extended_ms = row.extended_ms.saturating_add(paused_ms);
        }
        if let Some(at) = self.deadline() {
            self.set_timer(at, TimerKind::Deadline);
        }
        self.notify(self.id);
        self.notify_children_of_tasks();
        for (step, mut row, child) in self.awaited_children() {
            if let Some(at) = row.timer {
                self.tables.delete(&Key::Timer(at, self.id, TimerKind::Step(step)));
                let at = at.plus_millis(millis(since.max(row.ready_at), self.now));
                self.set_timer(at, TimerKind::Step(step));
                row.timer = Some(at);
                self.put_step(step, row);
            }
            self.notify(child);
        }
    }

    /// Removes the pause with its timer and its entry in the inbox, and without an event.
    pub(crate) fn end_pause(&mut self) -> Option<Paused> {
        self.row.paused()?;
        self.delete_deadline();
        let paused = self.row.tree_mut().paused.take()?;
        if paused.until.is_some() {
            let key = self.pause_key(paused.since);
            self.tables.delete(&key);
        }
        if paused.reason.is_tenant_budget() {
            self.tables.delete(&Key::TenantPause(self.row.tenant.clone(), paused.since, self.id));
        }
        if paused.reason.is_key_budget() {
            self.tables.delete(&Key::KeyPause(self.id));
        }
        Some(paused)
    }

    fn delete_deadline(&mut self) {
        if let Some(at) = self.deadline() {
            self.tables.delete(&Key::Timer(at, self.id, TimerKind::Deadline));
        }
    }

    fn pause_key(&self, since: Timestamp) -> Key {
        InboxEntry { since, session: self.id, step: InboxEntry::PAUSE }.key(self.row.tenant.clone())
    }
}
