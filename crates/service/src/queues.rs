//! The workers and queues of a tenant, from all nodes, and the limits of queues.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use api::{
    ApiError, Result, error,
    paging::Paging,
    queues::{Queue, QueueList, SetQueueRequest, Worker, WorkerList},
};
use consensus::Group;
use ids::{SessionId, ShardId};
use machine::{Command, Key, NodeKind, QueueLimit, Read, limits::NAME_BYTES_MAX};
use tokio::time::{Instant, sleep};
use workers::{Listing, QueueKey, STRANDED_MAX, TaskId, WorkerEntry, Workers};

use crate::{demand, errors, shards::Shards, world};

/// How long a scrape waits for the queues of other nodes. A silent node must not cost the others their metrics.
const DEMAND_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a list of queues waits for the leaders of all shards, and the pause between two looks.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const LEADER_POLL: Duration = Duration::from_millis(100);

/// The queue of each task that is the tenant's, and whether its step has been dispatched again since.
fn queues_of(group: &Group, tenant: &str, tasks: &[TaskId]) -> Result<Vec<Option<(String, bool)>>> {
    let view = group.latest();
    if !group.is_hosted() {
        let rows =
            tasks.iter().flat_map(|task| [Key::Session(task.session), Key::Step(task.session, task.step)]);
        view.prefetch(&rows.collect::<Vec<_>>());
        let sessions = tasks.iter().map_while(|task| view.session(task.session));
        let definitions: BTreeSet<_> = sessions.map(|session| session.definition).collect();
        view.prefetch(&definitions.into_iter().map(Key::Definition).collect::<Vec<_>>());
    }
    let mut queues = Vec::with_capacity(tasks.len());
    for task in tasks {
        queues.push(queue_of(&view, tenant, task));
        view.check().map_err(errors::storage)?;
    }
    Ok(queues)
}

fn queue_of(view: &impl Read, tenant: &str, task: &TaskId) -> Option<(String, bool)> {
    let session = view.session(task.session).filter(|session| session.tenant == tenant)?;
    let definition = view.definition(session.definition)?;
    let NodeKind::Task { queue } = &definition.nodes.get(usize::from(task.step.node))?.kind else {
        return None;
    };
    let is_over = view.step(task.session, task.step).is_some_and(|row| row.dispatch.0 > task.dispatch.0);
    Some((queue.clone(), is_over))
}

/// Lists workers and queues, and limits queues.
#[derive(Debug)]
pub struct Queues {
    pub(crate) shards: Shards,
    workers: Arc<Workers>,
}

impl Queues {
    /// Creates the service.
    #[must_use]
    pub fn new(shards: Shards, workers: Arc<Workers>) -> Self {
        Self { shards, workers }
    }

    /// The workers and tasks of this node.
    #[must_use]
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// Checks the queues of the tasks that a connecting worker says it holds. Otherwise it could take over a task of
    /// any queue of its tenant by naming it.
    ///
    /// # Errors
    ///
    /// `check` refuses the queue of a task that is not over, or a shard cannot be read.
    pub async fn check_held(
        &self,
        tenant: &str,
        tasks: &[TaskId],
        check: impl Fn(&str) -> Result<()>,
    ) -> Result<()> {
        let mut by_shard: BTreeMap<ShardId, Vec<TaskId>> = BTreeMap::new();
        for task in tasks {
            by_shard.entry(self.shards.group_of(task.session)?.shard()).or_default().push(*task);
        }
        for (shard, tasks) in &by_shard {
            let group = self.shards.group(*shard)?;
            // A worker that reconnects during an election must not have to wait for it.
            let is_allowed = |of: &Option<(String, bool)>| of.as_ref().is_some_and(|of| check(&of.0).is_ok());
            if queues_of(group, tenant, tasks)?.iter().all(is_allowed) {
                continue;
            }
            self.shards.read(group).await?;
            for (queue, is_over) in queues_of(group, tenant, tasks)?.into_iter().flatten() {
                // The leader revokes a task that is over. A correction may have moved its step to another queue.
                if !is_over {
                    check(&queue)?;
                }
            }
        }
        Ok(())
    }

    /// Lists the tenant's workers at every node that responds.
    pub async fn list_workers(&self, tenant: &str, paging: &Paging) -> WorkerList {
        let mut workers = Vec::new();
        let (listings, nodes_missing) = self.workers.list(None).await;
        for (node, listing) in listings {
            for worker in listing.workers.into_iter().filter(|worker| worker.tenant == tenant) {
                let WorkerEntry { name, queues, capacity, busy, silent_ms, version, .. } = worker;
                workers.push(Worker {
                    name,
                    silent_ms,
                    queues,
                    capacity,
                    busy,
                    version,
                    node: node.0,
                    region: None,
                });
            }
        }
        let (workers, next_cursor) = paging.select(workers);
        WorkerList { workers, next_cursor, nodes_missing, missing_regions: Vec::new() }
    }

