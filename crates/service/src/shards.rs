//! The shards of a node, as every service reads and changes them.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result};
use consensus::{Group, Node};
use futures_util::{TryFutureExt as _, future::try_join_all};
use ids::{SessionId, ShardId, Timestamp};
use machine::{Command, Key, Outcome, Read as _, Row};
use storage::View;

use crate::errors;

/// Finds shards, proposes to them and reads them, with the errors of the API. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Shards {
    node: Arc<Node>,
}

impl Shards {
    /// The shards of a node.
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// The node that has these replicas.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn group(&self, shard: ShardId) -> Result<&Group> {
        self.node.groups().get(&shard).ok_or_else(|| ApiError::not_found(format!("shard {shard}")))
    }

    pub(crate) fn group_of(&self, session: SessionId) -> Result<&Group> {
        if session.region() != self.node.identity().region {
            return Err(ApiError::not_found(format!("session {session}")));
        }
        self.group(session.shard()).map_err(|_| ApiError::not_found(format!("session {session}")))
    }

    /// Proposes a command, retrying through elections. This is safe because all ids are minted before the command
    /// is proposed.
    pub(crate) async fn propose(&self, group: &Group, command: Command) -> Result<Outcome> {
        match self.propose_any(group, command).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(outcome),
        }
    }

    /// Like `propose`, but returns refusals as outcomes.
    pub(crate) fn propose_any<'a>(
        &'a self,
        group: &'a Group,
        command: Command,
    ) -> impl Future<Output = Result<Outcome>> + 'a {
        // An `async fn` would hold a second copy of the command in the future of every start.
        self.node.propose(group, command).map_err(errors::request)
    }

    /// Refuses a request that the shard's feature level does not include. `what` begins the error.
    pub(crate) async fn check_level(&self, group: &Group, needed: u32, what: &str) -> Result<()> {
        let is_reached = self.node.reaches_level(group, needed).await.map_err(errors::request)?;
        if is_reached { Ok(()) } else { Err(ApiError::needs_level(what)) }
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.node.election_timeout()
    }

    pub(crate) async fn read(&self, group: &Group) -> Result<()> {
        self.node.read(group).await.map_err(errors::request)
    }

    /// Catches up with all shards, and returns when the first of them began its ledger.
    ///
    /// # Errors
    ///
    /// A shard cannot be read, or keeps no ledger at its feature level.
    pub async fn read_ledger_start(&self) -> Result<Timestamp> {
        let starts = self.node.groups().values().map(|group| async move {
            self.read(group).await?;
            let view = group.latest();
            let head = machine::ledger::read_head(&view);
            view.check().map_err(errors::storage)?;
            head.map(|head| head.since).ok_or_else(api::cost::no_ledger)
        });
        Ok(try_join_all(starts).await?.into_iter().min().unwrap_or_default())
    }

    pub(crate) fn shard_of(&self, hash: u128) -> ShardId {
        ShardId(u16::try_from(hash % u128::from(self.node.identity().shards)).unwrap_or(0))
    }

    /// A page of what a tenant has under names, from all shards: what follows `after`, sorted by name. Also returns the
    /// last name, if there is more.
    pub(crate) async fn page_by_name<T>(
        &self,
        key: impl Fn(String, String) -> Key,
        tenant: &str,
        (after, limit): (Option<&str>, usize),
        read: impl Fn(&View<'_>, (Key, Row)) -> Option<(String, T)>,
    ) -> Result<(Vec<T>, Option<String>)> {
        let from = after.map_or_else(String::new, |after| format!("{after}\0"));
        let (from, to) = (key(tenant.to_owned(), from), key(format!("{tenant}\0"), String::new()));
        let mut found = Vec::new();
        for group in self.node.groups().values() {
            self.read(group).await?;
            let view = group.view();
            found.extend(view.scan(&from, &to, limit + 1).into_iter().filter_map(|row| read(&view, row)));
            view.check().map_err(errors::storage)?;
        }
        found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let last = found.get(limit).and_then(|_| found.get(limit - 1)).map(|(name, _)| name.clone());
        Ok((found.into_iter().take(limit).map(|(_, of)| of).collect(), last))
    }
}
