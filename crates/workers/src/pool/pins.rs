//! Pins a session to the version of the worker that is about to get its first task of a queue.
//!
//! **Invariant:** a worker with a version is sent a task only after that pin is committed. So no result is ever saved
//! by a version that the session does not remember, and no session is pinned while it only waits for a slot.

use std::sync::Arc;

use machine::{Command, Outcome, VersionPin, VersionUpdate};

use super::{Pool, RETRY_PAUSE, ToWorker, registry::Unpinned};

impl Pool {
    async fn pin(self: Arc<Self>, Unpinned { worker, version, assignment }: Unpinned) {
        let (id, pin) = (assignment.id, VersionPin { queue: assignment.queue.queue.clone(), version });
        let update = VersionUpdate::Pin { session: id.session, pin };
        let outcome = loop {
            if !self.registry.lock().has(worker, id) {
                return;
            }
            match Box::pin(self.propose(update.clone())).await {
                Some(outcome) => break outcome,
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        let mut registry = self.registry.lock();
        if matches!(outcome, Outcome::Refused(_)) {
            // Another task of the session was faster, on another version.
            let freed = registry.hand_back(worker, id);
            drop(registry);
            self.notify_leaders(freed);
        } else if registry.has(worker, id) {
            registry.send(Some(worker), ToWorker::Task(assignment));
        }
    }

    async fn propose(&self, update: VersionUpdate) -> Option<Outcome> {
        let matching = self.matching.get()?.upgrade()?;
        let group = matching.groups().get(&update.session()?.shard())?;
        group.propose(Command::Versions(Box::new(update))).await.ok()
    }
}

/// Pins the sessions of the tasks that the registry holds back, all at the same time.
pub(crate) async fn pin_sessions(pool: Arc<Pool>) {
    loop {
        pool.has_unpinned.notified().await;
        let unpinned = std::mem::take(&mut pool.registry.lock().unpinned);
        for task in unpinned {
            tokio::spawn(Arc::clone(&pool).pin(task));
        }
    }
}
