//! Limits on the jobs of a shard.
//!
//! All tenants share the permits, so a job gives its own back while it waits for a vendor. What it holds in memory
//! meanwhile, such as a rendered prompt, is limited by a line that only its tenant uses.

use std::{
    pin::{Pin, pin},
    sync::Arc,
};

use hashbrown::{HashMap, HashSet};
use ids::{SessionId, StepId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Maximum number of jobs per shard that compute or propose at a time. More wait.
const CONCURRENCY: usize = 512;
/// Room in a line beyond the calls that the providers take at a time: for the next ones, and for those that the cache
/// answers.
const LINE_SPARE: usize = 512;

/// What a tenant's jobs wait for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Line {
    /// The chain of a configured role, with the number of calls that its providers take at a time.
    Role(String, usize),
    /// The vectors of search texts.
    Search,
    /// The responses to HTTP requests and MCP calls.
    Calls,
}

/// The permits and lines of a shard.
#[derive(Debug)]
pub(crate) struct Permits {
    jobs: Semaphore,
    lines: Mutex<HashMap<(String, Line), Arc<Semaphore>>>,
    /// The steps that wait for their turn at a provider.
    waiting: Mutex<HashSet<(SessionId, StepId)>>,
}

/// Allows a job to run.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    permits: &'a Permits,
    held: Option<SemaphorePermit<'a>>,
}

/// Records whether a step waits for its turn at a provider, until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitFlag<'a> {
    permits: &'a Permits,
    step: (SessionId, StepId),
}

impl Permits {
    pub(crate) fn new() -> Self {
        Self { jobs: Semaphore::new(CONCURRENCY), lines: Mutex::default(), waiting: Mutex::default() }
    }

    pub(crate) async fn acquire(&self) -> Permit<'_> {
        // The semaphore is never closed.
        Permit { permits: self, held: self.jobs.acquire().await.ok() }
    }

    pub(crate) fn wait_flag(&self, session: SessionId, step: StepId) -> WaitFlag<'_> {
        WaitFlag { permits: self, step: (session, step) }
    }

    /// Whether a step waits for its turn at a provider.
    pub(crate) fn is_waiting(&self, session: SessionId, step: StepId) -> bool {
        self.waiting.lock().contains(&(session, step))
    }
}

impl Permit<'_> {
    /// Lets another job run during a wait. That is pinned by the caller, or the job would need its space twice.
    pub(crate) async fn released<T>(&mut self, wait: Pin<&mut impl Future<Output = T>>) -> T {
        self.held = None;
        let result = wait.await;
        *self = self.permits.acquire().await;
        result
    }

    /// Waits for room in a line of a tenant. The job keeps it until it drops the result.
    pub(crate) async fn enter(
        &mut self,
        tenant: String,
        line: Line,
        on_wait: impl FnOnce(),
    ) -> Option<OwnedSemaphorePermit> {
        let calls = match line {
            Line::Role(_, concurrency) => concurrency,
            Line::Search | Line::Calls => 0,
        };
        let new = || Arc::new(Semaphore::new(calls.saturating_add(LINE_SPARE).min(Semaphore::MAX_PERMITS)));
        let line = Arc::clone(self.permits.lines.lock().entry((tenant, line)).or_insert_with(new));
        match Arc::clone(&line).try_acquire_owned() {
            Ok(room) => Some(room),
            Err(_) => {
                on_wait();
                self.released(pin!(line.acquire_owned())).await.ok()
            }
        }
    }
}

impl WaitFlag<'_> {
    pub(crate) fn set(&self, is_waiting: bool) {
        let mut waiting = self.permits.waiting.lock();
        if is_waiting {
            waiting.insert(self.step);
        } else {
            waiting.remove(&self.step);
        }
    }
}

impl Drop for WaitFlag<'_> {
    fn drop(&mut self) {
        self.set(false);
    }
}
