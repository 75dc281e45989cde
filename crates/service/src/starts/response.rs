//! The response to a start: at once, or when its session has ended.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result, sessions::WAIT_MS_MAX};
use consensus::{Copied, Group};
use ids::SessionId;
use machine::{Durability, Read as _, SessionStatus};

use super::{Started, Starts, types::Committed};
use crate::{
    errors, large_values::Output, names::shard_row, session_store::DEGRADED, show, waits::WaitPermit,
};

impl Starts {
    /// Waits up to `wait_ms` for the end of a session, and responds as its start would have.
    pub async fn wait(&self, tenant: &str, id: SessionId, wait_ms: u64) -> Result<Started> {
        let permit = self.wait_limit.acquire(tenant)?;
        let group = self.store.check_owner(tenant, id).await?;
        // A replica that lags could show the end of a session that has been retried since.
        self.shards.read(group).await?;
        let row = self.store.try_row_of(id)?.filter(|row| row.tenant == tenant);
        let row = row.ok_or_else(|| ApiError::not_found(format!("session {id}")))?;
        let (status, durability, copied) = (row.status, row.durability, self.store.until_durable(id).await?);
        let found = Committed { id, created: false, status, position: 0, durability, copied, warnings: None };
        self.respond_at_end(found, wait_ms, Some(permit)).await
    }

    pub(super) async fn respond_at_end(
        &self,
        mut committed: Committed,
        wait_ms: u64,
        mut permit: Option<WaitPermit>,
    ) -> Result<Started> {
        let timeout = Duration::from_millis(wait_ms.min(WAIT_MS_MAX));
        committed.status = self.wait_ended(committed.id, committed.status, timeout).await?;
        let is_completed = committed.status == SessionStatus::Completed;
        let mut output = is_completed.then(|| self.large_values.output(committed.id)).transpose()?;
        // The text, and the message that has it.
        let bytes = if let Some(Output::Inline(text)) = &output { 2 * text.len() } else { 0 };
        if let Some(permit) = &mut permit
            && !permit.try_reserve(bytes)
        {
            drop(output);
            Box::pin(permit.reserve(bytes)).await;
            output = Some(self.large_values.output(committed.id)?);
        }
        let has_error = committed.status.is_ended() && !is_completed;
        let row = if has_error { self.store.try_row_of(committed.id)? } else { None };
        let error = row.and_then(|row| Some(show::to_failure(&row.error.as_ref()?.failure).into()));
        Ok(Started { output, error, permit, ..self.response(committed) })
    }

    /// Waits until a session that has been started is as durable as it demands.
    pub(super) async fn committed(
        &self,
        id: SessionId,
        created: bool,
        warnings: Option<Arc<[String]>>,
    ) -> Result<Committed> {
        let view = self.shards.group_of(id)?.latest();
        // A session with a short retention may be gone already.
        let (status, durability) = view
            .session(id)
            .map_or((SessionStatus::Running, Durability::Local), |row| (row.status, row.durability));
        let position = view.shard().position.0;
        view.check().map_err(errors::storage)?;
        drop(view);
        let copied = self.store.until_durable(id).await?;
        Ok(Committed { id, created, status, position, durability, copied, warnings })
    }

    /// A session that has just begun, if reading it would take a round trip and no other cluster has to confirm it.
    pub(super) fn begun_elsewhere(&self, id: SessionId, durability: Durability) -> Option<Committed> {
        let group =
            self.shards.group_of(id).ok().filter(|group| !group.is_hosted() && !group.has_copies())?;
        let (status, position) = (SessionStatus::Running, shard_row(group).ok()?.position.0);
        Some(Committed {
            id,
            created: true,
            status,
            position,
            durability,
            copied: Copied::Confirmed,
            warnings: None,
        })
    }

    /// The response to a fork or an import, once its session is durable.
    pub(crate) async fn respond_to_copy(
        &self,
        group: &Group,
        session: SessionId,
        created: bool,
    ) -> Result<Started> {
        let view = group.latest();
        let row = view.session(session);
        let position = view.shard().position.0;
        view.check().map_err(errors::storage)?;
        drop(view);
        let row =
            row.ok_or_else(|| ApiError::not_found(format!("session {session}: it is past its retention")))?;
        let copied = self.store.until_durable(session).await?;
        let committed = Committed {
            id: session,
            created,
            status: row.status,
            position,
            durability: row.durability,
            copied,
            warnings: None,
        };
        self.count(&committed);
        Ok(self.response(committed))
    }

    /// Counts a session once, however often its start is repeated.
    pub(super) fn count(&self, committed: &Committed) {
        if committed.created {
            self.started.inc();
        }
    }

    /// Builds the response to a start. Call it last: the shard may be degraded while the request waits.
    pub(super) fn response(&self, committed: Committed) -> Started {
        let durability = self.durability_of(&committed);
        let Committed { id, created, status, position, warnings, .. } = committed;
        Started {
            id,
            created,
            status,
            position,
            durability,
            output: None,
            error: None,
            warnings,
            permit: None,
        }
    }

    /// The durability in the response to a start.
    fn durability_of(&self, started: &Committed) -> &'static str {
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
}
