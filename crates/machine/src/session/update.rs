//! Changes that one command makes to one session.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{Attempt, Dispatch, ScopeId, Seq, SessionId, StepId, Timestamp};

use crate::{
    Definition, Effect, Event, EventData, Failure, FailureClass, Key, Node, NodeKind, Observation,
    ObservedSession, OpenWait, OutputRef, PendingRow, Refusal, Row, SessionError, SessionRow, SessionStatus,
    SessionUsage, StepDetail, StepRow, StepStatus, Tables, TimerKind, Value, Wait, Work, event_digest,
    ledger::account, session::admission::pass_on_freed, sketch, tally,
};

/// Changes to one session. Only [`Update::finish`] writes the session's own row, so every refusal must come
/// before the first write.
pub(crate) struct Update<'a, T: Tables> {
    pub(crate) tables: &'a mut T,
    pub(crate) now: Timestamp,
    pub(crate) id: SessionId,
    pub(crate) row: SessionRow,
    pub(crate) definition: Arc<Definition>,
    pub(crate) effects: &'a mut Vec<Effect>,
    /// The usage that the ancestors of the session have counted.
    pub(crate) loaded_usage: SessionUsage,
    /// When the work began whose outcome the command brings.
    pub(crate) work_started_at: Option<Timestamp>,
    todo: Vec<Todo>,
}

/// A pending consequence of a change. Kept in a list instead of recursing, because many steps may end one
/// after another in the same command.
enum Todo {
    Activate(StepId),
    Ended(StepId),
    ScopeEnded(ScopeId),
}

impl<'a, T: Tables> Update<'a, T> {
    /// Loads a session that has not ended.
    pub(crate) fn load(
        tables: &'a mut T,
        now: Timestamp,
        id: SessionId,
        effects: &'a mut Vec<Effect>,
    ) -> Result<Self, Refusal> {
        let update = Self::load_any(tables, now, id, effects)?;
        if update.row.status.is_ended() { Err(Refusal::Ended(id)) } else { Ok(update) }
    }

    /// Loads a session, ended or not.
    pub(crate) fn load_any(
        tables: &'a mut T,
        now: Timestamp,
        id: SessionId,
        effects: &'a mut Vec<Effect>,
    ) -> Result<Self, Refusal> {
        let row = tables.session(id).ok_or(Refusal::UnknownSession(id))?;
        let definition =
            tables.definition(row.definition).ok_or(Refusal::UnknownDefinition(row.definition))?;
        let mut row = Arc::unwrap_or_clone(row);
        account::restore(&*tables, now, id, &mut row);
        Ok(Self::new(tables, now, id, row, definition, effects))
    }

    pub(crate) fn new(
        tables: &'a mut T,
        now: Timestamp,
        id: SessionId,
        row: SessionRow,
        definition: Arc<Definition>,
        effects: &'a mut Vec<Effect>,
    ) -> Self {
        let (loaded_usage, todo) = (row.usage, Vec::new());
        Self { tables, now, id, row, definition, effects, loaded_usage, work_started_at: None, todo }
    }

    /// Processes all pending consequences and writes the session's row. If the session has left its lock, others begin
    /// that wait for it.
    pub(crate) fn finish(self) {
        let now = self.now;
        let (tables, effects, freed) = self.close();
        pass_on_freed(tables, now, freed, effects);
    }

    /// Like [`Update::finish`], but returns the tenant and the key of a lock that may be free now.
    pub(crate) fn close(mut self) -> (&'a mut T, &'a mut Vec<Effect>, Option<(String, String)>) {
        self.settle();
        self.count_upwards();
        if !self.row.status.is_ended() {
            let idle = (self.row.active == 0 && self.row.waiting > 0) || self.row.paused().is_some();
            self.row.status = match (self.has_begun(), idle) {
                (false, _) => SessionStatus::Queued,
                (true, true) => SessionStatus::Waiting,
                (true, false) => SessionStatus::Running,
            };
        }
        self.row.updated_at = self.now;
        account::close(self.tables, self.now, &mut self.row);
        self.notify_turn();
        self.effects.push(Effect::Appended {
            session: self.id,
            next: self.row.next_seq,
            ended: self.row.status.is_ended(),
        });
        let has_left =
            self.row.status.is_ended() || self.row.status == SessionStatus::Queued || self.step_aside();
        let lock = self.row.admission.lock.as_ref().filter(|_| has_left);
        let lock = lock.map(|lock| (self.row.tenant.clone(), lock.key.clone()));
        tally::put(self.tables, Key::Session(self.id), Row::Session(Arc::new(self.row)));
        (self.tables, self.effects, lock)
    }

