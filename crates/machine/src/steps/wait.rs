//! Wait: for a span of time, a signal or an approval.

use alloc::string::String;

use ids::{Dispatch, Seq, StepId, Timestamp};

use crate::{
    EventData, Failure, FailureClass, Feature, InboxEntry, Key, NodeKind, OutputRef, Pause, PendingRow, Row,
    StepRow, StepStatus, Tables, TimerKind, Wait, session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    pub(super) fn enter_wait(&mut self, step: StepId, mut row: StepRow, wait: &Wait) {
        let (span, signal) = match wait {
            Wait::Timer { for_ms } => (Some(*for_ms), None),
            Wait::Signal { timeout_ms, name } => (Some(*timeout_ms).filter(|&ms| ms > 0), Some(name)),
            Wait::Approval { timeout_ms, .. } => (Some(*timeout_ms).filter(|&ms| ms > 0), None),
        };
        row.started_at = Some(self.now);
        if let Some(seq) = signal.and_then(|name| self.take_buffered_signal(name)) {
            self.complete(step, row, OutputRef::Event(seq), None, None);
            return;
        }
        let until = span.map(|ms| self.now.plus_millis(ms));
        if matches!(wait, Wait::Approval { .. }) && self.tables.shard().has(Feature::DistinctApprovals) {
            // A session from before that level may have had others, so none of its approvals passes for the first.
            let dispatch = if self.row.keys.is_some() { row.dispatch } else { Dispatch(0) };
            self.row.first_approval.get_or_insert((step, dispatch));
        }
        self.event(Some(step), EventData::WaitStarted { until });
        self.start_waiting(step, row, signal.map(String::as_str), until);
    }

    /// Lets a step wait for a signal, an approval or the end of a span of time.
    pub(super) fn start_waiting(
        &mut self,
        step: StepId,
        mut row: StepRow,
        signal: Option<&str>,
        until: Option<Timestamp>,
    ) {
        if let Some(name) = signal {
            let listener = Key::Listener(self.id, name.into(), step);
            self.tables.expect_none(&listener);
            self.tables.put(listener, Row::Present);
        }
        if let Some(at) = until {
            self.set_timer(at, TimerKind::Step(step));
        }
        row.status = StepStatus::Waiting;
        row.ready_at = self.now;
        row.timer = until;
        let pending =
            PendingRow { attempt: row.attempt, dispatch: row.dispatch, work: false, external: false };
        self.tables.put(Key::Pending(self.id, step), Row::Pending(pending));
        if let Some(key) = self.inbox_key(step, &row) {
            self.tables.put(key, Row::Present);
        }
        self.row.waiting += 1;
        self.row.account.timers += self.timers(step, &row);
        self.put_step(step, row);
    }

    /// The key of a waiting step in the inbox, if it waits for approval and the shard has an inbox.
    pub(crate) fn inbox_key(&self, step: StepId, row: &StepRow) -> Option<Key> {
        let is_approval =
            matches!(self.definition.node(step.node).kind, NodeKind::Wait(Wait::Approval { .. }));
        let entry = InboxEntry { since: row.ready_at, session: self.id, step };
        (is_approval && self.tables.shard().has_level_4()).then(|| entry.key(self.row.tenant.clone()))
    }

    /// Handles the end of the time that a step waits at most.
    pub(crate) fn wait_ended(&mut self, step: StepId, row: StepRow) {
        match self.definition.node(step.node).kind {
            NodeKind::Wait(Wait::Timer { .. }) => self.complete(step, row, OutputRef::None, None, None),
            NodeKind::Wait(Wait::Signal { timeout_ms, .. } | Wait::Approval { timeout_ms, .. }) => {
                let message = alloc::format!("nothing came within {timeout_ms} milliseconds");
                let failure = Failure::new(FailureClass::Permanent, "wait_timeout", message);
                self.attempt_failed(step, row, failure, 0, Pause::default(), None);
            }
            NodeKind::Task { .. } => self.resume(step, row, None),
            NodeKind::Child => self.child_timed_out(step, row),
            NodeKind::Work
            | NodeKind::Branch { .. }
            | NodeKind::Fork { .. }
            | NodeKind::Map { .. }
            | NodeKind::Loop { .. }
            | NodeKind::Agent { .. }
            | NodeKind::Memory
            | NodeKind::Call => {}
        }
    }

    /// Consumes the oldest buffered signal of that name.
    pub(super) fn take_buffered_signal(&mut self, name: &str) -> Option<Seq> {
        let (key, seq) = self.buffered_signal(name)?;
        Some(self.take_signal(&key, seq))
    }

    /// The oldest buffered signal of that name, and its event.
    pub(super) fn buffered_signal(&self, name: &str) -> Option<(Key, Seq)> {
        let is_index = || crate::updates::is_index(name) && self.tables.shard().has(Feature::Updates);
        if self.row.buffered_signals == 0 || is_index() {
            return None;
        }
        let from = Key::Signal(self.id, name.into(), Seq(0));
        let to = Key::Signal(self.id, name.into(), Seq(u64::MAX));
        let (key, _) = self.tables.scan(&from, &to, 1).into_iter().next()?;
        if let Key::Signal(_, _, seq) = key { Some((key, seq)) } else { None }
    }

    pub(super) fn take_signal(&mut self, key: &Key, seq: Seq) -> Seq {
        self.tables.delete(key);
        self.row.buffered_signals -= 1;
        seq
    }
}
