//! Limits the memory of large tasks that are on their way to a worker.
//!
//! A task for which there is no room is declined. It waits in its queue without its values, which are read again.

use std::sync::Arc;

use bytes::Bytes;
use headroom::{Lease, Use};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::Assignment;

/// Maximum size of the large tasks that one worker has not been sent yet. A larger one counts as this much.
pub(crate) const WORKER_BYTES_MAX: usize = 128 << 20;

/// Reserves the memory of a task at this node; `None` if there is no room.
pub(crate) fn reserve(assignment: &Assignment) -> Option<Lease> {
    headroom::pool(Use::Responses).try_reserve(&assignment.queue.tenant, assignment.values_len())
}

fn weight(assignment: &Assignment) -> u32 {
    u32::try_from(assignment.values_len().min(WORKER_BYTES_MAX)).unwrap_or(u32::MAX)
}

/// The room for the large tasks of one worker.
#[derive(Debug)]
pub(crate) struct Unsent(Arc<Semaphore>);

/// The input of a task, with the room that the task takes.
struct Counted {
    input: Bytes,
    _permits: (OwnedSemaphorePermit, Lease),
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.input
    }
}

impl Unsent {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(WORKER_BYTES_MAX)))
    }

    /// Counts a task until its input is dropped. Returns `false` if there is no room. A small one needs none.
    pub(crate) fn admit(&self, assignment: &mut Assignment) -> bool {
        if !assignment.is_large() {
            return true;
        }
        let own = Arc::clone(&self.0).try_acquire_many_owned(weight(assignment)).ok();
        let Some(permits) = own.zip(reserve(assignment)) else { return false };
        let input = std::mem::take(&mut assignment.input);
        assignment.input = Bytes::from_owner(Counted { input, _permits: permits });
        true
    }
}
