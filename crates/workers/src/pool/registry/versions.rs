//! Which workers of a queue get which tasks, if they have versions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{Registry, WaitingLeader, Worker};
use crate::{Assignment, QueueKey, TaskId};

/// A task that has a slot of a worker, which gets it once the session is pinned to its version.
pub(in crate::pool) struct Unpinned {
    pub(in crate::pool) worker: u64,
    pub(in crate::pool) version: String,
    pub(in crate::pool) assignment: Box<Assignment>,
}

/// What this node has for one line of a queue.
pub(in crate::pool) struct Served {
    pub(in crate::pool) line: QueueKey,
    pub(in crate::pool) slots: u32,
    pub(in crate::pool) rank: u64,
}

impl Worker {
    pub(super) fn version(&self) -> Option<&str> {
        self.hello.version.as_ref().map(|version| version.name.as_str())
    }

    pub(super) fn rank(&self, queue: &QueueKey) -> u64 {
        self.hello.version.as_ref().and_then(|version| version.ranks.get(&queue.queue)).copied().unwrap_or(0)
    }

    /// Whether it takes the tasks of a line, given the newest rank among this node's workers of the queue.
    pub(super) fn serves(&self, line: &QueueKey, newest: u64) -> bool {
        if line.is_pinned() {
            self.version() == Some(line.version.as_str())
        } else {
            self.rank(line) == newest
        }
    }
}

impl Registry {
    /// Finds the newest version of these queues, after a worker with a version has come or is going.
    pub(super) fn rank_versions(&mut self, queues: &[Arc<QueueKey>]) {
        for queue in queues {
            let taking = self.workers_of(queue).filter(|worker| worker.hello.capacity > 0);
            let newest = taking.map(|worker| worker.rank(queue)).max().unwrap_or(0);
            if let Some(state) = self.queues.get_mut(queue) {
                state.newest = newest;
            }
        }
    }

    /// The lines of a queue that this node serves.
    pub(in crate::pool) fn served(&self, queue: &QueueKey) -> Vec<Served> {
        let newest = self.queues.get(queue).map_or(0, |state| state.newest);
        let mut unpinned = Served { line: queue.clone(), slots: 0, rank: newest };
        let mut versions: BTreeMap<&str, (u32, u64)> = BTreeMap::new();
        for worker in self.workers_of(queue) {
            let (capacity, rank) = (worker.hello.capacity, worker.rank(queue));
            // Leaders count the tasks that an older version has taken from this line until those have ended.
            unpinned.slots += if rank == newest { capacity } else { worker.busy * u32::from(rank < newest) };
            if let Some(version) = worker.version() {
                let (slots, highest) = versions.entry(version).or_default();
                (*slots, *highest) = (*slots + capacity, rank.max(*highest));
            }
        }
        let pinned = |(version, (slots, rank)): (&str, (u32, u64))| Served {
            line: QueueKey { version: version.to_owned(), ..queue.clone() },
            slots,
            rank,
        };
        versions.into_iter().map(pinned).chain([unpinned]).collect()
    }

    /// Sets the ranks of the versions that could use a share of a queue's limit; `None` for all.
    pub(in crate::pool) fn set_wanted(&mut self, queue: &QueueKey, wanted: Option<BTreeSet<u64>>) {
        if let Some(state) = self.queues.get_mut(queue) {
            state.wanted = wanted;
        }
    }

    /// Takes back a task that its worker has not been sent. It is then reported like that of a worker that has stopped.
    pub(in crate::pool) fn hand_back(&mut self, id: u64, task: TaskId) -> Option<WaitingLeader> {
        let held = self.tasks.get_mut(&task).filter(|held| held.worker == Some(id))?;
        (held.worker, held.orphaned_at, held.handed_back) = (None, None, true);
        self.orphans.insert(task);
        self.workers.get_mut(&id)?.tasks.remove(&task);
        self.free_slot(Some(id))
    }
}
