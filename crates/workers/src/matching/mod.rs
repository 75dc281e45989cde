//! The leader's part: queues of waiting steps, and leases of tasks that workers have.

mod adoption;
mod backlog;
mod items;
mod line;
mod nodes;
mod offer;
mod outcome;
mod output;
mod refused;
mod save;
mod show;
mod usage;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, OnceLock},
};

use consensus::{Clock, Groups, Peers};
use hashbrown::HashMap;
use ids::{Dispatch, NodeId, SessionId, ShardId, StepId};
use machine::Work;
use parking_lot::Mutex;
use proto::peer::question;
use shares::Shares;
use tokio::{
    sync::{
        mpsc::{self, error::SendError},
        oneshot,
    },
    time::Instant,
};

use self::{
    backlog::{Waiting, keys_of},
    line::{Line, Step},
    nodes::{NodeSlots, release_slot},
};
pub use self::{line::Rank, offer::OfferResult};
use crate::{Delivery, QueueKey, TaskId, Timeouts, delivery::LocalPool, request::request};

/// Number of lost workers at which an attempt fails, if none of them has got further than the one before.
const LOSSES_MAX: u32 = 3;
/// Number of steps that a change of the leader adds or removes before it lets others have the lock.
const STEPS_PER_LOCK: usize = 1_024;

pub(crate) use nodes::expire_leases;
pub use outcome::resolution;

type Key = (SessionId, StepId);

/// Steps that wait for a worker or have one, in the shards that this node leads.
pub struct Matching {
    peers: Peers,
    pool: Arc<dyn LocalPool>,
    groups: Groups,
    clock: Arc<dyn Clock>,
    timeouts: Timeouts,
    shares: Arc<Shares>,
    state: Mutex<State>,
    pricing: OnceLock<usage::PriceLookup>,
    pub(crate) streams: Arc<crate::Streams>,
}

#[derive(Default)]
struct State {
    /// Engines of the shards that this node leads. No state is kept for other shards.
    engines: HashMap<ShardId, mpsc::UnboundedSender<Start>>,
    queues: HashMap<Arc<QueueKey>, Queue>,
    /// The lines of versions among them, at the last announcement.
    pinned: BTreeSet<Arc<QueueKey>>,
    waiting: BTreeMap<Key, Waiting>,
    leased: BTreeMap<Key, Leased>,
    /// The times that were given to leases as `lost_at`, earliest first. Only then are the leases searched.
    deadlines: VecDeque<Instant>,
    /// Steps that an earlier leader may have assigned. A worker may still reconnect with them.
    unclaimed: BTreeMap<Key, Unclaimed>,
    /// How often the current attempt has lost its worker since it last saved a part.
    losses: BTreeMap<Key, u32>,
    heartbeats: HashMap<NodeId, Heartbeat>,
}

/// Tells a shard's engine to start work, because a worker is available.
#[derive(Debug)]
pub struct Start {
    /// The step to start.
    pub work: Work,
    /// The worker that gets it.
    pub placement: Placement,
}

/// The worker that the work goes to.
#[derive(Debug)]
pub enum Placement {
    /// A free worker.
    Slot(Slot),
    /// A worker that has had the task since before this node led.
    Adopted(Lease),
}

struct Unclaimed {
    work: Work,
    queue: Arc<QueueKey>,
    /// No worker has claimed it in time, and its dispatch is being raised.
    is_lost: bool,
}

struct Leased {
    dispatch: Dispatch,
    queue: Arc<QueueKey>,
    node: NodeId,
    /// Identifies the run of that node; 0 until the node has accepted the task.
    incarnation: u64,
    worker: Arc<str>,
    progress: String,
    /// Set once the worker has written output.
    output: Option<Arc<crate::StreamWriter>>,
    since: ids::Timestamp,
    /// When the task counts as lost unless a worker claims it first. Set when its node restarted.
    lost_at: Option<Instant>,
    ended: Option<oneshot::Sender<Ended>>,
    /// Its slot has gone to the next task while its outcome is being committed.
    is_released: bool,
    /// Its dispatch is being raised, so that no worker may claim it any more.
    is_lost: bool,
}

