//! Announcements from the nodes that workers are connected to, and timeouts of silent nodes.

use std::{sync::Arc, time::Duration};

use hashbrown::HashMap;
use ids::{NodeId, Position, ShardId};
use machine::{QueueLimit, Read as _};
use proto::peer;
use tokio::time::Instant;

use super::{Ended, Heartbeat, Key, Leased, Matching, State};
use crate::{QueueKey, TaskId};

/// Interval between checks for silent nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// By how many tasks of a queue its workers may be ahead of the commits.
const RELEASED_MAX: u32 = 16;

/// The worker slots of a queue on one node, as this leader knows them.
#[derive(Default)]
pub(super) struct NodeSlots {
    pub(super) capacity: u32,
    /// Its workers could take more without the limit of the queue.
    pub(super) limited: bool,
    /// How many tasks the rate limit of the queue allowed at the last announcement; `None` without one.
    pub(super) rate_room: Option<u32>,
    /// Of the version that these slots have; 0 for none.
    pub(super) rank: u64,
    /// Slots taken by tasks of this leader.
    pub(super) used: u32,
    /// The node declined a task because tasks of other leaders fill its slots. It then reports free slots,
    /// counted in `credit`.
    pub(super) full: bool,
    pub(super) credit: u32,
    /// A large task was declined. Further ones would probably be read in vain, so until the queue is empty, each
    /// follows one that was accepted.
    is_paced: bool,
}

impl NodeSlots {
    /// Records that a task was declined.
    pub(super) fn decline(&mut self, is_large: bool) {
        (self.full, self.credit) = (true, 0);
        self.is_paced |= is_large;
    }

    /// Records that a task was accepted. Returns whether that lets others follow; small ones double their pace.
    pub(super) fn accept(&mut self, is_large: bool) -> bool {
        if self.is_paced {
            self.credit = self.credit.saturating_add(if is_large { 1 } else { 2 });
        }
        self.is_paced
    }

    /// Tries the node again, as a notice of free slots may have been lost. Under a rate limit it gets no more tasks
    /// than it can take, because declined ones disturb the turns of fairness keys.
    fn reopen(&mut self, has_backlog: bool) {
        self.is_paced &= has_backlog;
        let room = if self.is_paced { Some(1) } else { self.rate_room };
        (self.full, self.credit) = room.map_or((false, 0), |room| (true, room.max(1)));
    }

    pub(super) fn has_free_slot(&self) -> bool {
        self.used < self.capacity && (!self.full || self.credit > 0)
    }
}

/// Frees the slot of a lease that has ended.
pub(super) fn release_slot(state: &mut State, leased: &Leased) {
    let Some(queue) = state.queues.get_mut(&leased.queue) else { return };
    queue.leases = queue.leases.saturating_sub(1);
    if leased.is_released {
        queue.released = queue.released.saturating_sub(1);
    } else if let Some(slots) = queue.nodes.get_mut(&leased.node) {
        slots.used = slots.used.saturating_sub(1);
    }
}

/// Frees the slot of a finished task if others wait for it, so that the worker is not idle during the commit. Returns
/// their queue.
pub(super) fn release_early(state: &mut State, key: Key) -> Option<Arc<QueueKey>> {
    let leased = state.leased.get_mut(&key)?;
    let queue = state.queues.get_mut(&leased.queue)?;
    if queue.entries.is_empty() || queue.released >= RELEASED_MAX {
        return None;
    }
    let slots = queue.nodes.get_mut(&leased.node)?;
    slots.used = slots.used.saturating_sub(1);
    queue.released += 1;
    leased.is_released = true;
    Some(Arc::clone(&leased.queue))
}

impl Matching {
    /// Whether a node has announced itself within the lease of its workers.
    pub(crate) fn hears_from(&self, node: NodeId) -> bool {
        self.state.lock().heartbeats.contains_key(&node)
    }

    /// The limits of queues, and when they were set. `None` if they have not changed, or cannot be read.
    pub(crate) fn limits_after(&self, known: Position) -> Option<(Position, HashMap<QueueKey, QueueLimit>)> {
        let view = self.groups.get(&ShardId(0))?.latest();
        let at = Some(view.shard().limited_at).filter(|at| *at != known)?;
        let limits = machine::queue_limits(&view, None).into_iter();
        view.check().ok()?;
        Some((at, limits.map(|(tenant, queue, limit)| (QueueKey::new(tenant, queue), limit)).collect()))
    }

