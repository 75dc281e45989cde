//! A task that a worker of this node has, or had.

use std::sync::Arc;

use headroom::Lease;
use tokio::time::Instant;

use super::super::shares::Shares;
use crate::{QueueKey, TaskId};

pub(super) struct HeldTask {
    pub(super) tenant: Arc<str>,
    /// Its queue. For a task from another node: all queues of its worker, until the leader has named the right one.
    pub(super) queues: Vec<Arc<QueueKey>>,
    pub(super) worker: Option<u64>,
    /// When its worker disconnected. `None` also for a worker that was silent for a whole lease.
    pub(super) orphaned_at: Option<Instant>,
    /// Its outcome is being sent to the leader, and the worker's slot is free.
    pub(super) finishing: bool,
    /// Its loss is being reported to the leader.
    pub(super) reporting: bool,
    /// Its last worker disconnected after announcing that it was stopping.
    pub(super) handed_back: bool,
    /// The memory of a large outcome, until that is recorded.
    pub(super) memory: Option<Arc<Lease>>,
}

impl HeldTask {
    pub(super) fn new(tenant: &Arc<str>, queues: Vec<Arc<QueueKey>>, worker: Option<u64>) -> Self {
        Self {
            tenant: Arc::clone(tenant),
            queues,
            worker,
            orphaned_at: None,
            finishing: false,
            reporting: false,
            handed_back: false,
            memory: None,
        }
    }

    /// Counts the task against the limit of its queue, or stops doing so.
    pub(super) fn count(&self, id: TaskId, shares: &mut Shares, is_running: bool) {
        for queue in &self.queues {
            let Some(share) = shares.get_mut(queue.as_ref()) else { continue };
            if is_running {
                share.running.insert(id);
            } else {
                share.running.remove(&id);
            }
        }
    }
}
