//! Refuses new sessions while the leader of their shard has more work than it can do; see [`engine::Backlog`].
//!
//! The leader decides: before it proposes a start of its own clients, and when another node sends it one. What belongs
//! to accepted work always passes: repeated starts, the slots of schedules, and children, which do not come this way.

use std::{sync::Arc, time::Duration};

use consensus::{Group, ProposeError};
use engine::{Admitted, Backlog, TimeLimit};
use machine::{Command, Definition, NodeKind, Read as _, StartSession};
use prometheus_client::metrics::counter::Counter;

use crate::names::key_row;

/// How the idempotency key of a schedule's session begins.
pub(crate) const SLOT_KEY_PREFIX: &str = "schedule/";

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
    ) -> Result<Option<Admitted>, ProposeError> {
        if !group.is_leader() {
            return Ok(None);
        }
        let limits = [start.limits.duration_ms, definition.map_or(0, |known| known.limits.duration_ms)];
        let limit = limits.into_iter().filter(|ms| *ms > 0).min().map(|ms| TimeLimit {
            duration: Duration::from_millis(ms),
            steps_min: definition.map_or(0, leading_computations),
        });
        match self.backlog.admit(&start.tenant, limit) {
            Ok(admitted) => Ok(Some(admitted)),
            Err(_) if is_slot(start) || is_repeated(group, start) => Ok(None),
            Err(overloaded) => {
                self.refused.inc();
                let retry_after_ms = u64::try_from(overloaded.retry_after.as_millis()).unwrap_or(u64::MAX);
                Err(ProposeError::Overloaded { retry_after_ms })
            }
        }
    }

    /// Admits a command that another node has sent.
    pub(crate) fn admit_command(
        &self,
        group: &Group,
        command: &Command,
    ) -> Result<Option<Admitted>, ProposeError> {
        let Command::StartSession(start) = command.without_name() else { return Ok(None) };
        let definition = group.latest().definition(start.definition);
        self.admit(group, start, definition.as_deref())
    }
}

/// Number of the steps at the beginning of a workflow that only compute.
fn leading_computations(definition: &Definition) -> u32 {
    let steps = definition.blocks[0].nodes.iter().map(|node| &definition.nodes[usize::from(*node)]);
    let count = steps.take_while(|step| step.kind == NodeKind::Work && step.role.is_none()).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Whether a schedule has sent it, which it does if the lock of its workflow is in another shard.
fn is_slot(start: &StartSession) -> bool {
    start.idempotency.as_ref().is_some_and(|idempotency| idempotency.key.starts_with(SLOT_KEY_PREFIX))
        && start.labels.iter().any(|(name, _)| name == "slot")
}

/// Whether the shard has the session already, which the node that has sent the start may not know yet.
fn is_repeated(group: &Group, start: &StartSession) -> bool {
    let has_key = start.idempotency.as_ref().is_some_and(|idempotency| {
        matches!(key_row(group, (&start.tenant, &idempotency.key), &idempotency.lock_key), Ok(Some(_)))
    });
    has_key || group.latest().session(start.session).is_some()
}
