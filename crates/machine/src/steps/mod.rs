//! What each kind of step does: one file per kind. A `match` here names every kind, so that the compiler finds what a
//! new one lacks.
//!
//! A step begins here. If the leader has something to evaluate or to do first, the step is dispatched to it, and the
//! result comes back as a [`Resolution`] that must fit the kind.

mod agent;
mod branch;
mod child;
mod fork;
mod map;
mod repeat;
mod task;
mod wait;
mod waits;

use alloc::sync::Arc;

use ids::StepId;

pub use self::child::child_of;
pub(crate) use self::task::{check_results, new_results};
use crate::{
    Node, NodeKind, Opening, Resolution, StepDetail, StepRow, Tables, WaitKind, session::update::Update,
};

impl<T: Tables> Update<'_, T> {
    /// Dispatches a step's work, or starts the step at once if the leader has nothing to evaluate.
    pub(crate) fn begin(&mut self, step: StepId, row: StepRow) {
        let node = self.definition.node(step.node);
        if node.conditional { self.dispatch_step(step, row) } else { self.enter(step, row) }
    }

    /// Starts a step whose condition holds.
    pub(crate) fn enter(&mut self, step: StepId, row: StepRow) {
        let definition = Arc::clone(&self.definition);
        match &definition.node(step.node).kind {
            // The leader knows how the original's wait has ended.
            NodeKind::Wait(_) if self.row.trial().is_some() => self.dispatch_step(step, row),
            NodeKind::Wait(wait) => self.enter_wait(step, row, wait),
            NodeKind::Fork { branches } => self.enter_fork(step, row, branches),
            NodeKind::Loop { block, .. } => self.iterate(step, row, *block, 1),
            // The leader does the work, or evaluates what the step needs to start.
            NodeKind::Work
            | NodeKind::Memory
            | NodeKind::Child
            | NodeKind::Call
            | NodeKind::Task { .. }
            | NodeKind::Branch { .. }
            | NodeKind::Map { .. }
            | NodeKind::Agent { .. } => self.dispatch_step(step, row),
        }
    }
}

/// Whether a step in this state can have this result.
pub(crate) fn accepts(node: &Node, row: &StepRow, resolution: &Resolution) -> bool {
    let is_first = row.detail == StepDetail::None;
    match resolution {
        Resolution::Failed { .. } => return true,
        Resolution::Skipped => return node.conditional && is_first,
        Resolution::Replied(_) => {
            return matches!(node.kind, NodeKind::Work | NodeKind::Agent { .. } | NodeKind::Task { .. });
        }
        _ => {}
    }
    let enters = matches!(resolution, Resolution::Entered) && node.conditional && is_first;
    match &node.kind {
        NodeKind::Work | NodeKind::Memory | NodeKind::Call => matches!(resolution, Resolution::Completed(_)),
        NodeKind::Task { .. } => match resolution {
            Resolution::Completed(_) | Resolution::Renewed(_) => true,
            Resolution::Saved { after, .. } => *after <= task::saved(row).0,
            Resolution::Suspended(wait) => wait.signal.is_some() || wait.for_ms > 0,
            Resolution::Opened(opening) => {
                let Opening { wait, child } = &**opening;
                (wait.kind != WaitKind::Timer || wait.for_ms > 0)
                    && wait.value.is_some() == (wait.kind == WaitKind::Question)
                    && child.as_ref().is_none_or(|child| wait.kind == WaitKind::Child(child.session))
            }
            Resolution::Waiting { closed } => row.waits.iter().any(|wait| !closed.contains(&wait.name)),
            _ => false,
        },
        NodeKind::Agent { tools, .. } => match resolution {
            Resolution::Completed(_) => true,
            Resolution::Called { calls, .. } => {
                !calls.is_empty() && calls.iter().all(|&tool| usize::from(tool) < tools.len())
            }
            _ => false,
        },
        NodeKind::Branch { cases, .. } => {
            matches!(resolution, Resolution::Chosen(case) if case.is_none_or(|case| usize::from(case) < cases.len()))
        }
        NodeKind::Child => match resolution {
            Resolution::Child(_) => true,
            Resolution::Completed(_) | Resolution::Entered => row.detail.child().is_some(),
            _ => false,
        },
        NodeKind::Map { .. } => matches!(resolution, Resolution::Items(_)),
        NodeKind::Loop { .. } => enters || (matches!(resolution, Resolution::Again(_)) && !is_first),
        NodeKind::Fork { .. } | NodeKind::Wait(_) => enters,
    }
}
