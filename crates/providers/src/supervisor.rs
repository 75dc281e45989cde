//! How a caller keeps the calls of a chain within its budget, and learns what they use even if it stops them.

use std::future::ready;

use futures_util::future::BoxFuture;
use machine::{Call, Failure};

/// Decides about each call, and is told what it uses. Its methods run on the calling task, and must not block. By
/// default, every call may begin at once.
pub trait Supervisor: Sync {
    /// Waits until the next model of the chain may be asked. A failure ends the chain.
    fn approve(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(ready(Ok(())))
    }

    /// Whether a call that has its slot may begin now. If not, it gives the slot up and waits for
    /// [`Supervisor::until_resumed`].
    fn begin(&self) -> bool {
        true
    }

    /// Waits until [`Supervisor::begin`] is worth another try.
    fn until_resumed(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    /// A call is about to be sent, or has gone on for another second. It has what would count if it were cut off now.
    fn progressed(&self, _call: &Call) {}

    /// A call that was made has ended, or its future is being dropped. These are the calls of a report that have a
    /// charge, in the same order.
    fn ended(&self, call: &Call);
}
