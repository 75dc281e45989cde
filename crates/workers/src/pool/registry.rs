//! The workers connected to this node and their tasks: the bookkeeping, without the network.

mod held;
mod versions;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use hashbrown::{HashMap, HashSet};
use headroom::Lease;
use ids::{NodeId, ShardId};
use machine::QueueLimit;
use tokio::{sync::mpsc, time::Instant};

use self::held::HeldTask;
pub(super) use self::versions::{Served, Unpinned};
use super::{
    super::{Assignment, QueueKey, TaskId, WorkerEntry, unsent::Unsent},
    Hello, ToWorker,
    shares::{Share, Shares},
};

/// Capacity of a worker's message channel beyond two messages per task.
const SPARE_MESSAGES: usize = 1_024;

/// A leader that waits for a free slot, and the line it has tasks in.
pub(super) type WaitingLeader = (NodeId, Arc<QueueKey>);

#[derive(Default)]
pub(super) struct Registry {
    workers: HashMap<u64, Worker>,
    /// The workers by tenant and instance.
    instances: HashMap<(Arc<str>, String), u64>,
    last_worker: u64,
    queues: HashMap<Arc<QueueKey>, QueueState>,
    tasks: HashMap<TaskId, HeldTask>,
    /// The tasks without a worker.
    orphans: BTreeSet<TaskId>,
    pub(super) shares: Shares,
    pub(super) unpinned: Vec<Unpinned>,
    leaving: bool,
}

struct Worker {
    hello: Hello,
    queues: Vec<Arc<QueueKey>>,
    /// The tasks that name it as their worker.
    tasks: HashSet<TaskId>,
    busy: u32,
    messages: mpsc::Sender<ToWorker>,
    unsent: Unsent,
    last_seen: Instant,
}

#[derive(Default)]
struct QueueState {
    workers: BTreeSet<u64>,
    /// Includes all workers with a free slot. A full one leaves when its turn comes, so it is passed over only once.
    candidates: BTreeSet<u64>,
    /// The worker that had the last turn (round robin).
    last_turn: u64,
    /// Leaders to notify of free slots, in the order of their requests.
    waiting_leaders: VecDeque<WaitingLeader>,
    /// The highest rank of the versions of its workers that take tasks.
    newest: u64,
    /// The ranks of the versions that could use a share of its limit; `None` for all.
    wanted: Option<BTreeSet<u64>>,
}

/// Tasks without a worker that are reported to their leader together.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Loss {
    pub(super) shard: ShardId,
    pub(super) tenant: Arc<str>,
    pub(super) handed_back: bool,
}

/// A worker that was added.
pub(super) struct Added {
    pub(super) worker: u64,
    pub(super) messages: mpsc::Receiver<ToWorker>,
    /// The tasks that it reports, except those of other tenants.
    pub(super) tasks: HashMap<ShardId, Vec<TaskId>>,
}

impl Registry {
    /// Adds a worker; `None` if no more are accepted.
    pub(super) fn add(&mut self, hello: Hello) -> Option<Added> {
        if self.leaving {
            return None;
        }
        // Drop an older connection of the same worker, which broke unnoticed.
        let instance = (Arc::clone(&hello.tenant), hello.instance.clone());
        if let Some(before) = self.instances.get(&instance).copied() {
            self.remove(before, false);
        }
        self.last_worker += 1;
        let worker = self.last_worker;
        self.instances.insert(instance, worker);
        let (sender, messages) =
            mpsc::channel(2 * (hello.capacity as usize + hello.tasks.len()) + SPARE_MESSAGES);
        let queues: BTreeSet<&String> = hello.queues.iter().collect();
        let key = |queue: &String| Arc::new(QueueKey::new(hello.tenant.to_string(), queue.clone()));
        let queues: Vec<Arc<QueueKey>> = queues.into_iter().map(key).collect();
        for queue in &queues {
            self.queues.entry(Arc::clone(queue)).or_default().workers.insert(worker);
        }
        let mut tasks: HashMap<ShardId, Vec<TaskId>> = HashMap::new();
        let mut busy = 0;
        for task in &hello.tasks {
            let held =
                self.tasks.entry(*task).or_insert_with(|| HeldTask::new(&hello.tenant, queues.clone(), None));
            if held.tenant != hello.tenant {
                continue;
            }
            if let Some(before) = held.worker.and_then(|before| self.workers.get_mut(&before)) {
                before.tasks.remove(task);
            }
            self.orphans.remove(task);
            (held.worker, held.orphaned_at) = (Some(worker), None);
            held.count(*task, &mut self.shares, !held.finishing);
            busy += u32::from(!held.finishing);
            tasks.entry(task.session.shard()).or_default().push(*task);
        }
        let (unsent, last_seen) = (Unsent::new(), Instant::now());
        let own = tasks.values().flatten().copied().collect();
        let ranked = if hello.version.is_some() { queues.clone() } else { Vec::new() };
        let added = Worker { hello, queues, tasks: own, busy, messages: sender, unsent, last_seen };
        added.enlist(worker, &mut self.queues);
        self.workers.insert(worker, added);
        self.rank_versions(&ranked);
        Some(Added { worker, messages, tasks })
    }

