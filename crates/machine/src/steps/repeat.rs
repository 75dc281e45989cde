//! Loop: repeats a block until a condition holds.

use ids::StepId;

use crate::{
    EventData, Failure, FailureClass, Node, NodeKind, OutputRef, Pause, ScopeKind, StepDetail, StepRow,
    Tables, session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Starts the n-th iteration of a loop, or fails the session if its limit of iterations is reached.
    pub(crate) fn iterate(&mut self, step: StepId, mut row: StepRow, block: u16, iteration: u32) {
        let limit = self.row.limits.iterations;
        if limit > 0 && self.row.usage.iterations >= limit && !self.row.pauses_at_limits() {
            let message = alloc::format!("the session's limit of {limit} loop iterations is reached");
            let failure = Failure::new(FailureClass::Limit, "limit_iterations", message);
            self.fail_step_and_session(step, row, failure);
            return;
        }
        // Its condition is the check that has failed.
        let node = self.definition.node(step.node);
        if iteration == 1 && node.conditional && matches!(node.kind, NodeKind::Loop { repairs: true, .. }) {
            self.recovery_began(&mut row);
        }
        self.row.usage.iterations += 1;
        self.event(Some(step), EventData::IterationStarted { iteration });
        let scope = self.new_scopes(1);
        let previous = match row.detail {
            StepDetail::Iteration { scope, .. } => Some(scope),
            _ => None,
        };
        self.run_scopes(step, &mut row, StepDetail::Iteration { iteration, scope, previous });
        self.open_scope(scope, Some(step), block, ScopeKind::Iteration(iteration));
        self.put_step(step, row);
    }

    /// Ends the loop, or starts the next iteration.
    pub(crate) fn repeat(&mut self, step: StepId, mut row: StepRow, again: bool) {
        let StepDetail::Iteration { iteration, scope, .. } = row.detail else { return };
        let Node {
            kind: NodeKind::Loop { block, iterations_max, fail_when_exhausted, repairs },
            conditional,
            ..
        } = *self.definition.node(step.node)
        else {
            return;
        };
        if repairs && again {
            if iteration == 1 && !conditional {
                self.recovery_began(&mut row);
            }
            if iteration >= iterations_max {
                self.recovery_ended(&mut row, false);
            }
        }
        if !again || (iteration >= iterations_max && !fail_when_exhausted) {
            self.complete(step, row, OutputRef::Scope(scope), None, None);
        } else if iteration >= iterations_max {
            let message = alloc::format!("the condition did not hold after {iterations_max} iterations");
            let failure = Failure::new(FailureClass::Permanent, "loop_exhausted", message);
            self.attempt_failed(step, row, failure, 0, Pause::default(), None);
        } else {
            self.iterate(step, row, block, iteration + 1);
        }
    }
}
