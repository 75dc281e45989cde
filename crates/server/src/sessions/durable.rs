//! Sessions that survive the loss of their cluster. Nobody learns anything about them, and nothing follows from their
//! state outside, before another cluster has it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use consensus::Group;
use futures_util::future::join_all;
use ids::{Seq, SessionId, Timestamp};
use machine::{Definition, Durability, History, Read as _};

use super::{
    Filter, Result, Sessions,
    types::{Audit, Description, EventPage, Session, SessionPage},
};
use crate::error::{self, ApiError};

/// How long a request waits for another cluster.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a list: one session that waits must not hold up all others.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

impl Sessions {
    /// Refuses to start a session that could not go on once a cluster is lost.
    pub(super) fn check_durability(&self, durability: Durability) -> Result<()> {
        if durability == Durability::Local || self.has_geo {
            return Ok(());
        }
        let detail =
            "durability: `geo` needs three clusters with the same sessions, and a witness: see [partner]";
        Err(ApiError::new(error::CONFLICT, detail))
    }

    /// A session with its steps and output.
    pub(crate) async fn get(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Session> {
        let session = self.read_session(tenant, id, stale).await?;
        if !stale {
            self.until_durable(id).await?;
        }
        Ok(session)
    }

    /// The tenant's sessions, newest first. Lists only the ids of those that still wait for another cluster.
    pub(crate) async fn list(
        &self,
        tenant: &str,
        page: (usize, Option<&str>),
        filter: &Filter,
        stale: bool,
    ) -> Result<SessionPage> {
        let (mut page, geo) = self.read_list(tenant, page, filter, stale).await?;
        if stale {
            return Ok(page);
        }
        let pending = join_all(geo.into_iter().map(|(id, changed)| self.still_pending(id, changed))).await;
        let pending: BTreeSet<SessionId> = pending.into_iter().flatten().collect();
        page.sessions.retain(|session| !pending.contains(&session.id));
        page.geo_pending = pending.iter().map(SessionId::to_string).collect();
        Ok(page)
    }

    /// Returns the id of a session unless another cluster confirms its last change in time for a list.
    async fn still_pending(&self, id: SessionId, changed: Timestamp) -> Option<SessionId> {
        let copied = tokio::time::timeout(LIST_TIMEOUT, self.group_of(id).ok()?.until_copied(changed)).await;
        (copied != Ok(true)).then_some(id)
    }

    /// Events from a sequence number on.
    pub(crate) async fn events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        limit: usize,
        linearizable: bool,
    ) -> Result<EventPage> {
        let page = self.read_events(tenant, id, from, limit, linearizable).await?;
        self.until_durable(id).await?;
        Ok(page)
    }

    /// Verifies the hash chain over a session's events.
    pub(crate) async fn audit(&self, tenant: &str, id: SessionId) -> Result<Audit> {
        let audit = self.read_audit(tenant, id).await?;
        self.until_durable(id).await?;
        Ok(audit)
    }

    /// Why a session is not moving.
    pub(crate) async fn describe(&self, tenant: &str, id: SessionId) -> Result<Description> {
        let description = self.read_description(tenant, id).await?;
        self.until_durable(id).await?;
        Ok(description)
    }

    /// The history of a session, up to and including an event.
    pub(super) async fn history(
        &self,
        tenant: &str,
        id: SessionId,
        until: Option<Seq>,
    ) -> Result<(History, Arc<Definition>, Durability)> {
        let history = self.read_history(tenant, id, until, false).await;
        self.until_durable(id).await?;
        history
    }

    /// Waits until another cluster has all that this node knows of a session, if the session needs that. Call it last:
    /// the response must not contain anything newer.
    pub(crate) async fn until_durable(&self, id: SessionId) -> Result<()> {
        let group = self.group_of(id)?;
        if !group.has_copies() {
            return Ok(());
        }
        let view = group.latest();
        let row = view.session(id).filter(|row| row.durability == Durability::Geo);
        view.check()?;
        drop(view);
        match row {
            Some(row) => until_copied(group, row.updated_at).await,
            None => Ok(()),
        }
    }

    /// The same before a refusal that names a session.
    pub(super) async fn until_all_durable(&self, group: &Group) -> Result<()> {
        if self.has_geo { until_copied(group, Timestamp(u64::MAX)).await } else { Ok(()) }
    }
}

async fn until_copied(group: &Group, until: Timestamp) -> Result<()> {
    let detail = match tokio::time::timeout(COPY_TIMEOUT, group.until_copied(until)).await {
        Ok(true) => return Ok(()),
        Ok(false) => "this cluster may have been replaced as the owner of the sessions",
        Err(_) => "no other cluster has confirmed the latest state: see `orchestra standby status`",
    };
    Err(ApiError::new(error::NOT_COPIED, detail))
}
