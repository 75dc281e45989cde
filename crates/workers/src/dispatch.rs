//! Dispatched work, whether a worker or the leader itself runs it.

use std::time::Duration;

use consensus::Group;
use ids::{Dispatch, SessionId, StepId, Timestamp};
use machine::{Command, Read as _, Work, limits};

const REDISPATCH_PAUSE: Duration = Duration::from_millis(100);

/// Work in progress. The tables do not show it, because starting work commits nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Running {
    /// The step.
    pub step: StepId,
    /// Its fencing token.
    pub dispatch: Dispatch,
    /// When the leader started it; `None` while it waits to start.
    pub started_at: Option<Timestamp>,
    /// Human-readable: what it waits for, or which worker has it. Empty for a task of this node.
    pub detail: String,
    /// The latest report of its worker; empty for none.
    pub progress: String,
}

/// Waits until another cluster has the state of a session, if the session needs that. Returns `false` if this node may
/// not rely on it.
pub async fn until_durable(group: &Group, session: SessionId) -> bool {
    if !group.has_copies() {
        return true;
    }
    let view = group.latest();
    let row = view.session(session);
    let is_readable = view.check().is_ok();
    drop(view);
    match row {
        Some(row) => Box::pin(group.until_durable(row.durability, row.updated_at)).await.may_proceed(),
        None => is_readable,
    }
}

/// Raises the dispatch of work that an earlier leader or a worker may have lost. The work comes back as effects.
pub async fn redispatch(group: &Group, lost: &[Work]) -> bool {
    for page in lost.chunks(limits::REDISPATCH_PER_COMMAND) {
        let view = group.latest();
        // After an error, some of this work may have been re-dispatched already.
        let is_lost = |work: &&Work| {
            view.step(work.session, work.step).is_some_and(|row| row.dispatch == work.dispatch)
        };
        let steps: Vec<_> = page.iter().filter(is_lost).map(|work| (work.session, work.step)).collect();
        // A step that cannot be read looks like one that is gone.
        let unreadable = view.check().err();
        drop(view);
        if let Some(error) = unreadable {
            tracing::warn!(shard = %group.shard(), %error, "cannot read work to re-dispatch; retrying");
            tokio::time::sleep(REDISPATCH_PAUSE).await;
            return false;
        }
        if steps.is_empty() {
            continue;
        }
        if let Err(error) = group.propose_here(Command::Redispatch(steps)).await {
            tracing::warn!(shard = %group.shard(), %error, "cannot re-dispatch work; retrying");
            tokio::time::sleep(REDISPATCH_PAUSE).await;
            return false;
        }
    }
    true
}
