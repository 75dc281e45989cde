//! What a session and its descendants need from outside: approvals, signals, and decisions about their budget.

use std::collections::{BTreeSet, VecDeque};

use api::{
    Result,
    sessions::{Approvers, Shown},
};
use engine::values::Values;
use ids::{SessionId, StepId};
use machine::{Read, SessionStatus, StepStatus, WaitKind};
use tokio::task::block_in_place;

use super::Reads;
use crate::{
    approvals::{approvers, questions, shown::read_shown},
    session_store::{STEPS_MAX, checked, owned, pending},
    show::needs,
};

/// Maximum number of asks that are read. Further ones appear once these are answered.
const ASKS_MAX: usize = 20;

/// What a tree of sessions needs.
#[derive(Debug, Default)]
pub struct Asks {
    /// Each with its session. Those of a parent come before those of its children.
    pub open: Vec<(SessionId, Ask)>,
    /// Whether one of the sessions has work that needs no answer.
    pub is_working: bool,
}

/// Something that a session needs.
#[derive(Debug)]
pub enum Ask {
    /// A decision on a step, or on the question of a task.
    Approval {
        /// The number of the step.
        step: StepId,
        /// The path of the step or the question.
        path: String,
        /// What is to be approved.
        shown: Box<Shown>,
        /// Who may decide.
        by: Option<Approvers>,
    },
    /// The signal of this name.
    Signal(String),
    /// A higher budget.
    Resume,
}

impl Reads {
    /// What a session and its descendants need, as far as this node's rows show. The values of approvals have at most
    /// `room` bytes together.
    pub async fn asks(&self, tenant: &str, root: SessionId, mut room: usize) -> Result<Asks> {
        // A tree of sessions is in one shard.
        let group = self.shards.group_of(root)?;
        let (mut asks, mut ahead) = (Asks::default(), VecDeque::from([root]));
        block_in_place(|| -> Result<()> {
            while let Some(id) = ahead.pop_front().filter(|_| asks.open.len() < ASKS_MAX) {
                let read = |view: &_| read_asks(view, (tenant, id), &mut asks, &mut room);
                ahead.extend(checked(&group.session_view(id), read)?);
            }
            Ok(())
        })?;
        for id in asks.open.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>() {
            self.store.until_durable(id).await?;
        }
        Ok(asks)
    }
}

/// Adds what one session needs. Returns the children that it waits for.
fn read_asks(
    view: &impl Read,
    (tenant, id): (&str, SessionId),
    asks: &mut Asks,
    room: &mut usize,
) -> Result<Vec<SessionId>> {
    let (row, definition) = owned(view, tenant, id)?;
    let (values, mut children) = (Values::new(view, id, &definition), Vec::new());
    asks.is_working |= matches!(row.status, SessionStatus::Running | SessionStatus::Queued);
    asks.open.extend(row.paused().map(|_| (id, Ask::Resume)));
    for step in pending(view, id, StepId::default(), STEPS_MAX) {
        let Some(step_row) = view.step(id, step).filter(|_| asks.open.len() < ASKS_MAX) else { continue };
        let approval = |path, shown, question| {
            let by = approvers::show(view, (id, &definition), (step, question));
            (id, Ask::Approval { step, path, shown: Box::new(shown), by })
        };
        let (signal, is_approval) = needs(view, &definition, (id, step), &step_row);
        if is_approval {
            asks.open.push(approval(
                values.path(step),
                read_shown(view, (id, &definition), step, room)?,
                None,
            ));
        }
        children.extend(step_row.detail.child());
        let mut signals = BTreeSet::from_iter(signal);
        for wait in step_row.waits.iter().filter(|wait| wait.answered.is_none()) {
            match &wait.kind {
                WaitKind::Timer => {}
                WaitKind::Signal(name) => _ = signals.insert(name.clone()),
                WaitKind::Child(child) => children.push(*child),
                WaitKind::Question => {
                    let shown = questions::read_question(view, (id, &definition), wait.opened, room)?;
                    let path = questions::path(&values.path(step), &wait.name);
                    asks.open.push(approval(path, shown, Some(wait.opened)));
                }
            }
        }
        signals.retain(|name| step_row.status == StepStatus::Waiting && !machine::is_reserved_signal(name));
        asks.open.extend(signals.into_iter().map(|name| (id, Ask::Signal(name))));
    }
    // One that has ended may have been removed.
    children.retain(|child| view.session(*child).is_some_and(|row| !row.status.is_ended()));
    Ok(children)
}
