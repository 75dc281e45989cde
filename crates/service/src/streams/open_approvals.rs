//! Follows the approvals that a stream has requested, in order to end those that nobody decides. No event is about
//! that alone.
//!
//! **Invariant:** each `approval_requested` is followed by one `approval_decided` of its step, before `ended`.

use std::collections::BTreeMap;

use api::stream::StreamItem;
use engine::values::Values;
use ids::{Seq, StepId};
use machine::{Event, EventData, Read, WaitKind};

use crate::approvals::questions;

/// They follow from the events since the oldest of them, so a cursor names only that one.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenApprovals {
    /// The first event that they do not reflect.
    pub(super) next: Seq,
    /// By the event that has requested each: its step, and for a task the name of its question.
    open: BTreeMap<Seq, (StepId, Option<String>)>,
}

impl OpenApprovals {
    /// For a place in the log before which none is open.
    pub(super) fn at(next: Seq) -> Self {
        Self { next, open: BTreeMap::new() }
    }

    /// The event that has requested the oldest.
    pub(super) fn oldest(&self) -> Option<Seq> {
        self.open.keys().next().copied()
    }

    /// Takes the next event. Returns an item for each approval that it ends without a decision.
    pub(super) fn pass(&mut self, values: &Values<'_, impl Read>, event: &Event) -> Vec<StreamItem> {
        let mut items = Vec::new();
        self.open.retain(|requested, (step, name)| {
            if let EventData::ApprovalDecided { question, .. } = &event.data {
                return event.step != Some(*step) || question.is_some_and(|question| question != *requested);
            }
            let Some(end) = end_without_decision(values, event, *step, name.as_deref()) else { return true };
            let path = values.path(*step);
            let path = name.as_deref().map(|name| questions::path(&path, name)).unwrap_or(path);
            let decided = StreamItem::new("approval_decided", Some(&path));
            items.push(StreamItem { decision: Some(end.to_owned()), ..decided });
            false
        });
        match (event.step, &event.data) {
            (Some(step), EventData::WaitStarted { .. }) if values.is_approval(step) => {
                self.open.insert(event.seq, (step, None));
            }
            (Some(step), EventData::WaitOpened(wait)) if wait.kind == WaitKind::Question => {
                self.open.insert(event.seq, (step, Some(wait.name.clone())));
            }
            _ => {}
        }
        self.next = Seq(event.seq.0 + 1);
        items
    }
}

/// What a client gets in place of a decision, if an event ends the approval of a step or a question of its task.
fn end_without_decision(
    values: &Values<'_, impl Read>,
    event: &Event,
    step: StepId,
    question: Option<&str>,
) -> Option<&'static str> {
    let is_own = event.step == Some(step);
    let is_named = |name: &str| is_own && question == Some(name);
    let is_canceled = match &event.data {
        EventData::TaskResumed { name, .. } if is_named(name) => return Some("expired"),
        // A rejection has ended the approval before its step fails.
        EventData::StepFailed { .. } if is_own && question.is_none() => return Some("expired"),
        EventData::StepCompleted { .. }
        | EventData::StepFailed { retry_at: None, .. }
        | EventData::TaskSuspended { .. }
        | EventData::TaskRenewed { .. } => is_own,
        EventData::TaskWaiting { closed, .. } => closed.iter().any(|name| is_named(name)),
        EventData::WaitOpened(wait) => is_named(&wait.name),
        // A step beside it has failed.
        EventData::RecoveryStarted { .. } => {
            values.scopes(step.scope).any(|(_, scope)| scope.parent == event.step)
        }
        EventData::ItemFailed { .. } => values.scopes(step.scope).any(|(_, scope)| {
            scope.parent == event.step && scope.failed.is_some_and(|failed| failed < event.seq)
        }),
        data => data.ends_session(),
    };
    is_canceled.then_some("canceled")
}