    /// Lists the queues of the tenant that have workers, tasks or a limit, with the stranded sessions that follow
    /// `after`.
    ///
    /// # Errors
    ///
    /// The limits cannot be read, or a shard has no leader although all nodes respond.
    pub async fn list(&self, tenant: &str, paging: &Paging, after: Option<SessionId>) -> Result<QueueList> {
        let mut queues: BTreeMap<String, Queue> = BTreeMap::new();
        let (listings, nodes_missing) = self.listings(after).await?;
        for listing in listings {
            for entry in listing.queues.into_iter().filter(|entry| entry.tenant == tenant) {
                let queue = queues.entry(entry.queue).or_default();
                queue.waiting += entry.waiting;
                queue.running += entry.running;
                let stranded = entry.stranded.unwrap_or_default();
                let next_cursor = stranded.last().filter(|_| stranded.len() >= STRANDED_MAX).cloned();
                let pinned = stranded.iter().filter(|_| !entry.version.is_empty());
                queue.missing_versions.extend(pinned.map(|session| (session.clone(), entry.version.clone())));
                queue.add_stranded(stranded, next_cursor);
            }
            for worker in listing.workers.into_iter().filter(|worker| worker.tenant == tenant) {
                for name in worker.queues {
                    let queue = queues.entry(name).or_default();
                    queue.workers += 1;
                    queue.slots += u64::from(worker.capacity);
                }
            }
        }
        for (key, limit) in self.queue_limits(Some(tenant))? {
            let shares = self.workers.shares();
            let elsewhere = shares.are_in_effect().then(|| shares.elsewhere(&key.resource()).unwrap_or(0));
            let queue = queues.entry(key.queue).or_default();
            queue.running += elsewhere.unwrap_or(0);
            queue.running_elsewhere = elsewhere;
            queue.limit = Some(limit.tasks);
            queue.per_ms = (limit.per_ms > 0).then_some(limit.per_ms);
        }
        let (queues, next_cursor) =
            paging.select(queues.into_iter().map(|(name, queue)| Queue { queue: name, ..queue }));
        Ok(QueueList { queues, next_cursor, nodes_missing, missing_regions: Vec::new() })
    }

    /// What the nodes list, and the numbers of the silent ones. Without any of those, the list has to be whole, so this
    /// waits for shards that are between two leaders.
    async fn listings(&self, after: Option<SessionId>) -> Result<(Vec<Listing>, Vec<u64>)> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let (listings, nodes_missing) = self.workers.list(after).await;
            let listings: Vec<Listing> = listings.into_iter().map(|(_, listing)| listing).collect();
            let is_listed = |shard: ShardId| {
                listings
                    .iter()
                    .any(|listing| listing.shards.as_ref().is_none_or(|led| led.contains(&shard.0)))
            };
            let owned = self.shards.node().groups().values().filter(|group| group.is_owned());
            let unlisted = owned.map(Group::shard).find(|shard| !is_listed(*shard));
            let Some(shard) = unlisted.filter(|_| nodes_missing.is_empty()) else {
                return Ok((listings, nodes_missing));
            };
            if Instant::now() >= deadline {
                let detail = format!("no leader has loaded the tasks of shard {shard}; retry the request");
                return Err(ApiError::new(error::UNAVAILABLE, detail));
            }
            sleep(LEADER_POLL).await;
        }
    }

    /// How many workers each queue of every tenant needs in the whole cluster. Empty if the limits cannot be read.
    pub async fn desired_workers(&self) -> Vec<(QueueKey, u64)> {
        let listings = self.workers.list_within(DEMAND_TIMEOUT).await.into_iter().map(|(_, listing)| listing);
        let Ok(limits) = self.queue_limits(None) else { return Vec::new() };
        let limits = limits.into_iter().map(|(key, limit)| (key, limit.tasks)).collect();
        demand::desired_workers(listings, &limits)
    }

    /// Sets or removes the limit of a queue.
    ///
    /// # Errors
    ///
    /// The request is invalid, or cannot be committed.
    pub async fn limit_queue(&self, tenant: String, queue: String, request: &SetQueueRequest) -> Result<()> {
        if queue.len() > NAME_BYTES_MAX {
            let detail = format!("name: expected at most {NAME_BYTES_MAX} bytes, found {}", queue.len());
            return Err(ApiError::invalid(detail));
        }
        let command = || {
            let before = self.queue_limits(Some(&tenant))?.into_iter().find(|(key, _)| key.queue == queue);
            let limit = request.queue_limit(before.map(|(_, limit)| limit))?;
            Ok(Command::LimitQueue { tenant: tenant.clone(), queue: queue.clone(), limit })
        };
        world::change(&self.shards, command).await
    }

    /// The limits of one tenant's queues or of all, as this node has them.
    fn queue_limits(&self, tenant: Option<&str>) -> Result<Vec<(QueueKey, QueueLimit)>> {
        let view = self.shards.group(ShardId(0))?.latest();
        let limits = machine::queue_limits(&view, tenant);
        view.check().map_err(errors::storage)?;
        Ok(limits.into_iter().map(|(tenant, queue, limit)| (QueueKey::new(tenant, queue), limit)).collect())
    }
}
