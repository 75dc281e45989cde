//! Refuses new sessions while the leader of their shard has more work than it can do; see [`engine::Backlog`].
//!
//! The leader decides: before it proposes a command of its own clients, and when another node sends it one. Forks,
//! imports and retries of failed sessions count as starts. An import is refused before any of it is stored, or not at
//! all. What belongs to accepted work always passes: repeated requests, the slots of schedules, and children, which do
//! not come this way.

use std::{sync::Arc, time::Duration};

use consensus::{Group, ProposeError};
use engine::{Admitted, Backlog, TimeLimit};
use ids::SessionId;
use machine::{Command, Definition, ImportStage, Key, NodeKind, Read as _, SessionStatus, StartSession};
use prometheus_client::metrics::counter::Counter;

use crate::{names::key_row, slot_keys::is_slot};

type Admission = Result<Option<Admitted>, ProposeError>;

/// Admits starts to the shards that this node leads.
#[derive(Debug, Clone)]
pub(crate) struct Overload {
    pub(crate) backlog: Arc<Backlog>,
    /// Counts the refusals.
    pub(crate) refused: Counter,
}

impl Overload {
    /// Admits a start, unless another node leads its shard. Keep the result until the start is applied.
    pub(crate) fn admit(
        &self,
        group: &Group,
        start: &StartSession,
        definition: Option<&Definition>,
    ) -> Admission {
        let limits = [start.limits.duration_ms, definition.map_or(0, |known| known.limits.duration_ms)];
        let limit = limits.into_iter().filter(|ms| *ms > 0).min().map(|ms| TimeLimit {
            duration: Duration::from_millis(ms),
            steps_min: definition.map_or(0, leading_computations),
        });
        let is_of_slot = || {
            let labels = start.labels.iter().map(|(name, value)| (name, value));
            start.idempotency.as_ref().is_some_and(|idempotency| is_slot(&idempotency.key, labels))
        };
        self.admit_unless(group, (&start.tenant, limit), || is_of_slot() || is_repeated(group, start))
    }

    /// Like [`Self::admit`], for the fork or import that makes the session `id`.
    pub(crate) fn admit_copy(&self, group: &Group, tenant: &str, id: SessionId) -> Admission {
        self.admit_unless(group, (tenant, None), || {
            let rows = group.latest();
            rows.session(id).is_some() || rows.get(&Key::Import(id)).is_some()
        })
    }

    /// Like [`Self::admit`], for a request that lets a session run again if that has failed.
    pub(crate) fn admit_retry(
        &self,
        group: &Group,
        id: SessionId,
        was_applied: impl FnOnce() -> bool,
    ) -> Admission {
        let row = group.is_leader().then(|| group.latest().session(id)).flatten();
        match row.filter(|row| row.status == SessionStatus::Failed) {
            Some(row) => self.admit_unless(group, (&row.tenant, None), was_applied),
            None => Ok(None),
        }
    }

    /// Admits a command that another node has sent.
    pub(crate) fn admit_command(&self, group: &Group, command: &Command) -> Admission {
        match command.without_name() {
            Command::StartSession(start) => {
                let definition = group.latest().definition(start.definition);
                self.admit(group, start, definition.as_deref())
            }
            Command::ImportSession { session, tenant, .. } => self.admit_copy(group, tenant, *session),
            Command::Import { session, tenant, stage, .. }
                if matches!(**stage, ImportStage::Begin { .. }) =>
            {
                self.admit_copy(group, tenant, *session)
            }
            Command::Once { session, id, command: Some(command) }
                if matches!(
                    **command,
                    Command::Retry { .. } | Command::Correct { .. } | Command::Resume(_)
                ) =>
            {
                self.admit_retry(group, *session, || {
                    group.latest().get(&Key::SignalId(*session, *id)).is_some()
                })
            }
            _ => Ok(None),
        }
    }

    /// `is_accepted` is asked only if there is no room.
    fn admit_unless(
        &self,
        group: &Group,
        (tenant, limit): (&str, Option<TimeLimit>),
        is_accepted: impl FnOnce() -> bool,
    ) -> Admission {
        if !group.is_leader() {
            return Ok(None);
        }
        let overloaded = match self.backlog.admit(tenant, limit) {
            Ok(admitted) => return Ok(Some(admitted)),
            Err(overloaded) => overloaded,
        };
        if is_accepted() {
            return Ok(None);
        }
        self.refused.inc();
        let retry_after_ms = u64::try_from(overloaded.retry_after.as_millis()).unwrap_or(u64::MAX);
        Err(ProposeError::Overloaded { retry_after_ms })
    }
}

/// Number of the steps at the beginning of a workflow that only compute.
fn leading_computations(definition: &Definition) -> u32 {
    let steps = definition.blocks[0].nodes.iter().map(|node| &definition.nodes[usize::from(*node)]);
    let count = steps.take_while(|step| step.kind == NodeKind::Work && step.role.is_none()).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Whether the shard has the session already, which the node that has sent the start may not know yet.
fn is_repeated(group: &Group, start: &StartSession) -> bool {
    let has_key = start.idempotency.as_ref().is_some_and(|idempotency| {
        matches!(key_row(group, (&start.tenant, &idempotency.key), &idempotency.lock_key), Ok(Some(_)))
    });
    has_key || group.latest().session(start.session).is_some()
}