    /// Processes all pending consequences.
    pub(crate) fn settle(&mut self) {
        while let Some(todo) = self.todo.pop() {
            match todo {
                // The session ended first. Storing the row lets a retry find the step.
                Todo::Activate(step) if self.row.status.is_ended() => {
                    let row = self.postponed(step).unwrap_or_else(|| StepRow::blocked(0));
                    self.put_step(step, StepRow { status: StepStatus::Canceled, ..row });
                }
                Todo::Activate(step) => self.activate(step),
                Todo::Ended(step) => self.after_step(step),
                Todo::ScopeEnded(scope) => self.after_scope(scope),
            }
        }
    }

    pub(crate) fn event(&mut self, step: Option<StepId>, data: EventData) -> Seq {
        self.outcome_event(None, step, data)
    }

    /// Like [`Update::event`], for the outcome of work that was dispatched at `dispatched_at`.
    pub(crate) fn outcome_event(
        &mut self,
        dispatched_at: Option<Timestamp>,
        step: Option<StepId>,
        data: EventData,
    ) -> Seq {
        for value in data.values() {
            self.hold(value);
        }
        let seq = self.row.next_seq;
        let event = Event { seq, at: self.now, step, data };
        self.row.head = event_digest(self.row.head, &event);
        self.measure_event(&event);
        self.row.next_seq = Seq(seq.0 + 1);
        let session = ObservedSession { session: self.id, row: &self.row, definition: &self.definition };
        self.tables.observe(Some(&session), Observation::Appended { event: &event, dispatched_at });
        self.tables.put(Key::Event(self.id, seq), Row::Event(Arc::new(event), self.row.head));
        seq
    }

    pub(crate) fn node(&self, step: StepId) -> Node {
        self.definition.node(step.node).clone()
    }

    pub(crate) fn step(&self, step: StepId) -> Option<StepRow> {
        self.tables.step(self.id, step)
    }

    pub(crate) fn put_step(&mut self, step: StepId, mut row: StepRow) {
        // Here, because a task can end in many ways.
        if !row.waits.is_empty() && !row.status.is_pending() {
            self.leave_waits(step, &mut row);
        }
        self.tables.put(Key::Step(self.id, step), Row::Step(Box::new(row)));
    }

    /// Stops the work on a step, because its outcome would be refused.
    pub(crate) fn recall(&mut self, step: StepId) {
        self.effects.push(Effect::Recall { session: self.id, step });
    }

    pub(crate) fn set_timer(&mut self, at: Timestamp, kind: TimerKind) {
        self.tables.put(Key::Timer(at, self.id, kind), Row::Present);
        self.effects.push(Effect::Timer { at });
    }

    /// Starts a block by activating the nodes that have no predecessors.
    pub(crate) fn activate_block(&mut self, scope: ScopeId, block: u16) {
        let definition = Arc::clone(&self.definition);
        let nodes = &definition.blocks[usize::from(block)].nodes;
        // Reversed, because `todo` is a stack.
        for &node in nodes.iter().rev() {
            if definition.node(node).after.is_empty() {
                self.todo.push(Todo::Activate(StepId::new(scope, node)));
            }
        }
    }

    fn activate(&mut self, step: StepId) {
        if let Some(row) = self.postponed(step) {
            self.restart_postponed(step, row);
            return;
        }
        let row = StepRow { ready_at: self.now, ..StepRow::blocked(0) };
        self.limit_steps_by_default();
        if let Some(failure) = self.limit_reached(true) {
            self.fail_step_and_session(step, row, failure);
            return;
        }
        self.row.usage.steps += 1;
        self.tables.expect_none(&Key::Pending(self.id, step));
        // A step with several predecessors already has a row, which counts them down.
        if self.definition.node(step.node).after.len() <= 1 {
            self.tables.expect_none(&Key::Step(self.id, step));
        }
        self.begin(step, row);
    }