    /// Removes a worker. One that is `lost` was silent for a whole lease, and gets no more time to reconnect.
    pub(super) fn remove(&mut self, id: u64, lost: bool) {
        let Some(worker) = self.workers.remove(&id) else { return };
        self.instances.remove(&(Arc::clone(&worker.hello.tenant), worker.hello.instance.clone()));
        for queue in &worker.queues {
            let Some(state) = self.queues.get_mut(queue) else { continue };
            state.workers.remove(&id);
            state.candidates.remove(&id);
            if state.workers.is_empty() {
                self.queues.remove(queue);
            }
        }
        if worker.version().is_some() {
            self.rank_versions(&worker.queues);
        }
        let now = Instant::now();
        for task in &worker.tasks {
            let Some(held) = self.tasks.get_mut(task).filter(|held| held.worker == Some(id)) else {
                continue;
            };
            self.orphans.insert(*task);
            held.worker = None;
            held.orphaned_at = (!lost).then_some(now);
            held.handed_back = worker.hello.capacity == 0;
        }
    }

    /// Accepts no more workers, and tells the connected ones to leave.
    pub(super) fn leave(&mut self) {
        self.leaving = true;
        for worker in self.workers.values() {
            worker.send(ToWorker::Leave);
        }
    }

    pub(super) fn send(&self, worker: Option<u64>, message: ToWorker) {
        if let Some(worker) = worker.and_then(|worker| self.workers.get(&worker)) {
            worker.send(message);
        }
    }

