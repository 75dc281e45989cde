//! Dead letters: sessions that a task has failed. Since feature level 5, they outlive the default retention.
//!
//! Such a session keeps a timer of retention that never comes, so a retry and a deletion find it like any other.

use alloc::sync::Arc;

use ids::{ScopeId, SessionId, Timestamp};

use crate::{
    Definition, Feature, Key, NodeKind, Read, Row, SessionRow, SessionStatus, Tables, TimerKind, limits,
};

/// The end of the retention of a dead letter that is kept: the year 9999.
const NEVER: Timestamp = Timestamp(253_370_764_800_000_000);

impl SessionRow {
    /// The queue of the task that has failed it, if it is a dead letter.
    #[must_use]
    pub fn failed_queue<'a>(&self, definition: &'a Definition) -> Option<&'a str> {
        let step = self
            .error
            .as_ref()?
            .step
            .filter(|_| self.status == SessionStatus::Failed && self.trial().is_none())?;
        match &definition.nodes.get(usize::from(step.node))?.kind {
            NodeKind::Task { queue } => Some(queue),
            _ => None,
        }
    }
}

/// Number of dead letters that have outlived the default retention, counted up to `limit`.
pub fn old_dead_letters(tables: &impl Read, limit: usize) -> usize {
    let first = |at| Key::Timer(at, SessionId::default(), TimerKind::Deadline);
    tables.scan(&first(NEVER), &first(Timestamp(NEVER.0 + 1)), limit).len()
}

/// Keeps a session whose timer of retention has fired, if it is a dead letter whose workflow sets none.
pub(crate) fn keep(tables: &mut impl Tables, id: SessionId) -> bool {
    let Some(mut row) = tables.session(id).filter(|row| row.status == SessionStatus::Failed) else {
        return false;
    };
    let is_kept = tables.definition(row.definition).is_some_and(|definition| {
        definition.retention_ms == limits::RETENTION_MS_DEFAULT && row.failed_queue(&definition).is_some()
    });
    // A removal that has begun deletes this row first, and goes on with the same kind of timer.
    let is_whole = tables.scope(id, ScopeId(0)).is_some();
    if !is_kept || !is_whole || !tables.shard().has(Feature::DeadLetters) {
        return false;
    }
    Arc::make_mut(&mut row).tree_mut().kept_until = Some(NEVER);
    tables.put(Key::Session(id), Row::Session(row));
    tables.put(Key::Timer(NEVER, id, TimerKind::Retention), Row::Present);
    true
}