    /// Handles a node's announcement of its workers, which is also its heartbeat.
    pub(crate) fn announced(self: &Arc<Self>, announce: peer::Announce) {
        let node = NodeId(announce.node);
        let mut state = self.state.lock();
        let heartbeat = Heartbeat { incarnation: announce.incarnation, at: Instant::now() };
        let before = state.heartbeats.insert(node, heartbeat);
        if before.is_some_and(|before| before.incarnation != announce.incarnation) {
            let lost_at = Instant::now() + self.timeouts.reconnect;
            let is_stale =
                |leased: &&mut Leased| leased.node == node && leased.incarnation != announce.incarnation;
            state.leased.values_mut().filter(is_stale).for_each(|leased| leased.lost_at = Some(lost_at));
            state.deadlines.push_back(lost_at);
        }
        let mut capacities: HashMap<Arc<QueueKey>, (u32, bool, Option<u32>, u64)> = HashMap::new();
        for served in announce.queues {
            let key = QueueKey { tenant: served.tenant, queue: served.queue, version: served.version };
            capacities
                .insert(Arc::new(key), (served.capacity, served.limited, served.rate_room, served.rank));
        }
        for (key, queue) in &mut state.queues {
            if let Some(slots) = queue.nodes.get_mut(&node) {
                (slots.capacity, slots.limited, slots.rate_room, slots.rank) =
                    capacities.get(key).copied().unwrap_or_default();
            }
            if queue.entries.is_empty() {
                queue.nodes.retain(|_, slots| slots.capacity > 0 || slots.limited || slots.used > 0);
            }
        }
        state
            .queues
            .retain(|_, queue| !queue.entries.is_empty() || !queue.nodes.is_empty() || queue.leases > 0);
        for (key, capacity) in &capacities {
            let queue = state.queues.entry(Arc::clone(key)).or_default();
            let slots = queue.nodes.entry(node).or_default();
            (slots.capacity, slots.limited, slots.rate_room, slots.rank) = *capacity;
            slots.reopen(!queue.entries.is_empty());
        }
        state.pinned = state.queues.keys().filter(|key| key.is_pinned()).cloned().collect();
        drop(state);
        for queue in capacities.keys() {
            self.start_queued(self.state.lock(), queue);
        }
    }

    /// Handles a notice of free slots from a node that declined a task.
    pub(crate) fn freed(self: &Arc<Self>, free: &peer::Free) {
        let (tenant, version) = (free.tenant.clone(), free.version.clone());
        let queue = Arc::new(QueueKey { tenant, queue: free.queue.clone(), version });
        let mut state = self.state.lock();
        let slots = state.queues.get_mut(&queue).and_then(|queue| queue.nodes.get_mut(&NodeId(free.node)));
        if let Some(slots) = slots.filter(|slots| slots.full) {
            slots.credit = slots.credit.saturating_add(free.slots);
            self.start_queued(state, &queue);
        }
    }

    pub(crate) fn progress(&self, progress: peer::TaskProgress) {
        let Some(id) = progress.id.as_ref().and_then(TaskId::from_message) else { return };
        let mut state = self.state.lock();
        if let Some(leased) = state.leased.get_mut(&(id.session, id.step))
            && leased.dispatch == id.dispatch
        {
            leased.progress = progress.text;
        }
    }
}

/// Ends the leases of silent nodes, and of tasks that no worker claimed in time after a restart of their
/// node.
pub(crate) async fn expire_leases(matching: Arc<Matching>) {
    let mut tick = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tick.tick().await;
        let now = Instant::now();
        let mut state = matching.state.lock();
        let is_silent = |heartbeat: &Heartbeat| now.duration_since(heartbeat.at) > matching.timeouts.lease;
        let silent = state.heartbeats.iter().filter(|(_, heartbeat)| is_silent(heartbeat));
        let gone: Vec<NodeId> = silent.map(|(node, _)| *node).collect();
        for node in &gone {
            tracing::warn!(%node, "node with workers is silent; reassigning its tasks");
            state.heartbeats.remove(node);
            for queue in state.queues.values_mut() {
                queue.nodes.remove(node);
            }
        }
        let passed = state.deadlines.partition_point(|at| *at <= now);
        state.deadlines.drain(..passed);
        if gone.is_empty() && passed == 0 {
            continue;
        }
        for leased in state.leased.values_mut() {
            if gone.contains(&leased.node) || leased.lost_at.is_some_and(|at| at <= now) {
                leased.end(Ended::Lost);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NodeSlots;
    use crate::fixture::{self, Fixture, until};

    #[test]
    fn large_tasks_follow_one_another_after_one_was_declined() {
        let mut slots = NodeSlots { capacity: 100, ..NodeSlots::default() };
        assert!(!slots.accept(true));
        slots.decline(true);
        assert!(!slots.has_free_slot());
        slots.reopen(true);
        assert_eq!((slots.full, slots.credit), (true, 1));
        assert!(slots.accept(true) && slots.credit == 2);
        slots.reopen(false);
        assert!(!slots.full);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_queue_without_workers_drops_recalled_tasks() {
        let fixture = Fixture::start().await;
        let (matching, (queue, rank)) = (&fixture.workers.matching, fixture::queue());
        for unique in 1..=3 {
            let work = fixture.start_task(unique).await;
            assert!(matching.reserve_or_enqueue(&queue, work, &rank).is_none());
            // The first one stays at the front.
            if unique > 1 {
                matching.recall(work.session, work.step);
            }
        }
        assert_eq!(matching.state.lock().queues[&queue].entries.len(), 1);
        matching.stop_leading(fixture.group().shard());
        until("the queue to go", || matching.state.lock().queues.is_empty()).await;
        fixture.stop().await;
    }
}
