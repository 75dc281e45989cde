//! The memory that a job holds: what it has read or rendered, and the result of its call.
//!
//! A job never waits with a copy. If there is no room for what it has just read, its plan ends as if the step were
//! gone, which drops everything. The job then waits for its [`Shortage`], and plans again.
//!
//! What it waits for has one order: room in its tenant's line, a place among the large calls, the memory of steps, a
//! slot of its provider, the memory of results.

use std::sync::Arc;

use hashbrown::HashMap;
use headroom::{FREE_BYTES, Headroom, Intake, Lease, Use};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::rota::Turn;

/// Memory above which the call of a model is built only when a provider is about to take it, in bytes.
const LARGE_CALL_BYTES: usize = 512 << 10;
/// How many times a value is in memory, unless its step says otherwise: as it is read, and in a command or a message.
const COPIES: usize = 2;

/// The memory that the steps of all shards draw from. The default is that of the process.
#[derive(Debug)]
pub struct StepMemory {
    headroom: Headroom,
    /// The places of large calls, by tenant and role.
    places: Mutex<HashMap<(String, String), Arc<Semaphore>>>,
}

/// The large calls that a job takes its place among.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) role: String,
    /// How many the role's providers take at a time.
    pub(crate) concurrency: usize,
}

/// What one job holds.
#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// What the present plan has counted. The lease may be larger, from a wait or from variables.
    bytes: usize,
    copies: Option<usize>,
    calls: Option<Box<Calls>>,
    /// On the heap, as only few steps need the space.
    large: Option<Box<Large>>,
    /// The slot that stands for the memory of a large outcome, until that has been proposed.
    slot: Option<Turn<'static>>,
    intake: Option<Arc<Intake>>,
}

#[derive(Debug)]
struct Large {
    tenant: String,
    lease: Lease,
    place: Option<OwnedSemaphorePermit>,
    /// The size for which the lease had no room.
    wanted: Option<usize>,
    /// The places of which it needs one, if none was free.
    full: Option<Arc<Semaphore>>,
}

/// What a job has to wait for before it plans again.
pub(crate) struct Shortage(Box<Large>);

impl Default for StepMemory {
    fn default() -> Self {
        Self::new(Headroom::process().clone())
    }
}

impl StepMemory {
    pub(crate) fn new(headroom: Headroom) -> Self {
        Self { headroom, places: Mutex::default() }
    }

    fn places(&self, tenant: &str, Calls { role, concurrency }: &Calls) -> Arc<Semaphore> {
        // Some more, so that the next calls are ready when slots become free.
        let count = concurrency.saturating_add(concurrency / 8 + 1).min(Semaphore::MAX_PERMITS);
        let mut places = self.places.lock();
        Arc::clone(
            places
                .entry((tenant.to_owned(), role.clone()))
                .or_insert_with(|| Arc::new(Semaphore::new(count))),
        )
    }
}

impl Holdings {
    /// Says how many times the step has each of its values in memory, and whether it calls a model with them.
    pub(crate) fn describe(&mut self, copies: usize, calls: Option<Calls>) {
        (self.copies, self.calls) = (Some(copies), calls.map(Box::new));
    }

    /// Counts a value of `len` bytes, and `parsed` further ones. Returns `false` if the job has to wait first.
    pub(crate) fn hold(
        &mut self,
        memory: &StepMemory,
        tenant: impl FnOnce() -> String,
        (len, parsed): (usize, usize),
    ) -> bool {
        self.bytes += len * self.copies.unwrap_or(COPIES) + parsed;
        self.cover(memory, tenant, 0)
    }

    /// Like [`Holdings::hold`], with `brief` further bytes that are dropped before anything else is counted.
    pub(crate) fn cover(
        &mut self,
        memory: &StepMemory,
        tenant: impl FnOnce() -> String,
        brief: usize,
    ) -> bool {
        let bytes = self.bytes + brief;
        if bytes <= FREE_BYTES {
            return true;
        }
        let large = self.large.get_or_insert_with(|| {
            let tenant = tenant();
            let lease = memory.headroom.pool(Use::Steps).lease(&tenant);
            Box::new(Large { tenant, lease, place: None, wanted: None, full: None })
        });
        if let Some(calls) = &self.calls
            && self.bytes > LARGE_CALL_BYTES
            && large.place.is_none()
        {
            let places = memory.places(&large.tenant, calls);
            large.place = Arc::clone(&places).try_acquire_owned().ok();
            large.full = large.place.is_none().then_some(places);
        }
        let has_room =
            large.full.is_none() && large.lease.try_grow(bytes.saturating_sub(large.lease.bytes()));
        large.wanted = (!has_room).then_some(bytes);
        has_room
    }

    /// Returns the memory that the present plan has not counted, before a long wait.
    pub(crate) fn settle(&mut self) {
        if let Some(large) = &mut self.large {
            large.lease.shrink_to(self.bytes);
        }
    }

    /// Returns all memory, because the job has dropped its values.
    pub(crate) fn release(&mut self) {
        (self.bytes, self.large) = (0, None);
    }

    pub(crate) fn keep_slot(&mut self, slot: Turn<'static>) {
        self.slot.get_or_insert(slot);
    }

    /// The memory for the result of the job's call, which counts until the job ends.
    pub(crate) fn intake(&mut self, memory: &StepMemory, tenant: &str) -> Arc<Intake> {
        let new = || Arc::new(Intake::new(memory.headroom.pool(Use::Results), tenant));
        Arc::clone(self.intake.get_or_insert_with(new))
    }

    /// Ends a plan that had no result. Returns what it lacked, if that was the reason.
    pub(crate) fn end_plan(&mut self) -> Option<Shortage> {
        (self.bytes, self.slot) = (0, None);
        self.large.take_if(|large| large.wanted.is_some()).map(Shortage)
    }
}

impl Shortage {
    /// Whether the providers have their hands full.
    pub(crate) fn is_of_places(&self) -> bool {
        self.0.full.is_some()
    }

    /// Waits until the next plan of the job gets further.
    pub(crate) async fn wait(self, holdings: &Mutex<Holdings>) {
        let Self(mut large) = self;
        if let Some(places) = large.full.take() {
            // Those that have a place may need this memory.
            large.lease.shrink_to(0);
            large.place = places.acquire_owned().await.ok();
        }
        let wanted = large.wanted.take().unwrap_or_default();
        large.lease.grow_to(wanted).await;
        holdings.lock().large = Some(large);
    }
}

#[cfg(test)]
mod tests;
