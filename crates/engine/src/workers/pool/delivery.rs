//! Delivers the results of tasks to the leaders of their shards.

use std::sync::{Arc, Weak};

use proto::{
    api::TaskFailure,
    peer::{answer, question},
};
use tokio::{runtime::Handle, sync::oneshot};

use super::{Pool, RETRY_PAUSE, ToWorker};
use crate::workers::{TaskId, TaskResult, request};

/// A result for the job that waits for it. If it is dropped without [`Delivery::confirm`], the result is delivered
/// again, to whichever node leads by then.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) result: TaskResult,
    /// `None` once it is confirmed.
    sender: Option<Sender>,
}

#[derive(Debug)]
enum Sender {
    /// A caller that waits for the confirmation, and retries without one.
    Caller(oneshot::Sender<bool>),
    /// The pool of this node. Most results take this path, which needs no Tokio task of its own.
    Pool { pool: Arc<Pool>, id: TaskId, tenant: Arc<str> },
}

impl Delivery {
    /// A delivery, and the receiver of its confirmation.
    pub(in crate::workers) fn awaited(result: TaskResult) -> (Self, oneshot::Receiver<bool>) {
        let (reply, accepted) = oneshot::channel();
        (Self { result, sender: Some(Sender::Caller(reply)) }, accepted)
    }

    /// Reports whether the result was accepted. Either way, the worker may forget it.
    pub(crate) fn confirm(mut self, accepted: bool) {
        match self.sender.take() {
            // Fails if the worker's node is gone.
            Some(Sender::Caller(reply)) => _ = reply.send(accepted),
            Some(Sender::Pool { pool, id, .. }) => pool.recorded(id, &self.result, accepted),
            None => {}
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        // Without a runtime, the node is stopping. The worker then reports the result to another one.
        if let Some(Sender::Pool { pool, id, tenant }) = self.sender.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(pool.deliver_with_retries(id, tenant, self.result.clone()));
        }
    }
}

impl Pool {
    /// Delivers a result to the shard's leader, and tells the worker once it is recorded.
    pub(super) fn deliver(self: &Arc<Self>, id: TaskId, tenant: Arc<str>, result: TaskResult) {
        // A leader of an older release would not understand it.
        let refusal = if result.continues() { self.refusal() } else { None };
        let failed =
            |TaskFailure { code, message, permanent }| TaskResult::Failed { code, message, permanent };
        let (pool, result) = (Arc::clone(self), refusal.map_or(result, failed));
        let matching = self.matching.get().and_then(Weak::upgrade);
        match matching.and_then(|matching| matching.waiting_job(id, &tenant)) {
            Some(job) => job.finish(Delivery { result, sender: Some(Sender::Pool { pool, id, tenant }) }),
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

    fn recorded(&self, id: TaskId, result: &TaskResult, accepted: bool) {
        // A task that continues at once has its next dispatch before the leader replies.
        if !accepted && !result.continues() {
            tracing::info!(task = %id, "rejected an outcome that arrived too late");
        }
        let freed = self.registry.lock().remove_task(id, ToWorker::Recorded(id));
        self.notify_leaders(freed);
    }
}
