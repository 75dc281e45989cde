//! Human-readable queues and leases.

use std::collections::{BTreeMap, BTreeSet};

use ids::{SessionId, StepId};

use super::{Matching, NodeSlots, Queue, State};
use crate::{QueueEntry, QueueKey, Running, STRANDED_MAX};

impl Queue {
    pub(super) fn has_worker(&self) -> bool {
        self.nodes.values().any(|slots| slots.capacity > 0 || slots.limited)
    }
}

/// The first of some sessions after one, by their ids.
fn first_sessions(all: impl Iterator<Item = SessionId>, after: Option<SessionId>) -> BTreeSet<String> {
    let mut sessions = BTreeSet::new();
    for session in all.filter(|session| Some(*session) > after) {
        if sessions.len() < STRANDED_MAX {
            sessions.insert(session);
        } else if sessions.last().is_some_and(|last| session < *last) && sessions.insert(session) {
            sessions.pop_last();
        }
    }
    sessions.iter().map(SessionId::to_string).collect()
}

impl State {
    fn slots(&self, queue: &QueueKey) -> impl Iterator<Item = &NodeSlots> {
        self.queues.get(queue).into_iter().flat_map(|queue| queue.nodes.values())
    }
}

impl Matching {
    pub(crate) fn running(&self, session: SessionId) -> Vec<Running> {
        let (state, range) =
            (self.state.lock(), (session, StepId::default())..(session.successor(), StepId::default()));
        let waiting = state.waiting.range(range.clone()).map(|(key, task)| {
            let detail = match state.slots(&task.queue).map(|slots| slots.capacity).sum::<u32>() {
                _ if state.slots(&task.queue).any(|slots| slots.rate_room == Some(0)) => {
                    format!("the rate limit of queue `{}`", task.queue.queue)
                }
                slots if state.slots(&task.queue).any(|slots| slots.limited) => {
                    format!("queue `{}`, whose limit allows {slots} tasks at once", task.queue.queue)
                }
                0 if task.queue.is_pinned() => format!(
                    "a worker of version `{}` for queue `{}`: none is connected",
                    task.queue.version, task.queue.queue
                ),
                0 => format!("a worker for queue `{}`: none is connected", task.queue.queue),
                slots => format!("one of the {slots} slots of queue `{}`", task.queue.queue),
            };
            Running {
                step: key.1,
                dispatch: task.work.dispatch,
                started_at: None,
                detail,
                progress: String::new(),
            }
        });
        let unclaimed = state.unclaimed.range(range.clone()).map(|(key, task)| Running {
            step: key.1,
            dispatch: task.work.dispatch,
            started_at: None,
            detail: "the worker that may still run it to reconnect".into(),
            progress: String::new(),
        });
        let leased = state.leased.range(range).map(|(key, task)| Running {
            step: key.1,
            dispatch: task.dispatch,
            started_at: Some(task.since),
            progress: task.progress.clone(),
            detail: match (&*task.worker, task.progress.as_str()) {
                ("", _) => format!("a worker connected to node {}", task.node),
                (worker, "") => format!("worker {worker}"),
                (worker, progress) => format!("worker {worker} ({progress})"),
            },
        });
        waiting.chain(unclaimed).chain(leased).collect()
    }

    /// Number of tasks that wait for a worker, and number of tasks that wait for or have one.
    pub(crate) fn load(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.waiting.len(), state.waiting.len() + state.leased.len())
    }

    pub(crate) fn stranded(&self) -> usize {
        let state = self.state.lock();
        state.queues.values().filter(|queue| !queue.has_worker()).map(|queue| queue.entries.len()).sum()
    }

    /// The queues of this leader, with the stranded sessions that follow `after`.
    pub(crate) fn list(&self, after: Option<SessionId>) -> Vec<QueueEntry> {
        let state = self.state.lock();
        let used = state
            .queues
            .iter()
            .filter(|(_, queue)| !queue.entries.is_empty() || queue.leases > queue.released);
        let mut unclaimed: BTreeMap<&QueueKey, Vec<SessionId>> =
            used.map(|(key, _)| (&**key, Vec::new())).collect();
        // Without these, a new leader would show empty queues, and autoscalers would stop the workers.
        for task in state.unclaimed.values().filter(|task| !task.queue.queue.is_empty()) {
            unclaimed.entry(&task.queue).or_default().push(task.work.session);
        }
        let unused = Queue::default();
        let entry = |(key, unclaimed): (&QueueKey, Vec<SessionId>)| {
            let queue = state.queues.get(key).unwrap_or(&unused);
            let waiting = (queue.entries.len() + unclaimed.len()) as u64;
            let sessions = queue.entries.steps().map(|(session, _)| session).chain(unclaimed);
            QueueEntry {
                tenant: key.tenant.clone(),
                queue: key.queue.clone(),
                version: key.version.clone(),
                waiting,
                running: queue.leases.saturating_sub(queue.released).into(),
                stranded: (waiting > 0 && !queue.has_worker()).then(|| first_sessions(sessions, after)),
            }
        };
        unclaimed.into_iter().map(entry).collect()
    }

    /// The shards whose tasks this leader has loaded.
    pub(crate) fn led_shards(&self) -> BTreeSet<u16> {
        self.state.lock().engines.keys().map(|shard| shard.0).collect()
    }

    /// Number of tasks that wait in a queue, in the shards that this node leads.
    pub(crate) fn waiting_in(&self, queue: &QueueKey) -> u64 {
        self.state.lock().lines(queue).map(|line| line.entries.len() as u64).sum()
    }
}