impl Leased {
    /// Tells the job that no result will reach it, unless one has.
    fn end(&mut self, how: Ended) {
        let Some(job) = self.ended.take() else { return };
        self.is_lost = matches!(how, Ended::Lost | Ended::HandedBack);
        // Fails if the job has ended.
        let _ = job.send(how);
    }
}

/// How a lease ends.
#[derive(Debug)]
pub enum Ended {
    /// The worker reports a result.
    Finished(Delivery),
    /// No worker has the task any more.
    Lost,
    /// Its worker was stopped before it had finished, which is no fault of the task.
    HandedBack,
    /// Its result was committed without the job, because it arrived before the task was adopted.
    Resolved,
}

#[derive(Default)]
struct Queue {
    entries: Line,
    nodes: BTreeMap<NodeId, NodeSlots>,
    /// Number of its leases.
    leases: u32,
    /// Number of those whose slots are released already.
    released: u32,
}

struct Heartbeat {
    incarnation: u64,
    at: Instant,
}

/// A slot reserved for one task on a node.
#[derive(Debug)]
pub struct Slot {
    matching: Arc<Matching>,
    queue: Arc<QueueKey>,
    node: NodeId,
    /// The place of the task in its line, in case the node declines it.
    due: Instant,
    /// Whether a lease has taken over the slot.
    leased: bool,
}

impl Slot {
    /// Whether it is for a task of this line. The session may have been pinned or moved since the task was queued.
    #[must_use]
    pub fn is_for(&self, line: &QueueKey) -> bool {
        *self.queue == *line
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !self.leased {
            self.matching.release(&self.queue, self.node);
        }
    }
}

/// A task that a worker has, or may have.
#[derive(Debug)]
pub struct Lease {
    matching: Arc<Matching>,
    id: TaskId,
    ended: oneshot::Receiver<Ended>,
}

impl Lease {
    /// Waits until the lease ends.
    pub async fn ended(&mut self) -> Ended {
        (&mut self.ended).await.unwrap_or(Ended::Lost)
    }

    /// Ends the attempt without a result, and tells the worker that the task is no longer needed.
    pub fn revoke(&self) {
        self.matching.forget(self.id);
        self.matching.revoke((self.id.session, self.id.step), Some(self.id.dispatch));
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.matching.end_lease(self.id);
    }
}

impl std::fmt::Debug for Matching {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Matching").finish_non_exhaustive()
    }
}

impl State {
    fn reserve(&mut self, queue: &Arc<QueueKey>, me: NodeId) -> Option<NodeId> {
        let line = self.queues.get_mut(queue)?;
        let (newest, nodes) = (if queue.is_pinned() { 0 } else { line.newest() }, &mut line.nodes);
        let is_free = |slots: &NodeSlots| slots.rank >= newest && slots.has_free_slot();
        // Prefer this node's own workers, then the node with the smallest share of slots in use.
        let node = if nodes.get(&me).is_some_and(is_free) {
            me
        } else {
            let free = nodes.iter().filter(|(_, slots)| is_free(slots));
            *free.min_by_key(|(_, slots)| u64::from(slots.used) * 1000 / u64::from(slots.capacity))?.0
        };
        let slots = nodes.get_mut(&node)?;
        slots.used += 1;
        slots.credit = slots.credit.saturating_sub(1);
        Some(node)
    }

    fn has_lease(&self, id: TaskId) -> bool {
        self.leased.get(&(id.session, id.step)).is_some_and(|task| task.dispatch == id.dispatch)
    }
}

