//! Sessions that survive the loss of their cluster. Nobody learns anything about them, and nothing follows from their
//! state outside, before another cluster has it.

use std::time::Duration;

use api::{ApiError, Result, error, sessions::Summary};
use consensus::{Copied, Group};
use futures_util::future::try_join_all;
use ids::{SessionId, Timestamp};
use machine::{Command, Durability, Read as _};

use super::SessionStore;
use crate::{errors, shards::in_time};

/// How long a list waits for another cluster: one session that waits must not hold up all others.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The durability that responses report for a `geo` session that did not wait for another cluster.
pub(crate) const DEGRADED: &str = "degraded";

/// Marks a session as degraded if its response has not waited for another cluster.
pub(crate) fn report_durability(summary: &mut Summary, copied: Copied) {
    if copied == Copied::Degraded {
        summary.durability = DEGRADED.into();
    }
}

impl SessionStore {
    /// Sets whether `geo` sessions go on without waiting for another cluster. Idempotent.
    pub async fn set_degraded(&self, degraded: bool) -> Result<()> {
        let set = self.shards.node().groups().values().map(|group| async move {
            if !group.has_copies() {
                let detail = "[partner] is not configured, so no session waits for another cluster";
                return Err(ApiError::new(error::CONFLICT, detail));
            }
            self.shards.propose(group, Command::SetDegraded(degraded)).await
        });
        try_join_all(set).await.map(drop)
    }

    /// The durability of a new session, given what its start or its workflow asks for.
    pub(crate) fn durability(&self, asked: Option<Durability>) -> Durability {
        asked.unwrap_or_else(|| if self.is_protected() { Durability::Geo } else { Durability::Local })
    }

    /// Shards reach a feature level together, so the first one stands for all.
    fn is_protected(&self) -> bool {
        self.shards.node().groups().values().next().is_some_and(Group::is_protected)
    }

    /// Refuses to start a session that could not go on once a cluster is lost.
    pub(crate) fn check_durability(&self, durability: Durability) -> Result<()> {
        let is_possible = || self.has_geo || self.is_protected() || self.shards.node().is_degraded();
        if durability == Durability::Local || is_possible() {
            return Ok(());
        }
        Err(ApiError::new(error::CONFLICT, "durability: `geo` needs a standby and a witness: see [partner]"))
    }

    /// Whether another cluster confirms the last change of a session in time for a list.
    pub(crate) async fn copied_in_time(&self, id: SessionId, changed: Timestamp) -> Copied {
        let Ok(group) = self.shards.group_of(id) else { return Copied::Uncertain };
        let copied = tokio::time::timeout(LIST_TIMEOUT, group.until_copied(changed)).await;
        copied.unwrap_or(Copied::Uncertain)
    }

    /// Waits until another cluster has all that this node knows of a session, if the session needs that. Call it last:
    /// the response must not contain anything newer.
    pub(crate) async fn until_durable(&self, id: SessionId) -> Result<Copied> {
        let group = self.shards.group_of(id)?;
        if !group.has_copies() {
            return Ok(Copied::Confirmed);
        }
        let view = group.latest();
        let row = view.session(id);
        view.check().map_err(errors::storage)?;
        drop(view);
        match row {
            Some(row) => in_time(group.until_durable(row.durability, row.updated_at)).await,
            // It has just been removed.
            None => self.shards.until_copied(group).await.map(|()| Copied::Confirmed),
        }
    }

    /// Waits until another cluster has all that this node knows of a shard. Call it before a refusal that names a
    /// session.
    pub(crate) async fn until_all_durable(&self, group: &Group) -> Result<()> {
        if self.has_geo || group.is_protected() {
            in_time(group.until_copied(Timestamp(u64::MAX))).await?;
        }
        Ok(())
    }
}
