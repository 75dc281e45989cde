//! The node's part: the workers that are connected to this node.
//!
//! A [`Connection`] belongs to one worker. The registry records the connected workers and their tasks. This
//! module communicates with the leaders of shards.

mod connection;
mod delivery;
mod journal;
mod limits;
mod meter;
mod output;
mod pins;
mod registry;
mod shares;

use std::{
    collections::HashSet,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use consensus::Peers;
use ids::{NodeId, Position, ShardId};
use machine::limits::LARGE_VALUE_BYTES_MAX;
use offload::offload;
use parking_lot::Mutex;
use proto::{
    api::{self, TaskFailure, saved_result},
    peer::{self, answer, question},
};
use tokio::{sync::Notify, time::Instant};

pub use self::connection::{Connection, Hello, ToWorker, Version};
use self::registry::{Loss, Registry, Served, WaitingLeader};
pub(super) use self::{limits::share_limits, pins::pin_sessions};
use crate::{
    Assignment, Matching, QueueKey, TaskId, Timeouts, WorkerEntry,
    delivery::LocalPool as _,
    request::{request, request_leader},
};

/// Interval between announcements of this node's workers.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks for silent workers.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Pause before a retry when a leader was not reachable.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The workers that are connected to this node.
pub struct Pool {
    peers: Peers,
    matching: OnceLock<Weak<Matching>>,
    timeouts: Timeouts,
    incarnation: u64,
    started: Instant,
    registry: Mutex<Registry>,
    /// When the limits of queues that the registry has were set.
    limited_at: Mutex<Position>,
    region_shares: Arc<::shares::Shares>,
    changed: Notify,
    has_unpinned: Notify,
    outboxes: Mutex<output::Outboxes>,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("incarnation", &self.incarnation).finish_non_exhaustive()
    }
}

impl Pool {
    pub(super) fn new(peers: Peers, timeouts: Timeouts, region_shares: Arc<::shares::Shares>) -> Self {
        Self {
            peers,
            matching: OnceLock::new(),
            timeouts,
            incarnation: rand::random_range(1..=u64::MAX),
            started: Instant::now(),
            registry: Mutex::default(),
            limited_at: Mutex::default(),
            region_shares,
            changed: Notify::new(),
            has_unpinned: Notify::new(),
            outboxes: Mutex::default(),
        }
    }

    /// Timeouts for workers and the nodes they are connected to.
    #[must_use]
    pub fn timeouts(&self) -> Timeouts {
        self.timeouts
    }