    /// Dispatches a step's work under the fencing token in its row.
    pub(crate) fn dispatch_step(&mut self, step: StepId, mut row: StepRow) {
        row.status = StepStatus::Ready;
        row.ready_at = self.now;
        row.timer = None;
        let external = matches!(self.definition.node(step.node).kind, NodeKind::Task { .. });
        let (attempt, dispatch) = (row.attempt, row.dispatch);
        // Asking the leader about a child that exists is no new work.
        let work = row.detail.child().is_some() || !(self.awaits_conversation() || self.holds_back());
        let pending = PendingRow { attempt, dispatch, work, external };
        self.tables.put(Key::Pending(self.id, step), Row::Pending(pending));
        self.row.active += 1;
        if work {
            self.effects.push(Effect::Dispatch(Work { session: self.id, step, attempt, dispatch, external }));
        }
        self.put_step(step, row);
    }

    /// Clears a step's pending work, timer and listener. The caller sets the next status and writes the row.
    pub(crate) fn clear_pending(&mut self, step: StepId, row: &mut StepRow) {
        if !row.status.is_pending() {
            return;
        }
        self.tables.delete(&Key::Pending(self.id, step));
        if row.status == StepStatus::Waiting {
            debug_assert!(self.row.waiting > 0, "{} does not count its waiting step {step}", self.id);
            self.row.waiting -= 1;
            self.row.account.timers = self.row.account.timers.saturating_sub(self.timers(step, row));
            if let Some(name) = self.awaited_signal(step, row) {
                self.tables.delete(&Key::Listener(self.id, name, step));
            }
            for name in row.waits.iter().filter_map(OpenWait::signal) {
                self.tables.delete(&Key::Listener(self.id, name.into(), step));
            }
            if let Some(key) = self.inbox_key(step, row) {
                self.tables.delete(&key);
            }
            if let Some(child) = row.detail.child() {
                self.notify(child);
            }
        } else {
            debug_assert!(self.row.active > 0, "{} does not count its active step {step}", self.id);
            self.row.active -= 1;
        }
        row.status = StepStatus::Blocked;
        if let Some(at) = row.timer.take() {
            self.tables.delete(&Key::Timer(at, self.id, TimerKind::Step(step)));
        }
    }

    /// What a waiting step adds to the timers in the session's account.
    pub(crate) fn timers(&self, step: StepId, row: &StepRow) -> u32 {
        let kind = &self.definition.node(step.node).kind;
        (self.row.account.is_kept && account::waits_for_timer(&*self.tables, self.id, kind, row)).into()
    }

