//! Steering sessions: signals, cancellations, deletions, retries and resumptions.

mod resume;
mod retry;
mod scores;

use std::{sync::Arc, time::Duration};

use api::{Result, error};
use consensus::Group;
use engine::Admitted;
use ids::SessionId;
use machine::{Command, Durability, Name, SessionRow, SessionStatus, hash};
use offload::offload;
use workflow::payload::Payload;

use crate::{
    capacity::Capacity,
    errors,
    large_values::check_size,
    names::Names,
    quotas::Quotas,
    session_store::{Request, SessionStore, fingerprint},
    shards::Shards,
    starts::Overload,
    workflows::Workflows,
};

/// How often to check whether a session is gone.
const REMOVAL_POLL: Duration = Duration::from_millis(5);

/// Changes the course of sessions that exist.
pub struct Steering {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) workflows: Arc<Workflows>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) names: Names,
    pub(crate) overload: Overload,
}

impl Steering {
    /// Refuses to let a failed session go on while its node is overloaded. Keep the result until it does.
    fn admit(&self, group: &Group, id: SessionId, request: &Request<'_>) -> Result<Option<Admitted>> {
        self.overload
            .admit_retry(group, id, || request.was_applied(&group.latest(), id))
            .map_err(errors::propose)
    }

    /// Brings the lock of a failed session back to this region, before the session goes on and takes it again.
    async fn take_lock(&self, tenant: &str, id: SessionId, request: &Request<'_>) -> Result<Option<Name>> {
        let group = self.shards.group_of(id)?;
        let is_repeated = request.was_applied_in(group, id)?;
        let row =
            self.store.try_row_of(id)?.filter(|row| row.status == SessionStatus::Failed && !is_repeated);
        Box::pin(self.names.take_lock(tenant, row.as_ref().and_then(|row| row.admission.lock.as_ref()))).await
    }

    /// Sends a signal to a session.
    pub async fn signal(
        &self,
        tenant: &str,
        id: SessionId,
        name: String,
        payload: Payload,
        key: Option<&str>,
    ) -> Result<()> {
        if machine::is_reserved_signal(&name) {
            let detail =
                format!("name: {name:?} is reserved; send an update with POST /v1/sessions/{id}/update");
            return Err(api::ApiError::invalid(detail));
        }
        let group = self.store.check_owner(tenant, id).await?;
        let payload = payload.into_text();
        check_size("the payload", payload.len())?;
        let text = key.map(|_| offload(payload.len(), || fingerprint::value(&payload)));
        // A session may have stored an earlier copy of this signal under this id alone.
        let signal = key.map_or_else(rand::random, |key| hash(&[tenant, "signal", key]));
        let parts = ["signal", &name, text.as_deref().unwrap_or_default()];
        let request = Request { tenant, key, parts: &parts };
        let command = Command::Signal { session: id, name: name.clone(), payload, id: signal };
        self.store.propose_once(group, id, &request, command).await
    }

    /// Cancels a session.
    pub async fn cancel(&self, tenant: &str, id: SessionId, reason: String, key: Option<&str>) -> Result<()> {
        if reason.len() > machine::limits::MESSAGE_BYTES_MAX {
            return Err(api::sizes::too_large("reason", machine::limits::MESSAGE_BYTES_MAX));
        }
        let group = self.store.check_owner(tenant, id).await?;
        let parts = ["cancel", &reason];
        let request = Request { tenant, key, parts: &parts };
        self.store
            .propose_once(group, id, &request, Command::Cancel { session: id, reason: reason.clone() })
            .await
    }

    /// Deletes the trials of a session that is about to be deleted, because they have its input and its results.
    async fn delete_trials(&self, group: &Group, id: SessionId) -> Result<()> {
        // A replica that lags may not know the latest.
        self.shards.read(group).await?;
        let row = self.store.try_row_of(id)?.filter(|row| row.status.is_ended());
        for &session in row.iter().flat_map(|row| &row.review).flat_map(|review| &review.trials) {
            let is_own = |row: &Arc<SessionRow>| row.trial().is_some_and(|trial| trial.original == id);
            let Some(trial) = self.store.try_row_of(session)?.filter(is_own) else { continue };
            // A refusal means that it has ended, or has been removed, meanwhile.
            if !trial.status.is_ended() {
                let reason = "its original is deleted".to_owned();
                self.shards.propose_any(group, Command::Cancel { session, reason }).await?;
            }
            self.shards.propose_any(group, Command::Delete { session }).await?;
        }
        Ok(())
    }

    /// Deletes a session that has ended, with everything about it.
    pub async fn delete(&self, tenant: &str, id: SessionId) -> Result<()> {
        let group = match self.store.check_owner(tenant, id).await {
            Ok(group) => group,
            Err(failure) if failure.code == error::UNAVAILABLE => return Err(failure),
            Err(missing) => {
                self.store.until_all_durable(self.shards.group_of(id)?).await?;
                return Err(missing);
            }
        };
        Box::pin(self.delete_trials(group, id)).await?;
        let row = || self.store.try_row_of(id);
        let is_geo = row()?.is_some_and(|row| row.durability == Durability::Geo);
        if let Err(refused) = self.shards.propose(group, Command::Delete { session: id }).await {
            // If the answer to an earlier attempt was lost, the session may be gone.
            self.shards.read(group).await?;
            if row()?.is_some() {
                self.store.until_durable(id).await?;
                return Err(refused);
            }
        }
        // A large session is removed in several steps, whether anybody waits for them or not.
        let removed = async {
            while matches!(row(), Ok(Some(_))) {
                tokio::time::sleep(REMOVAL_POLL).await;
            }
        };
        let _ = tokio::time::timeout(self.shards.election_timeout(), removed).await;
        if is_geo { self.store.until_all_durable(group).await } else { Ok(()) }
    }
}