    /// Records a sign of life from a worker.
    pub(super) fn keep_alive(&mut self, worker: u64) {
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.last_seen = Instant::now();
        }
    }

    /// Stops giving tasks to a worker.
    pub(super) fn retire(&mut self, worker: u64) {
        let Some(worker) = self.workers.get_mut(&worker) else { return };
        worker.hello.capacity = 0;
        if worker.version().is_some() {
            let queues = worker.queues.clone();
            self.rank_versions(&queues);
        }
    }

    pub(super) fn set_capacity(&mut self, id: u64, capacity: u32) {
        if let Some(worker) = self.workers.get_mut(&id).filter(|worker| worker.hello.capacity > 0) {
            worker.hello.capacity = capacity;
            worker.enlist(id, &mut self.queues);
        }
    }

    /// Gives a task to the next worker of its queue that has a free slot, and returns the worker's name.
    pub(super) fn assign(&mut self, mut assignment: Box<Assignment>) -> Option<Arc<str>> {
        let (queue, state) = self.queues.get_key_value_mut(&*assignment.queue.whole())?;
        if !self.shares.get(queue.as_ref()).is_none_or(Share::has_room) {
            return None;
        }
        for _ in 0..state.candidates.len() {
            let next = state.candidates.range(state.last_turn + 1..).next();
            let Some(&id) = next.or_else(|| state.candidates.first()) else { break };
            state.last_turn = id;
            let Some(worker) = self.workers.get_mut(&id).filter(|worker| worker.has_free_slot()) else {
                state.candidates.remove(&id);
                continue;
            };
            if !worker.serves(&assignment.queue, state.newest) {
                continue;
            }
            let Ok(room) = worker.messages.try_reserve() else { continue };
            if !worker.unsent.admit(&mut assignment) {
                continue;
            }
            let held = HeldTask::new(&worker.hello.tenant, vec![Arc::clone(queue)], Some(id));
            if let Some(share) = self.shares.get_mut(queue.as_ref()) {
                share.start(assignment.id, Instant::now());
            }
            self.tasks.insert(assignment.id, held);
            worker.tasks.insert(assignment.id);
            match worker.hello.version.as_ref().filter(|_| !assignment.queue.is_pinned()) {
                Some(version) => {
                    self.unpinned.push(Unpinned { worker: id, version: version.name.clone(), assignment })
                }
                None => room.send(ToWorker::Task(assignment)),
            }
            worker.busy += 1;
            return Some(Arc::clone(&worker.hello.name));
        }
        None
    }

    /// Registers a leader to notify when this queue has a free slot.
    pub(super) fn notify_when_free(&mut self, leader: NodeId, line: &Arc<QueueKey>) {
        if let Some(state) = self.queues.get_mut(&*line.whole())
            && !state.waiting_leaders.iter().any(|(node, of)| *node == leader && of.version == line.version)
        {
            state.waiting_leaders.push_back((leader, Arc::clone(line)));
        }
    }

    /// Frees a slot of a worker, and returns the leader to notify.
    fn free_slot(&mut self, worker: Option<u64>) -> Option<WaitingLeader> {
        let id = worker?;
        let worker = self.workers.get_mut(&id)?;
        let was_full = !worker.has_free_slot();
        worker.busy = worker.busy.saturating_sub(1);
        if was_full {
            worker.enlist(id, &mut self.queues);
        }
        // One slot goes to one leader: the first that waits for any of the worker's queues, in their order. Those with
        // a limit go first, as far as it allows.
        let has_room = |queue: &Arc<QueueKey>| self.shares.get(queue.as_ref()).map(Share::has_room);
        let limited = worker.queues.iter().filter(|queue| has_room(queue) == Some(true));
        let queues = limited.chain(worker.queues.iter().filter(|queue| has_room(queue).is_none()));
        for queue in queues {
            let Some(state) = self.queues.get_mut(queue) else { continue };
            // Room under a limit is for any version.
            let is_limited = self.shares.contains_key(queue.as_ref());
            let fits = |(_, line): &WaitingLeader| is_limited || worker.serves(line, state.newest);
            if let Some(index) = state.waiting_leaders.iter().position(fits) {
                return state.waiting_leaders.remove(index);
            }
        }
        None
    }

    pub(super) fn is_connected(&self, worker: u64) -> bool {
        self.workers.contains_key(&worker)
    }

    /// Whether this worker has the task.
    pub(super) fn has(&self, worker: u64, task: TaskId) -> bool {
        self.tasks.get(&task).is_some_and(|held| held.worker == Some(worker))
    }

    /// The tenant of a task that this worker has.
    pub(super) fn tenant(&self, worker: u64, task: TaskId) -> Option<&str> {
        self.tasks.get(&task).filter(|held| held.worker == Some(worker)).map(|held| &*held.tenant)
    }

    /// Whether any of these tasks is registered here.
    pub(super) fn has_any(&self, tasks: &[TaskId]) -> bool {
        tasks.iter().any(|task| self.tasks.contains_key(task))
    }

    /// Whether the task is registered here and has no result yet.
    pub(super) fn is_unfinished(&self, task: TaskId) -> bool {
        self.tasks.get(&task).is_some_and(|held| !held.finishing)
    }

    /// Marks a task as finished. Returns its tenant, and the leader to notify of the free slot.
    ///
    /// `None` if it was finished already, or if the worker does not have it; the worker may then forget it.
    pub(super) fn finish(&mut self, worker: u64, task: TaskId) -> Option<(Arc<str>, Option<WaitingLeader>)> {
        let Some(held) = self.tasks.get_mut(&task).filter(|held| held.worker == Some(worker)) else {
            // It was revoked meanwhile, or its outcome is known.
            self.send(Some(worker), ToWorker::Recorded(task));
            return None;
        };
        if std::mem::replace(&mut held.finishing, true) {
            return None;
        }
        held.count(task, &mut self.shares, false);
        let tenant = Arc::clone(&held.tenant);
        Some((tenant, self.free_slot(Some(worker))))
    }

    /// Keeps the memory of an outcome for as long as its task.
    pub(super) fn hold(&mut self, worker: u64, task: TaskId, memory: Arc<Lease>) {
        if let Some(held) = self.tasks.get_mut(&task).filter(|held| held.worker == Some(worker)) {
            held.memory = Some(memory);
        }
    }

    /// Removes a task and sends its worker the reason. Returns the leader to notify of the free slot.
    pub(super) fn remove_task(&mut self, task: TaskId, reason: ToWorker) -> Option<WaitingLeader> {
        let held = self.tasks.remove(&task)?;
        self.orphans.remove(&task);
        if let Some(worker) = held.worker.and_then(|worker| self.workers.get_mut(&worker)) {
            worker.tasks.remove(&task);
        }
        held.count(task, &mut self.shares, false);
        let freed = if held.finishing { None } else { self.free_slot(held.worker) };
        self.send(held.worker, reason);
        freed
    }

    /// The tasks of a shard that this node's workers have.
    ///
    /// Excludes tasks of disconnected workers, which may have reconnected to another node.
    pub(super) fn of_shard(&self, shard: u32) -> impl Iterator<Item = TaskId> {
        let all = self.tasks.iter().filter(move |(id, _)| u32::from(id.session.shard().0) == shard);
        all.filter(|(_, held)| held.worker.is_some() || held.finishing).map(|(id, _)| *id)
    }

    /// Time since a worker with a task of the shard last disconnected, if it has not reconnected.
    pub(super) fn last_orphaned(&self, shard: u32) -> Option<Duration> {
        let of_shard = self.orphans.iter().filter(|id| u32::from(id.session.shard().0) == shard);
        of_shard.filter_map(|id| Some(self.tasks.get(id)?.orphaned_at?.elapsed())).min()
    }

    /// The queues that are served.
    pub(super) fn queues(&self) -> impl Iterator<Item = &QueueKey> {
        self.queues.keys().map(|key| &**key)
    }

    /// How many tasks the workers of a queue can take at a time.
    pub(super) fn capacity(&self, queue: &QueueKey) -> u32 {
        self.workers_of(queue).map(|worker| worker.hello.capacity).sum()
    }

    fn workers_of(&self, queue: &QueueKey) -> impl Iterator<Item = &Worker> {
        let ids = self.queues.get(queue).into_iter().flat_map(|state| &state.workers);
        ids.filter_map(|id| self.workers.get(id))
    }

    /// The part of a limited queue's capacity that tasks of other queues leave.
    pub(super) fn usable(&self, queue: &QueueKey) -> u32 {
        let wanted = self.queues.get(queue).and_then(|state| state.wanted.as_ref());
        let is_wanted = |worker: &&Worker| wanted.is_none_or(|wanted| wanted.contains(&worker.rank(queue)));
        let workers = self.workers_of(queue).filter(is_wanted);
        let free: u32 = workers.map(|worker| worker.hello.capacity.saturating_sub(worker.busy)).sum();
        let running = self.shares.get(queue).map_or(0, |share| share.running.len());
        free.saturating_add(u32::try_from(running).unwrap_or(u32::MAX)).min(self.capacity(queue))
    }

    /// Records the queue of a task that a worker has brought from another node.
    pub(super) fn set_queue(&mut self, id: TaskId, name: &str) {
        let Some(held) = self.tasks.get_mut(&id).filter(|_| !name.is_empty()) else { return };
        held.count(id, &mut self.shares, false);
        held.queues.retain(|queue| queue.queue == name);
        held.count(id, &mut self.shares, !held.finishing);
    }

    /// Replaces the limits of all queues. Tasks that are running already count against a new one.
    pub(super) fn set_limits(&mut self, limits: HashMap<QueueKey, QueueLimit>) {
        self.shares.retain(|queue, _| limits.contains_key(queue));
        let has_new = limits.len() > self.shares.len();
        for (queue, limit) in limits {
            self.shares.entry(queue).or_default().set_limit(limit);
        }
        if has_new {
            self.tasks.iter().for_each(|(id, held)| held.count(*id, &mut self.shares, !held.finishing));
        }
    }

    /// Divides the room that rate limits have regained among the waiting leaders, in the order of their requests.
    pub(super) fn expire_starts(&mut self) -> Vec<(WaitingLeader, u32)> {
        let (now, mut freed) = (Instant::now(), Vec::new());
        for (key, share) in &mut self.shares {
            let mut room = share.expire(now);
            let Some(state) = self.queues.get_mut(key) else { continue };
            while room > 0
                && let Some(leader) = state.waiting_leaders.pop_front()
            {
                let slots = room.div_ceil(u32::try_from(state.waiting_leaders.len() + 1).unwrap_or(u32::MAX));
                room -= slots;
                freed.push((leader, slots));
            }
        }
        freed
    }

    /// Removes workers that were silent for a whole lease, and returns their names.
    pub(super) fn remove_silent(&mut self, lease: Duration) -> Vec<String> {
        let now = Instant::now();
        let silent = self.workers.iter().filter(|(_, worker)| now.duration_since(worker.last_seen) > lease);
        let gone: Vec<(u64, String)> =
            silent.map(|(id, worker)| (*id, worker.hello.name.to_string())).collect();
        gone.into_iter()
            .map(|(id, name)| {
                self.remove(id, true);
                name
            })
            .collect()
    }

    /// Returns lost tasks, and marks them as being reported.
    ///
    /// A task is lost if no worker has it and none reconnected with it in time.
    pub(super) fn take_lost(&mut self, reconnect: Duration) -> HashMap<Loss, Vec<TaskId>> {
        let now = Instant::now();
        let mut lost: HashMap<Loss, Vec<TaskId>> = HashMap::new();
        for id in &self.orphans {
            let Some(held) = self.tasks.get_mut(id) else { continue };
            let waits = held.orphaned_at.is_some_and(|since| now.duration_since(since) < reconnect);
            if held.worker.is_none() && !waits && !held.finishing && !held.reporting {
                held.reporting = true;
                let (shard, tenant) = (id.session.shard(), Arc::clone(&held.tenant));
                lost.entry(Loss { shard, tenant, handed_back: held.handed_back }).or_default().push(*id);
            }
        }
        lost
    }

    /// Ends the report of lost tasks, and removes them if the leader knows. Returns those whose workers have
    /// reconnected meanwhile: only the leader can tell whether it learned of the loss or of the claim last.
    pub(super) fn reported(&mut self, tasks: Vec<TaskId>, is_known: bool) -> Vec<TaskId> {
        let mut back = Vec::new();
        for id in tasks {
            let Some(held) = self.tasks.get_mut(&id) else { continue };
            held.reporting = false;
            if held.worker.is_some() || held.finishing {
                back.push(id);
            } else if is_known {
                for queue in &held.queues {
                    if let Some(share) = self.shares.get_mut(queue.as_ref()) {
                        share.give_up(id);
                    }
                }
                self.remove_task(id, ToWorker::Revoked(id));
            }
        }
        back
    }

    /// Number of connected workers.
    pub(super) fn len(&self) -> usize {
        self.workers.len()
    }

    pub(super) fn count(&self, tenant: &str) -> u64 {
        self.workers.values().filter(|worker| *worker.hello.tenant == *tenant).count() as u64
    }

    /// The connected workers.
    pub(super) fn list(&self) -> Vec<WorkerEntry> {
        let shown = |worker: &Worker| WorkerEntry {
            name: worker.hello.name.to_string(),
            instance: worker.hello.instance.clone(),
            tenant: worker.hello.tenant.to_string(),
            queues: worker.hello.queues.clone(),
            capacity: worker.hello.capacity,
            busy: worker.busy,
            version: worker.version().map(str::to_owned),
            silent_ms: u64::try_from(worker.last_seen.elapsed().as_millis()).unwrap_or(u64::MAX),
        };
        self.workers.values().map(shown).collect()
    }
}

impl Worker {
    fn has_free_slot(&self) -> bool {
        self.busy < self.hello.capacity
    }

    /// Makes it a candidate for the tasks of its queues, if it has a free slot.
    fn enlist(&self, id: u64, queues: &mut HashMap<Arc<QueueKey>, QueueState>) {
        for queue in self.queues.iter().filter(|_| self.has_free_slot()) {
            if let Some(state) = queues.get_mut(queue) {
                state.candidates.insert(id);
            }
        }
    }

    fn send(&self, message: ToWorker) {
        // If a worker does not read its messages, it soon counts as silent.
        let _ = self.messages.try_send(message);
    }
}

#[cfg(test)]
mod tests;
