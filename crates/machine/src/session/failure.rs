//! Handles failures: another attempt, a recovery, a tolerated item, or the end of the session.

use alloc::boxed::Box;

use ids::{Attempt, Dispatch, Seq, StepId, Timestamp};

use crate::{
    EventData, Failure, FailureClass, Key, NodeKind, OnFailure, Pause, PendingRow, Report, Row, ScopeKind,
    StepDetail, StepRow, StepStatus, Tables, TimerKind, limits, session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Handles a failed attempt.
    pub(crate) fn attempt_failed(
        &mut self,
        step: StepId,
        mut row: StepRow,
        failure: Failure,
        random: u16,
        pause: Pause,
        report: Option<Box<Report>>,
    ) {
        self.clear_pending(step, &mut row);
        let retry = self.definition.node(step.node).retry;
        let wait_ms = u64::from(pause.wait_ms.min(limits::PAUSE_MS_MAX));
        let next_at = self.now.plus_millis(retry.delay_ms(row.attempt.0, random).max(wait_ms));
        if failure.class == FailureClass::Transient && pause.untried {
            let (attempt, dispatch) = (row.attempt, row.dispatch);
            let deferred = EventData::StepDeferred { attempt, dispatch, failure, until: next_at };
            row.failed = Some(self.event(Some(step), deferred));
            self.back_off(step, row, attempt, next_at);
            return;
        }
        let will_retry = failure.class == FailureClass::Transient && row.attempt.0 < retry.attempts_max;
        let retry_at = will_retry.then_some(next_at);
        let seq = self.outcome_event(
            Some(row.ready_at),
            Some(step),
            EventData::StepFailed {
                attempt: row.attempt,
                dispatch: row.dispatch,
                started_at: row.started_at.unwrap_or(row.ready_at),
                failure: failure.clone(),
                report,
                retry_at,
            },
        );
        row.failed = Some(seq);
        match retry_at {
            Some(at) => {
                let next = Attempt(row.attempt.0 + 1);
                self.back_off(step, row, next, at);
            }
            None if failure.class == FailureClass::Limit => {
                row.status = StepStatus::Failed;
                row.ended_at = Some(self.now);
                self.put_step(step, row);
                self.fail_session(Some(step), failure);
            }
            None => self.step_failed(step, row, seq, failure),
        }
    }

    fn back_off(&mut self, step: StepId, mut row: StepRow, next: Attempt, at: Timestamp) {
        // Every attempt has a child of its own.
        if row.detail.child().is_some() {
            row.detail = StepDetail::None;
        }
        row.attempt = next;
        row.dispatch = Dispatch(row.dispatch.0 + 1);
        row.status = StepStatus::Backoff;
        row.timer = Some(at);
        self.set_timer(at, TimerKind::Step(step));
        let pending =
            PendingRow { attempt: row.attempt, dispatch: row.dispatch, work: false, external: false };
        self.tables.put(Key::Pending(self.id, step), Row::Pending(pending));
        self.row.active += 1;
        self.put_step(step, row);
    }

    /// Handles a step without retries left: the nearest enclosing step that can recover from or tolerate the
    /// failure does so; otherwise the session fails.
    pub(crate) fn step_failed(&mut self, step: StepId, row: StepRow, seq: Seq, failure: Failure) {
        let (mut current, mut row) = (step, row);
        loop {
            if let StepDetail::Iteration { .. } = row.detail {
                self.recovery_ended(&mut row, false);
            }
            if let Some(recover) = self.definition.node(current.node).recover {
                let recoveries = match row.detail {
                    StepDetail::Recovery { recovery, .. } => recovery,
                    _ => 0,
                };
                if recoveries < recover.attempts_max {
                    // The duration of a recovery counts from this event, which may be about a child.
                    if recoveries == 0 && self.tables.shard().has_level_3() {
                        row.failed = Some(seq);
                    }
                    self.recover(current, row, recover.block, recoveries + 1);
                    return;
                }
                self.recovery_ended(&mut row, false);
            }
            row.status = StepStatus::Failed;
            row.ended_at = Some(self.now);
            row.failed = Some(seq);
            self.put_step(current, row);
            let scope_id = current.scope;
            let Some(mut scope) = self.tables.scope(self.id, scope_id) else { return };
            let Some(parent) = scope.parent else {
                self.fail_session(Some(step), failure);
                return;
            };
            let Some(parent_row) = self.step(parent) else { return };
            let continues_on_failure = matches!(
                self.definition.node(parent.node).kind,
                NodeKind::Map { on_failure: OnFailure::Continue, .. }
            );
            let tolerated = match scope.kind {
                ScopeKind::Item(index) if continues_on_failure => Some(index),
                // The model receives the failure as the result of the call.
                ScopeKind::Call { place, .. } => Some(place.into()),
                _ => None,
            };
            if let Some(index) = tolerated {
                self.cancel_pending(Some(&(scope_id.0..scope_id.0 + 1)));
                scope.failed = Some(seq);
                self.tables.put(Key::Scope(self.id, scope_id), Row::Scope(scope));
                self.event(Some(parent), EventData::ItemFailed { index });
                match parent_row.detail {
                    StepDetail::Turn { .. } => self.call_ended(parent, parent_row),
                    _ => self.item_ended(parent, parent_row, true),
                }
                return;
            }
            self.cancel_pending(Some(&parent_row.detail.started_scopes()));
            (current, row) = (parent, parent_row);
        }
    }

    fn recover(&mut self, step: StepId, mut row: StepRow, block: u16, recovery: u32) {
        self.event(Some(step), EventData::RecoveryStarted { recovery });
        if recovery == 1 {
            self.recovery_began(&mut row);
        }
        // Whether a retry goes on with it must not change while a session runs, or the session would not replay.
        if recovery == 1 && self.row.keys.is_some() {
            row.interrupted = row.detail;
        }
        let scope = self.new_scopes(1);
        self.run_scopes(step, &mut row, StepDetail::Recovery { recovery, scope });
        self.open_scope(scope, Some(step), block, ScopeKind::Recovery(recovery));
        self.put_step(step, row);
    }
}
