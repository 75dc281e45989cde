//! How a caller keeps the calls of a chain within its budget, and learns what they use even if it stops them.

use futures_util::future::BoxFuture;
use machine::{Failure, Usage};

/// Decides about each call, and is told what it uses. Its methods run on the calling task, and must not block.
pub trait Supervisor: Sync {
    /// Waits until the next model of the chain may be asked. A failure ends the chain.
    fn approve(&self) -> BoxFuture<'_, Result<(), Failure>>;

    /// Whether a call that has its slot may begin now. If not, it gives the slot up and waits for
    /// [`Supervisor::until_resumed`].
    fn begin(&self) -> bool;

    /// Waits until [`Supervisor::begin`] is worth another try.
    fn until_resumed(&self) -> BoxFuture<'_, ()>;

    /// The call in flight has used about this much so far.
    fn progressed(&self, usage: Usage);

    /// The call has ended, and has used this much.
    fn ended(&self, usage: Usage);
}
