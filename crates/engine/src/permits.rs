//! Limits on the jobs of a shard.
//!
//! Tenants take turns at the permits, and a job gives its own back while it waits for a vendor. The number of jobs that
//! do so is limited by a line that only their tenant uses. For their memory, see `holdings.rs`.

use std::{
    pin::{Pin, pin},
    sync::Arc,
};

use futures_util::FutureExt as _;
use hashbrown::{HashMap, HashSet};
use ids::{SessionId, StepId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    backlog::Runnable,
    rota::{Owned, Rota, Turn},
};

/// Maximum number of jobs per shard that compute or propose at a time. More wait.
const CONCURRENCY: isize = 512;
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
    jobs: Rota,
    lines: Mutex<HashMap<(String, Line), Arc<Semaphore>>>,
    /// The steps that wait for their turn at a provider.
    waiting: Mutex<HashSet<(SessionId, StepId)>>,
}

/// Allows a job to run.
pub(crate) struct Permit<'a> {
    permits: &'a Permits,
    job: &'a dyn Owned,
    held: Option<Turn<'a>>,
    /// The room that the job takes in a line of its tenant.
    room: Option<OwnedSemaphorePermit>,
    runnable: Option<Runnable<'a>>,
}

/// Records whether a step waits for its turn at a provider, until it is dropped.
#[derive(Debug)]
pub(crate) struct WaitFlag<'a> {
    permits: &'a Permits,
    step: (SessionId, StepId),
}

impl Permits {
    pub(crate) fn new() -> Self {
        Self { jobs: Rota::new(CONCURRENCY), lines: Mutex::default(), waiting: Mutex::default() }
    }

    pub(crate) async fn acquire<'a>(&'a self, job: &'a dyn Owned) -> Permit<'a> {
        Permit { permits: self, job, held: Some(self.jobs.acquire(job).await), room: None, runnable: None }
    }

    /// Lets another job run during a wait. Unlike with [`Permit::released`], the caller goes on at once afterwards, so
    /// nobody waits for what it has got while it waits for a permit.
    pub(crate) async fn lend<T>(&self, wait: impl Future<Output = T>) -> T {
        let _loan = self.jobs.lend();
        wait.await
    }

    pub(crate) fn wait_flag(&self, session: SessionId, step: StepId) -> WaitFlag<'_> {
        WaitFlag { permits: self, step: (session, step) }
    }

    /// Whether a step waits for its turn at a provider.
    pub(crate) fn is_waiting(&self, session: SessionId, step: StepId) -> bool {
        self.waiting.lock().contains(&(session, step))
    }
}

impl<'a> Permit<'a> {
    /// Counts the job as runnable for as long as it has or awaits the permit.
    pub(crate) fn counting(self, runnable: Runnable<'a>) -> Self {
        Self { runnable: Some(runnable), ..self }
    }

    fn set_waiting(&mut self, is_waiting: bool) {
        if let Some(runnable) = &mut self.runnable {
            runnable.set_waiting(is_waiting);
        }
    }

    /// Lets another job run during a wait. That is pinned by the caller, or the job would need its space twice.
    pub(crate) async fn released<T>(&mut self, wait: Pin<&mut impl Future<Output = T>>) -> T {
        self.held = None;
        self.set_waiting(true);
        let result = wait.await;
        self.set_waiting(false);
        self.held = Some(self.permits.jobs.acquire(self.job).await);
        result
    }

    /// Like [`Permit::released`], for something that rarely has to wait.
    pub(crate) async fn released_if_pending<T>(&mut self, mut wait: Pin<&mut impl Future<Output = T>>) -> T {
        match wait.as_mut().now_or_never() {
            Some(result) => result,
            None => self.released(wait).await,
        }
    }

    /// Waits for room in a line of a tenant. The job keeps it until it ends, even if it plans again.
    pub(crate) async fn enter(&mut self, tenant: String, line: Line, on_wait: impl FnOnce()) {
        if self.room.is_some() {
            return;
        }
        let calls = match line {
            Line::Role(_, concurrency) => concurrency,
            Line::Search | Line::Calls => 0,
        };
        let new = || Arc::new(Semaphore::new(calls.saturating_add(LINE_SPARE).min(Semaphore::MAX_PERMITS)));
        let line = Arc::clone(self.permits.lines.lock().entry((tenant, line)).or_insert_with(new));
        self.room = match Arc::clone(&line).try_acquire_owned() {
            Ok(room) => Some(room),
            Err(_) => {
                on_wait();
                self.released(pin!(line.acquire_owned())).await.ok()
            }
        };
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

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::task::coop::unconstrained;

    use super::*;

    #[tokio::test]
    async fn a_job_lends_its_permit_only_while_it_waits() {
        let permits = Permits::new();
        let acquire = || unconstrained(permits.acquire(&"a")).now_or_never();
        let mut held = join_all((0..CONCURRENCY).map(|_| permits.acquire(&"a"))).await;
        assert!(acquire().is_none());
        let mut wait = Box::pin(permits.lend(std::future::pending::<()>()));
        assert!(wait.as_mut().now_or_never().is_none());
        held.push(acquire().expect("another job runs"));
        drop((wait, held.pop()));
        assert!(acquire().is_none(), "the limit holds again");
        drop(held.pop());
        assert!(acquire().is_some());
    }
}
