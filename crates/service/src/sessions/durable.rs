//! Sessions that survive the loss of their cluster. Nobody learns anything about them, and nothing follows from their
//! state outside, before another cluster has it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::{
    ApiError, Result,
    approvals::InboxPage,
    error,
    events::EventPage,
    sessions::{Audit, Description, Session, SessionPage, Summary},
};
use consensus::{Copied, Group};
use futures_util::future::{join_all, try_join_all};
use ids::{Seq, SessionId, Timestamp};
use machine::{Command, Definition, Durability, Feature, History, Read as _};

use super::{Filter, Sessions, types::Committed};
use crate::errors;

/// How long a request waits for another cluster.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a list: one session that waits must not hold up all others.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);
/// The durability that responses report for a `geo` session that did not wait for another cluster.
const DEGRADED: &str = "degraded";

fn report(summary: &mut Summary, copied: Copied) {
    if copied == Copied::Degraded {
        summary.durability = DEGRADED.into();
    }
}

impl Sessions {
    /// Sets whether `geo` sessions go on without waiting for another cluster. Idempotent.
    pub async fn set_degraded(&self, degraded: bool) -> Result<()> {
        let set = self.shards.node().groups().values().map(|group| async move {
            if !group.has_copies() {
                let detail = "[partner] is not configured, so no session waits for another cluster";
                return Err(ApiError::new(error::CONFLICT, detail));
            }
            self.shards.check_level(group, Feature::Standbys.level(), "degrading needs").await?;
            self.shards.propose(group, Command::SetDegraded(degraded)).await
        });
        try_join_all(set).await.map(drop)
    }

    /// The durability in the response to a start.
    pub(super) fn durability_of(&self, started: &Committed) -> &'static str {
        let is_degraded = || {
            started.copied == Copied::Degraded
                || self.shards.group_of(started.id).is_ok_and(Group::is_degraded)
        };
        if started.durability == Durability::Geo && is_degraded() {
            DEGRADED
        } else {
            started.durability.name()
        }
    }

    /// Refuses to start a session that could not go on once a cluster is lost.
    pub(crate) fn check_durability(&self, durability: Durability) -> Result<()> {
        if durability == Durability::Local || self.has_geo || self.shards.node().is_degraded() {
            return Ok(());
        }
        let detail =
            "durability: `geo` needs three clusters with the same sessions, and a witness: see [partner]";
        Err(ApiError::new(error::CONFLICT, detail))
    }

    /// A session with its steps and output.
    pub async fn get(&self, tenant: &str, id: SessionId, stale: bool) -> Result<Session> {
        let mut session = self.read_session(tenant, id, stale).await?;
        if !stale {
            report(&mut session.summary, self.until_durable(id).await?);
        }
        Ok(session)
    }

    /// The tenant's sessions, newest first. Lists only the ids of those that still wait for another cluster.
    pub async fn list(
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
        let copied =
            geo.into_iter().map(|(id, changed)| async move { (id, self.copied_in_time(id, changed).await) });
        let copied: BTreeMap<SessionId, Copied> = join_all(copied).await.into_iter().collect();
        page.sessions.retain_mut(|session| {
            let copied = copied.get(&session.id.0).copied().unwrap_or(Copied::Confirmed);
            report(session, copied);
            copied.may_proceed()
        });
        let pending = copied.iter().filter(|(_, copied)| !copied.may_proceed());
        page.geo_pending = pending.map(|(id, _)| id.to_string()).collect();
        Ok(page)
    }

    /// The tenant's steps that wait for approval, oldest first. Of sessions that still wait for another cluster, it has
    /// only the ids.
    pub async fn inbox(&self, tenant: &str, limit: usize, cursor: Option<&str>) -> Result<InboxPage> {
        let (mut page, geo) = self.read_inbox(tenant, limit, cursor).await?;
        let copied =
            geo.into_iter().map(|(id, changed)| async move { (id, self.copied_in_time(id, changed).await) });
        let mut pending: BTreeMap<SessionId, Copied> = join_all(copied).await.into_iter().collect();
        pending.retain(|_, copied| !copied.may_proceed());
        page.approvals.retain(|approval| !pending.contains_key(&approval.session.0));
        page.paused.retain(|paused| !pending.contains_key(&paused.session.0));
        page.geo_pending = pending.keys().map(ToString::to_string).collect();
        Ok(page)
    }

    /// Whether another cluster confirms the last change of a session in time for a list.
    async fn copied_in_time(&self, id: SessionId, changed: Timestamp) -> Copied {
        let Ok(group) = self.shards.group_of(id) else { return Copied::Uncertain };
        let copied = tokio::time::timeout(LIST_TIMEOUT, group.until_copied(changed)).await;
        copied.unwrap_or(Copied::Uncertain)
    }

    /// A page of events; with `stale`, as this node has them.
    pub async fn list_events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        limit: usize,
        stale: bool,
    ) -> Result<EventPage> {
        match stale {
            true => self.read_events(tenant, id, from, limit, false).await,
            false => self.events(tenant, id, from, limit, true).await,
        }
    }

    /// Events from a sequence number on.
    pub(super) async fn events(
        &self,
        tenant: &str,
        id: SessionId,
        from: Seq,
        limit: usize,
        linearizable: bool,
    ) -> Result<EventPage> {
        // Ends a stream that began before another cluster took over. Its client resumes there.
        if !linearizable && !self.shards.group_of(id)?.is_owned() {
            return Err(ApiError::standby());
        }
        let page = self.read_events(tenant, id, from, limit, linearizable).await?;
        self.until_durable(id).await?;
        Ok(page)
    }

    /// Verifies the hash chain over a session's events.
    pub async fn audit(&self, tenant: &str, id: SessionId) -> Result<Audit> {
        let audit = self.read_audit(tenant, id).await?;
        self.until_durable(id).await?;
        Ok(audit)
    }

    /// Why a session is not moving.
    pub async fn describe(&self, tenant: &str, id: SessionId) -> Result<Description> {
        let mut description = self.read_description(tenant, id).await?;
        report(&mut description.summary, self.until_durable(id).await?);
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
    pub(super) async fn until_durable(&self, id: SessionId) -> Result<Copied> {
        let group = self.shards.group_of(id)?;
        if !group.has_copies() {
            return Ok(Copied::Confirmed);
        }
        let view = group.latest();
        let row = view.session(id).filter(|row| row.durability == Durability::Geo);
        view.check().map_err(errors::storage)?;
        drop(view);
        match row {
            Some(row) => until_copied(group, row.updated_at).await,
            None => Ok(Copied::Confirmed),
        }
    }

    /// The same before a refusal that names a session.
    pub(super) async fn until_all_durable(&self, group: &Group) -> Result<()> {
        if self.has_geo { until_copied(group, Timestamp(u64::MAX)).await.map(drop) } else { Ok(()) }
    }
}

async fn until_copied(group: &Group, until: Timestamp) -> Result<Copied> {
    let detail = match tokio::time::timeout(COPY_TIMEOUT, group.until_copied(until)).await {
        Ok(copied) if copied.may_proceed() => return Ok(copied),
        Ok(_) => "this cluster may have been replaced as the owner of the sessions",
        Err(_) => "no other cluster has confirmed the latest state: see `orchestra standby status`",
    };
    Err(ApiError::new(error::NOT_COPIED, detail))
}
