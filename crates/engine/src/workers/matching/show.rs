//! Human-readable queues and leases.

use std::collections::{BTreeMap, BTreeSet};

use ids::{SessionId, StepId};
use serde_json::{Value, json};

use super::{Matching, NodeSlots, State, Waiting};
use crate::{engine::Running, workers::QueueKey};

/// Maximum number of stranded sessions that a leader lists for each queue.
const STRANDED_MAX: usize = 100;

impl State {
    /// The tasks that wait in a queue without workers.
    fn stranded(&self) -> impl Iterator<Item = &Waiting> {
        let is_served = |queue: &QueueKey| self.slots(queue).any(|slots| slots.capacity > 0 || slots.limited);
        let unserved: BTreeSet<_> = self.queues.keys().filter(|queue| !is_served(queue)).collect();
        // Usually there is none, and many tasks may wait.
        let tasks = (!unserved.is_empty()).then(|| self.waiting.values());
        tasks.into_iter().flatten().filter(move |task| unserved.contains(&task.queue))
    }

    fn slots(&self, queue: &QueueKey) -> impl Iterator<Item = &NodeSlots> {
        self.queues.get(queue).into_iter().flat_map(|queue| queue.nodes.values())
    }
}

impl Matching {
    pub(in crate::workers) fn running(&self, session: SessionId) -> Vec<Running> {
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
        let leased: BTreeMap<_, _> = state.leased.iter().filter(|(key, _)| range.contains(key)).collect();
        let leased = leased.into_iter().map(|(key, task)| Running {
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
    pub(in crate::workers) fn load(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.waiting.len(), state.waiting.len() + state.leased.len())
    }

    pub(in crate::workers) fn stranded(&self) -> usize {
        self.state.lock().stranded().count()
    }

    /// The queues of this leader, human-readable.
    pub(in crate::workers) fn list(&self) -> Vec<Value> {
        let state = self.state.lock();
        let mut counts: BTreeMap<&QueueKey, (usize, usize)> = BTreeMap::new();
        state.waiting.values().for_each(|task| counts.entry(&task.queue).or_default().0 += 1);
        state
            .leased
            .values()
            .filter(|task| !task.is_released)
            .for_each(|task| counts.entry(&task.queue).or_default().1 += 1);
        let mut stranded: BTreeMap<&QueueKey, BTreeSet<String>> = BTreeMap::new();
        for task in state.stranded() {
            let sessions = stranded.entry(&task.queue).or_default();
            if sessions.len() < STRANDED_MAX {
                sessions.insert(task.work.session.to_string());
            }
        }
        let shown = |(key, (waiting, running)): (&QueueKey, (usize, usize))| {
            json!({"tenant": key.tenant, "queue": key.queue, "waiting": waiting, "running": running,
                "stranded": stranded.get(key)})
        };
        counts.into_iter().map(shown).collect()
    }
}