impl Matching {
    pub(crate) fn new(
        peers: Peers,
        pool: Arc<dyn LocalPool>,
        groups: Groups,
        clock: Arc<dyn Clock>,
        timeouts: Timeouts,
        shares: Arc<Shares>,
    ) -> Self {
        Self {
            peers,
            pool,
            groups,
            clock,
            timeouts,
            shares,
            state: Mutex::default(),
            pricing: OnceLock::new(),
            streams: Arc::default(),
        }
    }

    /// Starts assigning the tasks of a shard that this node now leads.
    pub fn start_leading(&self, shard: ShardId, engine: mpsc::UnboundedSender<Start>) {
        self.state.lock().engines.insert(shard, engine);
    }

    /// Drops the state of a shard that this node no longer leads.
    pub fn stop_leading(&self, shard: ShardId) {
        let mut state = self.state.lock();
        // The engine stays until no step of the shard waits, so that every free slot has somewhere to go.
        while state.remove_waiting_of(shard, STEPS_PER_LOCK) {
            parking_lot::MutexGuard::bump(&mut state);
        }
        state.engines.remove(&shard);
        state.unclaimed.retain(|(session, _), _| session.shard() != shard);
        state.losses.retain(|(session, _), _| session.shard() != shard);
        let ended: Vec<Key> = keys_of(&state.leased, shard).collect();
        for key in ended {
            if let Some(leased) = state.leased.remove(&key) {
                release_slot(&mut state, &leased);
            }
        }
    }

    /// Whether a step waits for a worker, or a worker has it or may have it.
    pub fn is_tracked(&self, work: &Work) -> bool {
        let (state, key) = (self.state.lock(), (work.session, work.step));
        state.waiting.get(&key).is_some_and(|task| task.work.dispatch == work.dispatch)
            || state.leased.get(&key).is_some_and(|task| task.dispatch == work.dispatch)
            || state.unclaimed.get(&key).is_some_and(|task| task.work.dispatch == work.dispatch)
    }

    /// The steps of a shard that have state here but may have no job.
    pub fn steps_without_lease(&self, shard: ShardId) -> Vec<Key> {
        let state = self.state.lock();
        let all = keys_of(&state.waiting, shard).chain(keys_of(&state.unclaimed, shard));
        all.chain(keys_of(&state.losses, shard)).collect()
    }

    /// Whether the job of a step has learned how its lease ended, and is acting on that.
    pub fn is_ending(&self, key: Key) -> bool {
        self.state.lock().leased.get(&key).is_some_and(|task| task.ended.is_none())
    }

    /// Drops the place in line and the lost workers of an attempt that has ended.
    pub fn forget(&self, id: TaskId) {
        let (mut state, key) = (self.state.lock(), (id.session, id.step));
        if state.waiting.get(&key).is_some_and(|task| task.work.dispatch == id.dispatch) {
            state.remove_waiting(key);
        }
        state.losses.remove(&key);
    }

    /// Reserves a slot of a free worker. Without one, the step is queued, and its engine is notified of a
    /// free slot.
    pub fn reserve_or_enqueue(
        self: &Arc<Self>,
        queue: &Arc<QueueKey>,
        work: Work,
        rank: &Rank,
    ) -> Option<Slot> {
        let mut state = self.state.lock();
        let key = (work.session, work.step);
        state.unclaimed.remove(&key);
        // The tasks of a queue share its name, instead of keeping a copy each.
        let queue = &Arc::clone(state.queues.get_key_value(queue).map_or(queue, |(shared, _)| shared));
        let due = rank.due();
        if let Some(node) = state.reserve(queue, self.peers.me()) {
            return Some(self.slot(queue, node, due));
        }
        state.enqueue(queue, work, (due, rank), Line::push);
        None
    }

    fn slot(self: &Arc<Self>, queue: &Arc<QueueKey>, node: NodeId, due: Instant) -> Slot {
        Slot { matching: Arc::clone(self), queue: Arc::clone(queue), node, due, leased: false }
    }

