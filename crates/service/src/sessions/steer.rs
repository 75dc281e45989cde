//! Steering sessions: signals, cancellations, deletions.
//!
//! A request with an idempotency key is applied once; a different request under the same key is refused.

use std::time::Duration;

use api::{ApiError, Result, error};
use consensus::Group;
use ids::SessionId;
use machine::{Command, Durability, Feature, Key, Read, hash};
use offload::offload;
use workflow::payload::Payload;

use super::{Sessions, fingerprint};
use crate::errors;

/// How often to check whether a session is gone.
const REMOVAL_POLL: Duration = Duration::from_millis(5);

/// A request about a session: its tenant, the client's idempotency key, if any, and the parts to fingerprint.
pub(super) struct Request<'a> {
    pub(super) tenant: &'a str,
    pub(super) key: Option<&'a str>,
    pub(super) parts: &'a [&'a str],
}

impl Request<'_> {
    /// Whether the same request was applied to the session under the same key.
    pub(super) fn was_applied(&self, view: &impl Read, session: SessionId) -> bool {
        self.key.is_some_and(|key| {
            let (key, fingerprint) = parts(self.tenant, key, self.parts);
            view.get(&Key::SignalId(session, machine::request_id(key, fingerprint))).is_some()
        })
    }
}

impl Sessions {
    pub(super) async fn check_owner(&self, tenant: &str, id: SessionId) -> Result<&Group> {
        let group = self.shards.group_of(id)?;
        if self.owned(&group.latest(), tenant, id).is_err() {
            // This replica may lag behind: catch up, then look again.
            self.shards.read(group).await?;
        }
        let view = group.latest();
        let found = self.owned(&view, tenant, id);
        view.check().map_err(errors::storage)?;
        found.map(|_| group)
    }

    /// Proposes a command about a session, to be applied once if the client sent a key.
    pub(super) async fn propose_once(
        &self,
        group: &Group,
        id: SessionId,
        request: &Request<'_>,
        command: Command,
    ) -> Result<()> {
        let supports_once = group.latest().shard().has(Feature::RepeatableRequests);
        let command = match request.key.filter(|_| supports_once) {
            Some(key) => {
                let (key, fingerprint) = parts(request.tenant, key, request.parts);
                command.once(id, key, fingerprint)
            }
            // The command is sent again if its outcome is unknown. A second approval would decide the next step.
            None if supports_once && !matches!(command, Command::Signal { .. }) => {
                command.once(id, rand::random(), 0)
            }
            None => command,
        };
        let result = self.shards.propose(group, command).await.map(|_| ());
        self.until_durable(id).await?;
        result
    }

    /// Claims an idempotency key for a request about a session that is carried out elsewhere.
    pub(super) async fn claim(&self, tenant: &str, id: SessionId, key: &str, request: &[&str]) -> Result<()> {
        let group = self.check_owner(tenant, id).await?;
        if !group.latest().shard().has(Feature::RepeatableRequests) {
            return Err(ApiError::new(
                error::NOT_SUPPORTED,
                "Idempotency-Key needs a higher feature level here: run `orchestra cluster finalize`",
            ));
        }
        let (key, fingerprint) = parts(tenant, key, request);
        let command = Command::Once { session: id, id: machine::request_id(key, fingerprint), command: None };
        let result = self.shards.propose(group, command).await.map(|_| ());
        self.until_durable(id).await?;
        result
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
        let group = self.check_owner(tenant, id).await?;
        let payload = payload.into_text();
        self.check_size(group, "the payload", payload.len()).await?;
        let text = key.map(|_| offload(payload.len(), || fingerprint::value(&payload)));
        // Below feature level 3, shards recognize a repeated signal by this id alone.
        let signal = key.map_or_else(rand::random, |key| hash(&[tenant, "signal", key]));
        let parts = ["signal", &name, text.as_deref().unwrap_or_default()];
        let request = Request { tenant, key, parts: &parts };
        let command = Command::Signal { session: id, name: name.clone(), payload, id: signal };
        self.propose_once(group, id, &request, command).await
    }

    /// Cancels a session.
    pub async fn cancel(&self, tenant: &str, id: SessionId, reason: String, key: Option<&str>) -> Result<()> {
        let group = self.check_owner(tenant, id).await?;
        let parts = ["cancel", &reason];
        let request = Request { tenant, key, parts: &parts };
        self.propose_once(group, id, &request, Command::Cancel { session: id, reason: reason.clone() }).await
    }

    /// Deletes a session that has ended, with everything about it.
    pub async fn delete(&self, tenant: &str, id: SessionId) -> Result<()> {
        let group = match self.check_owner(tenant, id).await {
            Ok(group) => group,
            Err(missing) => {
                self.until_all_durable(self.shards.group_of(id)?).await?;
                return Err(missing);
            }
        };
        self.shards.check_level(group, Feature::SessionDeletion.level(), "deleting a session needs").await?;
        let row = || group.latest().session(id);
        let is_geo = row().is_some_and(|row| row.durability == Durability::Geo);
        if let Err(refused) = self.shards.propose(group, Command::Delete { session: id }).await {
            // If the answer to an earlier attempt was lost, the session may be gone.
            self.shards.read(group).await?;
            if row().is_some() {
                self.until_durable(id).await?;
                return Err(refused);
            }
        }
        // A large session is removed in several steps, whether anybody waits for them or not.
        let removed = async {
            while row().is_some() {
                tokio::time::sleep(REMOVAL_POLL).await;
            }
        };
        let _ = tokio::time::timeout(self.shards.election_timeout(), removed).await;
        if is_geo { self.until_all_durable(group).await } else { Ok(()) }
    }
}

/// Hashes of a client's key, and of the request made under it.
fn parts(tenant: &str, key: &str, request: &[&str]) -> (u64, u64) {
    let half = |hash: u128| (hash >> 64) as u64;
    (half(hash(&[tenant, "request", key])), half(hash(request)))
}