    /// The signal that a waiting step waits for.
    fn awaited_signal(&self, step: StepId, row: &StepRow) -> Option<String> {
        match (&self.definition.node(step.node).kind, row.detail) {
            (NodeKind::Wait(Wait::Signal { name, .. }), _) => Some(name.clone()),
            (NodeKind::Task { .. }, StepDetail::Saved { last, .. }) => {
                match self.tables.event(self.id, last)?.data {
                    EventData::TaskSuspended { signal, .. } => signal,
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Completes a step. `value` is stored in its event; without one, `output` says where the output is.
    pub(crate) fn complete(
        &mut self,
        step: StepId,
        mut row: StepRow,
        output: OutputRef,
        value: Option<Value>,
        report: Option<Box<crate::Report>>,
    ) {
        self.clear_pending(step, &mut row);
        self.recovery_ended(&mut row, true);
        let stored_here = value.is_some();
        let seq = self.outcome_event(
            Some(row.ready_at),
            Some(step),
            EventData::StepCompleted {
                attempt: row.attempt,
                dispatch: row.dispatch,
                started_at: row.started_at.unwrap_or(row.ready_at),
                output: value,
                report,
            },
        );
        row.output = if stored_here { OutputRef::Event(seq) } else { output };
        row.status = StepStatus::Completed;
        row.ended_at = Some(self.now);
        self.put_step(step, row);
        self.todo.push(Todo::Ended(step));
    }

    pub(crate) fn skip(&mut self, step: StepId, mut row: StepRow) {
        self.clear_pending(step, &mut row);
        self.event(Some(step), EventData::StepSkipped);
        row.status = StepStatus::Skipped;
        row.ended_at = Some(self.now);
        self.put_step(step, row);
        self.todo.push(Todo::Ended(step));
    }

    /// Handles a completed or skipped step: its successors may be ready, or its scope complete.
    fn after_step(&mut self, step: StepId) {
        let Some(mut scope) = self.tables.scope(self.id, step.scope) else { return };
        scope.open = scope.open.saturating_sub(1);
        let done = scope.open == 0;
        self.tables.put(Key::Scope(self.id, step.scope), Row::Scope(scope));
        if done {
            self.todo.push(Todo::ScopeEnded(step.scope));
            return;
        }
        let definition = Arc::clone(&self.definition);
        for &next in definition.node(step.node).next.iter().rev() {
            let next_step = StepId::new(step.scope, next);
            let before = definition.node(next).after.len();
            if before <= 1 {
                self.todo.push(Todo::Activate(next_step));
                continue;
            }
            let before = u16::try_from(before).unwrap_or(u16::MAX);
            let mut row = self.step(next_step).unwrap_or_else(|| StepRow::blocked(before));
            row.remaining = row.remaining.saturating_sub(1);
            if row.remaining == 0 {
                self.todo.push(Todo::Activate(next_step));
            } else {
                self.put_step(next_step, row);
            }
        }
    }

    /// The session limit that has been reached, if any. Checked before each step and each attempt.
    pub(crate) fn limit_reached(&self, new_step: bool) -> Option<Failure> {
        // Such a session has its work held back instead.
        if self.row.pauses_at_limits() {
            return None;
        }
        let (usage, limits) = (&self.row.usage, &self.row.limits);
        let reached = |code: &str, what: &str, limit: u64| {
            let message = alloc::format!("the session's limit of {limit} {what} is reached");
            Some(Failure::new(FailureClass::Limit, code, message))
        };
        let tokens = usage.models.tokens_in.saturating_add(usage.models.tokens_out);
        if new_step && limits.steps > 0 && usage.steps >= limits.steps {
            return reached("limit_steps", "steps", limits.steps.into());
        }
        if limits.tokens > 0 && tokens >= limits.tokens {
            return reached("limit_tokens", "tokens", limits.tokens);
        }
        if limits.cost_microusd > 0 && usage.models.cost_microusd >= limits.cost_microusd {
            return reached("limit_cost", "millionths of a US dollar", limits.cost_microusd);
        }
        if self.row.paused().is_none() && self.deadline().is_some_and(|at| self.now >= at) {
            return reached("limit_duration", "milliseconds", limits.duration_ms);
        }
        None
    }

    pub(crate) fn complete_session(&mut self) {
        let usage = self.row.usage.models;
        self.event(None, EventData::SessionCompleted { usage });
        self.end(SessionStatus::Completed);
    }

    pub(crate) fn fail_session(&mut self, step: Option<StepId>, failure: Failure) {
        self.event(step, EventData::SessionFailed { failure: failure.clone() });
        self.row.error = Some(Box::new(SessionError { step, failure }));
        self.end(SessionStatus::Failed);
    }

    /// Fails a step that cannot start because of a session limit, and its session. Storing the row lets a
    /// retry find the step.
    pub(crate) fn fail_step_and_session(&mut self, step: StepId, mut row: StepRow, failure: Failure) {
        self.clear_pending(step, &mut row);
        row.status = StepStatus::Failed;
        row.ended_at = Some(self.now);
        self.put_step(step, row);
        self.fail_session(Some(step), failure);
    }

    pub(crate) fn end(&mut self, status: SessionStatus) {
        self.cancel_pending(None);
        self.leave();
        self.leave_tree();
        if let Some(at) = self.deadline() {
            self.tables.delete(&Key::Timer(at, self.id, TimerKind::Deadline));
        }
        self.row.status = status;
        crate::versions::index(self.tables, self.id, &self.row, false);
        sketch::record_end(self.tables, self.id, &self.row);
        self.row.ended_at = Some(self.now);
        let at = self.now.plus_millis(self.definition.retention_ms);
        self.tables.expect_none(&Key::Timer(at, self.id, TimerKind::Retention));
        self.set_timer(at, TimerKind::Retention);
    }

    /// When the session reaches its time limit; while it is paused, the end of the time for a decision.
    pub(crate) fn deadline(&self) -> Option<Timestamp> {
        if let Some(paused) = self.row.paused() {
            return paused.until;
        }
        let ms = self.row.limits.duration_ms;
        (ms > 0).then(|| self.row.began_at().plus_millis(ms))
    }
}

impl StepRow {
    pub(super) fn blocked(remaining: u16) -> Self {
        Self {
            status: StepStatus::Blocked,
            attempt: Attempt(1),
            dispatch: Dispatch(1),
            ready_at: Timestamp(0),
            started_at: None,
            ended_at: None,
            remaining,
            output: OutputRef::None,
            failed: None,
            timer: None,
            detail: StepDetail::None,
            suspicions: Vec::new(),
            waits: Vec::new(),
            interrupted: StepDetail::None,
            renewals: 0,
            recovering_since: None,
        }
    }
}