    fn lease(self: &Arc<Self>, state: &mut State, id: TaskId, queue: &Arc<QueueKey>, node: NodeId) -> Lease {
        let (sender, ended) = oneshot::channel();
        let leased = Leased {
            dispatch: id.dispatch,
            queue: Arc::clone(queue),
            node,
            incarnation: 0,
            worker: Arc::default(),
            progress: String::new(),
            output: None,
            since: self.clock.wall(),
            lost_at: None,
            ended: Some(sender),
            is_released: false,
            is_lost: false,
        };
        state.queues.entry(Arc::clone(queue)).or_default().leases += 1;
        if let Some(before) = state.leased.insert((id.session, id.step), leased) {
            release_slot(state, &before);
        }
        Lease { matching: Arc::clone(self), id, ended }
    }

    fn end_lease(self: &Arc<Self>, id: TaskId) {
        let (key, mut state) = ((id.session, id.step), self.state.lock());
        if state.has_lease(id)
            && let Some(leased) = state.leased.remove(&key)
        {
            release_slot(&mut state, &leased);
            self.start_queued(state, &leased.queue);
        }
    }

    fn release(self: &Arc<Self>, queue: &Arc<QueueKey>, node: NodeId) {
        let mut state = self.state.lock();
        if let Some(slots) = state.queues.get_mut(queue).and_then(|queue| queue.nodes.get_mut(&node)) {
            slots.used = slots.used.saturating_sub(1);
        }
        self.start_queued(state, queue);
    }

    /// Starts steps from the front of the queue while there are free slots.
    fn start_queued(self: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, State>, queue: &Arc<QueueKey>) {
        let mut unsent = Vec::new();
        // Sent under the lock, so that a step is always either tracked or in its engine's channel.
        for (work, node, due) in state.dequeue(queue, self.peers.me()) {
            let start = Start { work, placement: Placement::Slot(self.slot(queue, node, due)) };
            // If the engine has stopped, the next leader finds the step in its tables.
            match state.engines.get(&work.session.shard()) {
                Some(engine) => unsent.extend(engine.send(start).err().map(|SendError(start)| start)),
                None => unsent.push(start),
            }
        }
        // Dropping an unused slot returns it, which takes the lock.
        drop(state);
        drop(unsent);
    }

    /// Drops a step that is no longer needed, and tells its worker.
    pub fn recall(&self, session: SessionId, step: StepId) {
        let key = (session, step);
        {
            let mut state = self.state.lock();
            state.remove_waiting(key);
            state.unclaimed.remove(&key);
            state.losses.remove(&key);
        }
        self.revoke(key, None);
    }

    fn revoke(&self, key: Key, dispatch: Option<Dispatch>) {
        let state = self.state.lock();
        let is_current = |leased: &&Leased| dispatch.is_none_or(|dispatch| dispatch == leased.dispatch);
        let leased = state.leased.get(&key).filter(is_current);
        let Some((node, dispatch)) = leased.map(|task| (task.node, task.dispatch)) else { return };
        drop(state);
        let id = TaskId { session: key.0, step: key.1, dispatch };
        self.notify(node, question::Body::Revoke(id.message()));
    }

    /// Sends a message to a node, without a retry.
    fn notify(&self, node: NodeId, body: question::Body) {
        let peers = self.peers.clone();
        tokio::spawn(async move {
            // If the message is lost, a worker only wastes time.
            let _ = request(&peers, node, body).await;
        });
    }

    /// Records that a worker was lost. Returns whether the attempt has lost too many.
    pub fn record_loss(&self, work: &Work) -> bool {
        let mut state = self.state.lock();
        let losses = state.losses.entry((work.session, work.step)).or_default();
        *losses += 1;
        let too_many = *losses >= LOSSES_MAX;
        if too_many {
            state.losses.remove(&(work.session, work.step));
        }
        too_many
    }
}
