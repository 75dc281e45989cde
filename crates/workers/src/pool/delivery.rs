//! Delivers the results of tasks to the leaders of their shards.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use ids::NodeId;
use proto::{
    api::TaskFailure,
    peer::{answer, question},
};

use super::{Pool, RETRY_PAUSE, ToWorker, oversize};
use crate::{Assignment, Delivery, TaskId, TaskResult, delivery::LocalPool, request::request};

impl Pool {
    /// Delivers a result to the shard's leader, and tells the worker once it is recorded.
    pub(super) fn deliver(self: &Arc<Self>, id: TaskId, tenant: Arc<str>, result: TaskResult) {
        let refusal = match &result {
            TaskResult::Output(json) => oversize(("output_too_large", "the output"), json.len()),
            TaskResult::Renews(json) => oversize(("output_too_large", "the new input"), json.len()),
            TaskResult::Failed { .. } | TaskResult::Waits(_) | TaskResult::WaitsForAny(_) => None,
        };
        let failed =
            |TaskFailure { code, message, permanent }| TaskResult::Failed { code, message, permanent };
        let (pool, result) = (Arc::clone(self), refusal.map_or(result, failed));
        let matching = self.matching.get().and_then(Weak::upgrade);
        match matching.and_then(|matching| matching.waiting_job(id, &tenant)) {
            Some(job) => job.finish(Delivery::from_pool(pool, id, tenant, result)),
            None => drop(tokio::spawn(pool.deliver_with_retries(id, tenant, result))),
        }
    }

    /// Reports a result until a leader confirms it.
    async fn deliver_with_retries(self: Arc<Self>, id: TaskId, tenant: Arc<str>, result: TaskResult) {
        loop {
            match self.report(id, &tenant, &result).await {
                Some(accepted) => return self.recorded(id, &result, accepted),
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Reports a result to the shard's leader. Returns whether it was accepted, or `None` if it must be
    /// reported again.
    async fn report(&self, id: TaskId, tenant: &str, result: &TaskResult) -> Option<bool> {
        let leader = self.peers.leader(id.session.shard())?;
        if leader == self.peers.me() {
            return self.matching.get()?.upgrade()?.finish(id, tenant, result.clone()).await;
        }
        let body = question::Body::Finished(result.message(id, tenant));
        match request(&self.peers, leader, body).await {
            Ok(answer::Body::Recorded(recorded)) => Some(recorded.counts),
            _ => None,
        }
    }
}

impl LocalPool for Pool {
    fn assign(&self, assignment: Box<Assignment>, from: NodeId, more: bool) -> Option<Arc<str>> {
        let queue = Arc::clone(&assignment.queue);
        let mut registry = self.registry.lock();
        let worker = registry.assign(assignment);
        if !registry.unpinned.is_empty() {
            self.has_unpinned.notify_one();
        }
        if worker.is_none() || more {
            registry.notify_when_free(from, &queue);
        }
        worker
    }

    fn redeliver(
        self: Arc<Self>,
        id: TaskId,
        tenant: Arc<str>,
        result: TaskResult,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.deliver_with_retries(id, tenant, result))
    }

    fn recorded(&self, id: TaskId, result: &TaskResult, accepted: bool) {
        // A task that continues at once has its next dispatch before the leader replies.
        if !accepted && !result.continues() {
            tracing::info!(task = %id, "rejected an outcome that arrived too late");
        }
        let freed = self.registry.lock().remove_task(id, ToWorker::Recorded(id));
        self.notify_leaders(freed);
    }
}