    /// Claims the tasks of a reconnected worker from the shard's leader, and revokes those that it may not
    /// keep.
    async fn claim_tasks(self: Arc<Self>, shard: ShardId, tasks: Vec<TaskId>, tenant: Arc<str>) {
        loop {
            let body = question::Body::Present(self.tasks(&tasks, &tenant));
            if let Ok(answer::Body::Kept(kept)) = request_leader(&self.peers, shard, body).await {
                for (id, queue) in kept.tasks.iter().filter_map(TaskId::from_message).zip(&kept.queues) {
                    self.registry.lock().set_queue(id, queue);
                }
                let kept: HashSet<TaskId> = kept.tasks.iter().filter_map(TaskId::from_message).collect();
                for task in tasks.iter().filter(|task| !kept.contains(task)) {
                    // The outcome of a finished task is delivered separately.
                    let is_unfinished = self.registry.lock().is_unfinished(*task);
                    if is_unfinished {
                        self.revoke_task(*task);
                    }
                }
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            if !self.registry.lock().has_any(&tasks) {
                return;
            }
        }
    }

    fn tasks(&self, tasks: &[TaskId], tenant: &str) -> peer::Tasks {
        peer::Tasks {
            tasks: tasks.iter().map(|task| task.message()).collect(),
            node: self.peers.me().0,
            incarnation: self.incarnation,
            tenant: tenant.to_owned(),
            ..peer::Tasks::default()
        }
    }

    /// Handles a task that a shard's leader on another node offers.
    pub(super) fn offered(&self, offer: peer::Offer) -> peer::Offered {
        let Some(id) = offer.id.as_ref().and_then(TaskId::from_message) else {
            return peer::Offered::default();
        };
        let assignment = Assignment {
            id,
            queue: Arc::new(QueueKey { tenant: offer.tenant, queue: offer.queue, version: offer.version }),
            path: offer.path,
            // A leader of release 0.4 sends none.
            idempotency_key: offer
                .idempotency_key
                .unwrap_or_else(|| crate::numbered_key(id.session, id.step, offer.renewal)),
            attempt: offer.attempt,
            input: offer.input,
            timeout_ms: offer.timeout_ms,
            traceparent: offer.traceparent,
            saved: offer.saved,
            journal: offer.journal,
            renewal: offer.renewal,
            resources: offer.resources,
            is_trial: offer.trial,
        };
        let worker = self.assign(Box::new(assignment), NodeId(offer.from), offer.more);
        peer::Offered { worker: worker.as_deref().unwrap_or_default().to_owned() }
    }

    /// The tasks of a shard that this node's workers have.
    pub(super) fn tasks_of_shard(&self, shard: u32) -> peer::InHand {
        let (registry, uptime) = (self.registry.lock(), self.started.elapsed());
        let settled = registry.last_orphaned(shard).map_or(uptime, |ago| ago.min(uptime));
        peer::InHand {
            tasks: registry.of_shard(shard).map(|id| id.message()).collect(),
            incarnation: self.incarnation,
            uptime_ms: u64::try_from(settled.as_millis()).unwrap_or(u64::MAX),
        }
    }

    pub(super) fn revoke(self: &Arc<Self>, id: &peer::TaskId) {
        if let Some(id) = TaskId::from_message(id) {
            self.revoke_task(id);
        }
    }

    /// Revokes a task from its worker.
    fn revoke_task(self: &Arc<Self>, id: TaskId) {
        let freed = self.registry.lock().remove_task(id, ToWorker::Revoked(id));
        self.notify_leaders(freed);
    }

    fn notify_leaders(&self, freed: impl IntoIterator<Item = WaitingLeader>) {
        for leader in freed {
            self.notify_leader(leader, 1);
        }
    }

    fn notify_leader(&self, (node, queue): WaitingLeader, slots: u32) {
        let (QueueKey { tenant, queue, version }, peers) = (QueueKey::clone(&queue), self.peers.clone());
        let free = peer::Free { tenant, queue, version, slots, node: peers.me().0 };
        tokio::spawn(async move {
            // If this is lost, the next announcement has the same effect.
            let _ = request(&peers, node, question::Body::Free(free)).await;
        });
    }

    /// Reports to a shard's leader that no worker has these tasks any more.
    async fn report_lost(self: Arc<Self>, Loss { shard, tenant, handed_back }: Loss, tasks: Vec<TaskId>) {
        let body = question::Body::Lost(peer::Tasks { handed_back, ..self.tasks(&tasks, &tenant) });
        let is_known = matches!(request_leader(&self.peers, shard, body).await, Ok(answer::Body::Done(_)));
        let back = self.registry.lock().reported(tasks, is_known);
        if !back.is_empty() {
            self.claim_tasks(shard, back, tenant).await;
        }
    }

    /// Has a task's leader save results, across leader changes, and tells the worker.
    async fn save(self: Arc<Self>, worker: u64, id: TaskId, tenant: String, mut save: api::Save) {
        let lengths = save.results.iter().map(|saved| match &saved.result {
            Some(saved_result::Result::OutputJson(json)) => json.len(),
            _ => 0,
        });
        let longest = lengths.max().unwrap_or(0);
        let too_large = oversize(("result_too_large", "a result"), longest);
        if too_large.is_some() {
            // The leader refuses parts without results, and counts their calls of models.
            save.results.iter_mut().for_each(|saved| saved.result = None);
        }
        let saved = loop {
            match self.save_at_leader(id, &tenant, offload(longest, || save.clone())).await {
                Some(saved) => break api::Saved { refused: too_large.or(saved.refused), ..saved },
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
            // Without its worker, nobody waits for the answer. The worker asks again wherever it connects next.
            let registry = self.registry.lock();
            if !(registry.has(worker, id) || has_usage(&save) && registry.is_connected(worker)) {
                return;
            }
        };
        self.registry.lock().send(Some(worker), ToWorker::Saved(saved));
    }

    async fn save_at_leader(&self, id: TaskId, tenant: &str, save: api::Save) -> Option<api::Saved> {
        let leader = self.peers.leader(id.session.shard())?;
        if leader == self.peers.me() {
            return self.matching.get()?.upgrade()?.save(id, tenant, save).await;
        }
        let (id, tenant, save) = (Some(id.message()), tenant.to_owned(), Some(save));
        match request(&self.peers, leader, question::Body::Save(peer::Save { id, tenant, save })).await {
            Ok(answer::Body::Saved(saved)) => Some(saved),
            _ => None,
        }
    }

    /// Connects this part to the leader's part of the same node.
    pub(super) fn connect_matching(&self, matching: &Arc<Matching>) {
        // Set once, by the code that creates both parts.
        let _ = self.matching.set(Arc::downgrade(matching));
    }

    /// Tells all workers to connect to other nodes, and accepts no new ones.
    pub fn leave(&self) {
        self.registry.lock().leave();
    }

    /// Number of connected workers.
    pub(super) fn len(&self) -> usize {
        self.registry.lock().len()
    }

    /// Number of a tenant's workers that are connected.
    pub(super) fn count(&self, tenant: &str) -> u64 {
        self.registry.lock().count(tenant)
    }

    /// The connected workers, human-readable.
    pub(super) fn list(&self) -> Vec<WorkerEntry> {
        self.registry.lock().list()
    }
}

/// Whether any of these parts has called a model.
fn has_usage(save: &api::Save) -> bool {
    save.results.iter().any(|saved| saved.part.as_ref().is_some_and(|part| part.usage.is_some()))
}

/// The failure for a value that is too large, if it is. Such a value is not sent to the leader.
fn oversize((code, what): (&str, &str), len: usize) -> Option<TaskFailure> {
    (len > LARGE_VALUE_BYTES_MAX).then(|| TaskFailure {
        code: code.to_owned(),
        message: format!("{what} has {len} bytes, the limit is {LARGE_VALUE_BYTES_MAX}"),
        permanent: true,
    })
}

/// Announces this node's workers to every node, periodically and whenever they change.
pub(super) async fn announce(pool: Arc<Pool>) {
    let mut tick = tokio::time::interval(ANNOUNCE_INTERVAL);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = pool.changed.notified() => {}
        }
        let announce = {
            let registry = pool.registry.lock();
            let lines = registry.queues().flat_map(|queue| registry.served(queue));
            let queues = lines.map(|Served { line, slots, rank }| {
                let share = registry.shares.get(&*line.whole());
                let capacity = share.map_or(slots, |share| share.allowed().min(slots));
                let (limited, rate_room) = (capacity < slots, share.and_then(shares::Share::rate_room));
                let QueueKey { tenant, queue, version } = line;
                peer::announce::Queue { tenant, queue, capacity, limited, rate_room, version, rank }
            });
            let queues = queues.collect();
            peer::Announce { node: pool.peers.me().0, incarnation: pool.incarnation, queues }
        };
        for node in pool.peers.nodes() {
            let (peers, body) = (pool.peers.clone(), question::Body::Announce(announce.clone()));
            tokio::spawn(async move {
                // Repeated within a second.
                let _ = request(&peers, node, body).await;
            });
        }
    }
}

/// Removes silent workers, and tells leaders about lost tasks and about room under rate limits.
pub(super) async fn expire_workers(pool: Arc<Pool>) {
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let mut registry = pool.registry.lock();
        for worker in registry.remove_silent(pool.timeouts.lease) {
            tracing::warn!(worker, "worker is silent; reassigning its tasks");
            pool.changed.notify_one();
        }
        let lost = registry.take_lost(pool.timeouts.reconnect);
        let freed = registry.expire_starts();
        drop(registry);
        for (leader, slots) in freed {
            pool.notify_leader(leader, slots);
        }
        for (loss, tasks) in lost {
            tokio::spawn(Arc::clone(&pool).report_lost(loss, tasks));
        }
    }
}
