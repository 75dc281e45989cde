//! A worker's connection to this node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use headroom::Lease;
use proto::{
    api,
    peer::{self, question},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{
    super::{Assignment, TaskId, TaskResult, request::request_leader},
    Pool, has_usage,
    registry::Added,
};

/// Pages of saved results that may be read and not yet sent to one worker. One may have a large value.
const PAGES_MAX: usize = 4;

/// A message to a worker.
#[derive(Debug, Clone)]
pub enum ToWorker {
    /// Run this task.
    Task(Box<Assignment>),
    /// The outcome of this task is known; the worker can forget it.
    Recorded(TaskId),
    /// Results of a task were saved, or refused.
    Saved(api::Saved),
    /// A page of saved results. It counts as unsent until its permit is dropped.
    Fetched(Box<api::Fetched>, Arc<OwnedSemaphorePermit>),
    /// This task is no longer needed.
    Revoked(TaskId),
    /// Connect to another node.
    Leave,
}

/// How a worker introduces itself.
#[derive(Debug, Clone)]
pub struct Hello {
    /// The tenant whose sessions it works for.
    pub tenant: Arc<str>,
    /// Its human-readable name.
    pub name: Arc<str>,
    /// Identifies this run of the worker.
    pub instance: String,
    /// The queues it serves.
    pub queues: Vec<String>,
    /// Maximum number of tasks at a time.
    pub capacity: u32,
    /// The tasks it already has.
    pub tasks: Vec<TaskId>,
    /// The version of its code.
    pub version: Option<Version>,
}

/// The version of a worker's code.
#[derive(Debug, Clone)]
pub struct Version {
    /// What the worker calls it.
    pub name: String,
    /// For each queue, its [rank](machine::KnownVersion::rank).
    pub ranks: BTreeMap<String, u64>,
}

/// A worker's connection. Dropping it disconnects the worker.
#[derive(Debug)]
pub struct Connection {
    pool: Arc<Pool>,
    worker: u64,
    tenant: Arc<str>,
    pages: Arc<Semaphore>,
}

impl Pool {
    /// Adds a worker that has connected. `None` if the node is about to stop.
    pub fn connect(self: &Arc<Self>, hello: Hello) -> Option<(Connection, mpsc::Receiver<ToWorker>)> {
        let tenant = Arc::clone(&hello.tenant);
        // So that a limit applies to a worker that starts right after it was set.
        if let Some(matching) = self.matching.get().and_then(Weak::upgrade) {
            self.read_limits(&matching);
        }
        let Added { worker, messages, tasks } = self.registry.lock().add(hello)?;
        for (shard, tasks) in tasks {
            tokio::spawn(Arc::clone(self).claim_tasks(shard, tasks, Arc::clone(&tenant)));
        }
        self.changed.notify_one();
        let pages = Arc::new(Semaphore::new(PAGES_MAX));
        Some((Connection { pool: Arc::clone(self), worker, tenant, pages }, messages))
    }
}

impl Connection {
    /// Records a sign of life from the worker.
    pub fn keep_alive(&self) {
        self.pool.registry.lock().keep_alive(self.worker);
    }

    /// Stops giving tasks to the worker.
    pub fn leaving(&self) {
        self.keep_alive();
        self.pool.registry.lock().retire(self.worker);
        self.pool.changed.notify_one();
    }

    /// Changes how many tasks the worker takes at once, unless it is leaving.
    pub fn set_capacity(&self, capacity: u32) {
        self.pool.registry.lock().set_capacity(self.worker, capacity);
        self.pool.changed.notify_one();
    }

    /// Passes the progress of a task on to its leader.
    pub fn progress(&self, id: TaskId, text: String) {
        self.keep_alive();
        let is_own = self.pool.registry.lock().has(self.worker, id);
        if is_own {
            let (peers, body) =
                (self.pool.peers.clone(), peer::TaskProgress { id: Some(id.message()), text });
            tokio::spawn(async move {
                // If this is lost, the next report replaces it.
                let _ = request_leader(&peers, id.session.shard(), question::Body::Progress(body)).await;
            });
        }
    }

    /// Passes output of a task on to its leader.
    pub fn output(&self, id: TaskId, text: &str, answers: Vec<api::AnswerPiece>) {
        self.keep_alive();
        let is_own = self.pool.registry.lock().has(self.worker, id);
        if is_own && !(text.is_empty() && answers.is_empty()) {
            self.pool.send_output(id, text, answers);
        }
    }

    /// Saves results of parts of a task. Their calls of models count even if the worker no longer has it. `memory` is
    /// kept until they are saved.
    pub fn save(&self, id: TaskId, save: api::Save, memory: Option<Arc<Lease>>) {
        self.keep_alive();
        // Without the task, its worker is about to learn that it is no longer needed.
        if has_usage(&save) || self.pool.registry.lock().has(self.worker, id) {
            self.pool.drop_saved_answers(id, &save.results);
            let (pool, worker, tenant) = (Arc::clone(&self.pool), self.worker, self.tenant.to_string());
            tokio::spawn(async move {
                pool.save(worker, id, tenant, save).await;
                drop(memory);
            });
        }
    }

    /// Sends the worker saved results that it lacks.
    pub fn fetch(&self, id: TaskId, fetch: api::Fetch) {
        self.keep_alive();
        let tenant = self.pool.registry.lock().tenant(self.worker, id).map(str::to_owned);
        // Without the task, its worker is about to learn that it is no longer needed.
        let Some(tenant) = tenant else { return };
        let (pool, pages, worker) = (Arc::clone(&self.pool), Arc::clone(&self.pages), self.worker);
        tokio::spawn(async move {
            let Ok(permit) = pages.acquire_owned().await else { return };
            let page = pool.fetch(id, &tenant, &fetch).await;
            let mut fetched = Box::new(api::Fetched { task: fetch.task, ..api::Fetched::default() });
            match page {
                Ok(page) => (fetched.results, fetched.journal) = (page.results, Some(page.journal)),
                Err(refused) => fetched.refused = Some(refused),
            }
            pool.registry.lock().send(Some(worker), ToWorker::Fetched(fetched, Arc::new(permit)));
        });
    }

    /// Prepares a task for a worker that understands neither pieces nor journals. Returns `false` if it is too large
    /// for that. Its attempt has then failed.
    pub async fn complete(&self, task: &mut Assignment) -> bool {
        let Err(api::TaskFailure { code, message, permanent }) = self.pool.complete(task).await else {
            return true;
        };
        self.finished(task.id, TaskResult::Failed { code, message, permanent });
        false
    }

    /// Keeps the memory of a large result, which is about to be reported, until it is recorded.
    pub fn hold(&self, id: TaskId, memory: Arc<Lease>) {
        self.pool.registry.lock().hold(self.worker, id, memory);
    }

    /// Reports the result of a task.
    pub fn finished(&self, id: TaskId, result: TaskResult) {
        let mut registry = self.pool.registry.lock();
        registry.keep_alive(self.worker);
        let Some((tenant, freed)) = registry.finish(self.worker, id) else { return };
        drop(registry);
        self.pool.deliver_after_output(id, tenant, result);
        self.pool.notify_leaders(freed);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.pool.registry.lock().remove(self.worker, false);
        self.pool.changed.notify_one();
    }
}
