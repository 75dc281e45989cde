//! Agent turns: every tool call is a scope of its own, and the model is called again once all have ended.

use alloc::boxed::Box;

use ids::{Attempt, Dispatch, ScopeId, StepId};

use crate::{
    EventData, Failure, FailureClass, NodeKind, Pause, Report, ScopeKind, StepDetail, StepRow, Tables, Value,
    session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Starts the tool calls that a model requested. Its answer is stored before the first of them runs.
    pub(crate) fn call_tools(
        &mut self,
        step: StepId,
        mut row: StepRow,
        answer: &Value,
        calls: &[u16],
        report: Option<Box<Report>>,
    ) {
        let NodeKind::Agent { turns_max, parallel, .. } = self.node(step).kind else { return };
        let (turn, previous) = match row.detail {
            StepDetail::Turn { turn, answered, .. } => (turn + 1, Some(answered)),
            _ => (1, None),
        };
        if turn >= turns_max {
            let message = alloc::format!("the model did not finish within its limit of {turn} turns");
            let failure = Failure::new(FailureClass::Permanent, "turns_exhausted", message);
            self.attempt_failed(step, row, failure, 0, Pause::default(), report);
            return;
        }
        let count = u16::try_from(calls.len()).unwrap_or(u16::MAX);
        let first = self.new_scopes(count.into());
        let called = EventData::ToolsCalled {
            attempt: row.attempt,
            dispatch: row.dispatch,
            started_at: row.started_at.unwrap_or(row.ready_at),
            turn,
            previous,
            first,
            calls: calls.into(),
            answer: answer.clone(),
            report,
        };
        let answered = self.outcome_event(Some(row.ready_at), Some(step), called);
        // Failures in this turn do not count against the next.
        row.attempt = Attempt(1);
        row.failed = None;
        row.suspicions.clear();
        let started = count.min(parallel.max(1));
        let detail = StepDetail::Turn { turn, answered, first, count, started, open: started };
        self.run_scopes(step, &mut row, detail);
        // Reversed, because `todo` is a stack.
        for (place, &tool) in (0..started).zip(calls).rev() {
            self.open_call(step, first, (turn, place), tool);
        }
        self.put_step(step, row);
    }

    fn open_call(&mut self, step: StepId, first: ScopeId, (turn, place): (u16, u16), tool: u16) {
        let NodeKind::Agent { tools, .. } = &self.definition.node(step.node).kind else { return };
        let Some(&(_, block)) = tools.get(usize::from(tool)) else { return };
        let scope = ScopeId(first.0 + u32::from(place));
        self.open_scope(scope, Some(step), block, ScopeKind::Call { turn, place });
    }

    /// Handles the end of a tool call, successful or not: starts the next one, or calls the model again.
    pub(crate) fn call_ended(&mut self, step: StepId, mut row: StepRow) {
        let StepDetail::Turn { turn, answered, first, count, mut started, mut open } = row.detail else {
            return;
        };
        open = open.saturating_sub(1);
        let mut next = None;
        if started < count
            && let Some(EventData::ToolsCalled { calls, .. }) =
                self.tables.event(self.id, answered).map(|event| event.data)
        {
            next = calls.get(usize::from(started)).map(|&tool| (started, tool));
            started += 1;
            open += 1;
        }
        row.detail = StepDetail::Turn { turn, answered, first, count, started, open };
        if open > 0 {
            self.put_step(step, row);
            if let Some((place, tool)) = next {
                self.open_call(step, first, (turn, place), tool);
            }
        } else if let Some(failure) = self.limit_reached(false) {
            self.fail_step_and_session(step, row, failure);
        } else {
            row.dispatch = Dispatch(row.dispatch.0 + 1);
            self.dispatch_step(step, row);
        }
    }
}
