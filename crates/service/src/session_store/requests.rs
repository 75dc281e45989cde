//! Commands about a session that take effect once.
//!
//! A request with an idempotency key is applied once; a different request under the same key is refused.

use api::Result;
use consensus::Group;
use ids::SessionId;
use machine::{Command, Key, Name, Read, hash};

use super::{SessionStore, checked};
use crate::names::named;

/// A request about a session: its tenant, the client's idempotency key, if any, and the parts to fingerprint.
pub(crate) struct Request<'a> {
    pub(crate) tenant: &'a str,
    pub(crate) key: Option<&'a str>,
    pub(crate) parts: &'a [&'a str],
}

impl Request<'_> {
    /// Whether the same request was applied to the session under the same key.
    pub(crate) fn was_applied(&self, view: &impl Read, session: SessionId) -> bool {
        self.key.is_some_and(|key| {
            let (key, fingerprint) = parts(self.tenant, key, self.parts);
            view.get(&Key::SignalId(session, machine::request_id(key, fingerprint))).is_some()
        })
    }

    /// Like [`Self::was_applied`], from the latest rows. Fails if the shard cannot be read.
    pub(crate) fn was_applied_in(&self, group: &Group, session: SessionId) -> Result<bool> {
        checked(&group.latest(), |rows| Ok(self.was_applied(rows, session)))
    }
}

impl SessionStore {
    /// Proposes a command about a session, to be applied once if the client sent a key.
    pub(crate) async fn propose_once(
        &self,
        group: &Group,
        id: SessionId,
        request: &Request<'_>,
        command: Command,
    ) -> Result<()> {
        self.propose_once_with(group, id, request, (None, command)).await
    }

    /// Like [`Self::propose_once`], for a command that may take a lock, which the region has to hold.
    pub(crate) async fn propose_once_with(
        &self,
        group: &Group,
        id: SessionId,
        request: &Request<'_>,
        (lock, command): (Option<Name>, Command),
    ) -> Result<()> {
        let command = match request.key {
            Some(key) => {
                let (key, fingerprint) = parts(request.tenant, key, request.parts);
                command.once(id, key, fingerprint)
            }
            // The command is sent again if its outcome is unknown. A second approval would decide the next step.
            None if !matches!(command, Command::Signal { .. }) => command.once(id, rand::random(), 0),
            None => command,
        };
        let result = self.shards.propose(group, named(lock, command)).await.map(|_| ());
        self.until_durable(id).await?;
        result
    }

    /// Whether any request was applied to a session under this key, as far as this node's rows show.
    pub fn has_used_key(&self, tenant: &str, id: SessionId, key: &str) -> Result<bool> {
        let (key, _) = parts(tenant, key, &[]);
        let [from, to] =
            [0, u64::MAX].map(|fingerprint| Key::SignalId(id, machine::request_id(key, fingerprint)));
        checked(&self.shards.group_of(id)?.latest(), |rows| Ok(!rows.scan(&from, &to, 1).is_empty()))
    }

    /// Claims an idempotency key for a request about a session that is carried out elsewhere.
    pub async fn claim(&self, tenant: &str, id: SessionId, key: &str, request: &[&str]) -> Result<()> {
        let group = self.check_owner(tenant, id).await?;
        let (key, fingerprint) = parts(tenant, key, request);
        let command = Command::Once { session: id, id: machine::request_id(key, fingerprint), command: None };
        let result = self.shards.propose(group, command).await.map(|_| ());
        self.until_durable(id).await?;
        result
    }
}

/// Hashes of a client's key, and of the request made under it.
fn parts(tenant: &str, key: &str, request: &[&str]) -> (u64, u64) {
    let half = |hash: u128| (hash >> 64) as u64;
    (half(hash(&[tenant, "request", key])), half(hash(request)))
}
