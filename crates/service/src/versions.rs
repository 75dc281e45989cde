//! The versions of a tenant's workers, and the sessions that need them.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    ApiError, Result,
    paging::Paging,
    versions::{self, MoveRequest, Moved, NAMED_MAX, VersionList, WorkerVersion},
};
use ids::{SessionId, ShardId};
use machine::{Command, Feature, KnownVersion, NodeKind, VersionPin, VersionUpdate};
use tokio::task::block_in_place;
use workers::Version;

use crate::{Queues, errors, session_store::read_owned};

/// Number of sessions of a version that are counted in each shard.
const COUNTED_MAX: usize = 1_000;

impl Queues {
    /// Gives the version of a connecting worker its rank in each queue. `None` for the empty version.
    ///
    /// # Errors
    ///
    /// The version is invalid, the cluster is being upgraded, or a new version cannot be committed.
    pub async fn register_version(
        &self,
        tenant: &str,
        queues: &[String],
        name: String,
    ) -> Result<Option<Version>> {
        if name.is_empty() {
            return Ok(None);
        }
        versions::check_name(&name)?;
        // Its node pins sessions in any shard.
        for group in self.shards.node().groups().values() {
            let level = Feature::WorkerVersions.level();
            self.shards.check_level(group, level, "a worker with a version needs").await?;
        }
        let read_ranks = || -> Result<BTreeMap<String, u64>> {
            let own = self.known_versions(tenant)?.into_iter().filter(|known| known.version == name);
            Ok(own.map(|known| (known.queue, known.rank)).collect())
        };
        let mut ranks = read_ranks()?;
        if !queues.iter().all(|queue| ranks.contains_key(queue)) {
            let (tenant, queues, version) = (tenant.to_owned(), queues.to_vec(), name.clone());
            let command = Command::Versions(Box::new(VersionUpdate::Register { tenant, queues, version }));
            self.shards.propose(self.shards.group(ShardId(0))?, command).await?;
            ranks = read_ranks()?;
        }
        Ok(Some(Version { name, ranks }))
    }

    /// Lists the versions that have workers, or sessions that have not ended.
    ///
    /// # Errors
    ///
    /// A shard cannot be read. Without it, a version would seem to be needed no more.
    pub async fn list_versions(&self, tenant: &str) -> Result<VersionList> {
        let workers = self.list_workers(tenant, &Paging::default()).await;
        let mut list = VersionList { nodes_missing: workers.nodes_missing, ..VersionList::default() };
        for group in self.shards.read_all().await? {
            let pinned = block_in_place(|| {
                let view = group.view();
                let pinned = machine::pinned_sessions(&view, tenant, COUNTED_MAX + 1);
                view.check().map_err(errors::storage).map(|()| pinned)
            })?;
            for (VersionPin { queue, version }, ids) in pinned {
                let (sessions, has_more) = (ids.len().min(COUNTED_MAX) as u64, ids.len() > COUNTED_MAX);
                let session_ids = ids.iter().take(NAMED_MAX).map(SessionId::to_string).collect();
                list.add(WorkerVersion {
                    queue,
                    version,
                    sessions,
                    has_more,
                    session_ids,
                    ..Default::default()
                });
            }
        }
        let mut taking = BTreeSet::new();
        for worker in workers.workers {
            let Some(version) = worker.version else { continue };
            for queue in worker.queues {
                taking.extend((worker.capacity > 0).then(|| (queue.clone(), version.clone())));
                list.add(WorkerVersion { queue, version: version.clone(), workers: 1, ..Default::default() });
            }
        }
        let known = self.known_versions(tenant)?.into_iter().map(|known| (known.queue, known.version));
        // Of the entries of a queue, the last one stays.
        let newest: BTreeMap<String, String> = known.filter(|pair| taking.contains(pair)).collect();
        for (queue, version) in newest {
            list.add(WorkerVersion { queue, version, is_newest: true, ..Default::default() });
        }
        Ok(list)
    }

    /// Pins a session to another version.
    ///
    /// # Errors
    ///
    /// The session or the version is unknown, or the change cannot be committed.
    pub async fn move_session(&self, tenant: &str, id: SessionId, request: MoveRequest) -> Result<Moved> {
        let (MoveRequest { to, queue }, group) = (request, self.shards.group_of(id)?);
        self.shards
            .check_level(group, Feature::WorkerVersions.level(), "a move to another version needs")
            .await?;
        self.shards.read(group).await?;
        self.shards.read(self.shards.group(ShardId(0))?).await?;
        let (row, definition) = read_owned(group, tenant, id)?;
        let used = definition.nodes.iter().filter_map(|node| match &node.kind {
            NodeKind::Task { queue } => Some(queue),
            _ => None,
        });
        // After a correction, a session may have pins for queues that its workflow no longer has.
        let mut queues: BTreeSet<&String> = used.chain(row.pins.iter().map(|pin| &pin.queue)).collect();
        queues.retain(|used| queue.as_ref().is_none_or(|wanted| wanted == *used));
        if queues.is_empty() {
            let place = queue.map(|queue| format!(" in the queue `{queue}`")).unwrap_or_default();
            return Err(ApiError::invalid(format!("the workflow of session {id} has no task{place}")));
        }
        let mut known = self.known_versions(tenant)?;
        known.retain(|known| queues.contains(&known.queue));
        queues
            .retain(|queue| to.is_empty() || known.iter().any(|of| of.queue == **queue && of.version == to));
        if queues.is_empty() {
            let latest = known.last().map(|of| format!(", such as `{}`", of.version)).unwrap_or_default();
            return Err(ApiError::invalid(format!(
                "to: no worker of the session's queues has had that version; start one, or name another{latest}"
            )));
        }
        let update =
            VersionUpdate::Move { session: id, queues: queues.into_iter().cloned().collect(), version: to };
        self.shards.propose(group, Command::Versions(Box::new(update))).await?;
        self.shards.read(group).await?;
        let (row, _) = read_owned(group, tenant, id)?;
        Ok(Moved { versions: row.pins.iter().map(|pin| (pin.queue.clone(), pin.version.clone())).collect() })
    }

    /// As this node has them.
    fn known_versions(&self, tenant: &str) -> Result<Vec<KnownVersion>> {
        let view = self.shards.group(ShardId(0))?.latest();
        let known = machine::known_versions(&view, tenant);
        view.check().map_err(errors::storage)?;
        Ok(known)
    }
}
