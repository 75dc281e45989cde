//! The shards of a node, as every service reads and changes them.

use std::{sync::Arc, time::Duration};

use api::{ApiError, Result, error};
use consensus::{Copied, Group, Node};
use futures_util::{
    TryFutureExt as _,
    future::{Either, try_join_all},
};
use ids::{SessionId, ShardId, Timestamp};
use machine::{Command, Key, Outcome, Row, ScheduleUpdate};
use mesh::Mesh;
use storage::View;

use crate::{errors, pages};

/// How long a request waits for another cluster.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);

/// Finds shards, proposes to them and reads them, with the errors of the API. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Shards {
    node: Arc<Node>,
    mesh: Option<Arc<Mesh>>,
}

impl Shards {
    /// The shards of a node.
    #[must_use]
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, mesh: None }
    }

    /// The same shards, in a world with other regions.
    #[must_use]
    pub fn with_mesh(self, mesh: Option<Arc<Mesh>>) -> Self {
        Self { mesh, ..self }
    }

    /// The other regions, if the node knows any.
    #[must_use]
    pub fn mesh(&self) -> Option<&Arc<Mesh>> {
        self.mesh.as_ref()
    }

    /// The node that has these replicas.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn group(&self, shard: ShardId) -> Result<&Group> {
        self.node.groups().get(&shard).ok_or_else(|| self.unknown(shard, format!("shard {shard}")))
    }

    /// The error for something in a shard that this node does not know.
    fn unknown(&self, shard: ShardId, what: String) -> ApiError {
        if self.node.may_lack_shards() {
            return errors::storage(storage::Error::Unreachable { shard });
        }
        ApiError::not_found(what)
    }

    pub(crate) fn group_of(&self, session: SessionId) -> Result<&Group> {
        if session.region() != self.node.identity().region {
            return Err(ApiError::not_found(format!("session {session}")));
        }
        let shard = session.shard();
        self.node.groups().get(&shard).ok_or_else(|| self.unknown(shard, format!("session {session}")))
    }

    /// Proposes a command, retrying through elections. This is safe because all ids are minted before the command
    /// is proposed. Returns once another cluster has the command, unless that is left to its session.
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
        let waits = group.has_copies() && needs_copy(&command);
        // An `async fn` would hold a second copy of the command in the future of every start.
        self.node.propose(group, command).map_err(errors::request).and_then(move |outcome| match waits {
            true => Either::Left(Box::pin(self.until_copied(group).map_ok(|()| outcome))),
            false => Either::Right(std::future::ready(Ok(outcome))),
        })
    }

    /// Waits until another cluster has all that this node knows of a shard, if the shard is protected. Call it last:
    /// the response must not contain anything newer.
    pub(crate) async fn until_copied(&self, group: &Group) -> Result<()> {
        if group.is_protected() {
            in_time(group.until_copied(Timestamp(u64::MAX))).await?;
        }
        Ok(())
    }

    /// Like [`Self::until_copied`], for all shards.
    pub(crate) async fn until_all_copied(&self) -> Result<()> {
        try_join_all(self.node.groups().values().map(|group| self.until_copied(group))).await.map(drop)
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

    /// Catches up with all shards, also with those that were just appended.
    pub(crate) async fn read_all(&self) -> Result<Vec<&Group>> {
        self.node.read_all().await.map_err(errors::request)
    }

    /// Catches up with all shards, and returns when the first of them began its ledger.
    ///
    /// # Errors
    ///
    /// A shard cannot be read, or keeps no ledger at its feature level.
    pub async fn read_ledger_start(&self) -> Result<Timestamp> {
        // An appended shard begins its ledger later than the others, with its first entry.
        let key_shards = usize::from(self.node.identity().shards);
        let starts = self.read_all().await?.into_iter().take(key_shards).map(|group| {
            let view = group.latest();
            let head = machine::ledger::read_head(&view);
            view.check().map_err(errors::storage)?;
            head.map(|head| head.since).ok_or_else(api::cost::no_ledger)
        });
        Ok(starts.collect::<Result<Vec<_>>>()?.into_iter().min().unwrap_or_default())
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
        let views: Vec<View<'_>> = self.read_all().await?.into_iter().map(Group::view).collect();
        let page = pages::merged(&views, pages::names_after(key, tenant, after), limit, read);
        views.iter().try_for_each(View::check).map_err(errors::storage)?;
        Ok(page)
    }
}

/// Whether the proposer of a command waits for another cluster. A command that is not listed does.
fn needs_copy(command: &Command) -> bool {
    !matches!(
        command.without_name(),
        // The durability of the session decides.
        Command::StartSession(_)
            | Command::PutDefinition(_)
            | Command::ClaimKey { .. }
            | Command::Signal { .. }
            | Command::Approve { .. }
            | Command::Cancel { .. }
            | Command::Retry { .. }
            | Command::Resume(_)
            | Command::Correct { .. }
            | Command::Import { .. }
            | Command::ImportSession { .. }
            | Command::Once { .. }
            | Command::Schedule { update: ScheduleUpdate::Fire { .. }, .. }
            // These have to work while no other cluster answers.
            | Command::SetDegraded(_)
            | Command::Audit(_)
            // A new owner proposes these again.
            | Command::FireTimers
            | Command::Tally
            | Command::SetArchiving(_)
            | Command::Archived(_)
    )
}

/// Limits a wait for another cluster, and fails unless the request may be answered.
pub(crate) async fn in_time(wait: impl Future<Output = Copied>) -> Result<Copied> {
    let detail = match tokio::time::timeout(COPY_TIMEOUT, wait).await {
        Ok(copied) if copied.may_proceed() => return Ok(copied),
        Ok(_) => "this cluster may have been replaced as the owner of the sessions",
        Err(_) => "no other cluster has confirmed the latest state: see `orchestra standby status`",
    };
    Err(ApiError::new(error::NOT_COPIED, detail))
}
