//! External workers: how they get tasks and return results.
//!
//! Every node has two parts. [`Matching`] works for the shards that the node leads: it queues steps that wait
//! for a worker, and leases assigned steps to the node that the worker is connected to. [`Pool`] holds the
//! workers connected to this node and their tasks. The parts of all nodes communicate through
//! [`consensus::Peers`].
//!
//! - None of this is in the log. A new leader asks every node which tasks its workers have, adopts those, and
//!   raises the dispatch of all others before it assigns them again.
//! - **Invariant:** a (session, step, dispatch) is assigned at most once, even across leader changes. If it
//!   is unknown whether it was assigned, the dispatch is raised first.
//! - A worker is alive while its node hears from it; a node is alive while it announces itself. Lost tasks are
//!   assigned again under a new dispatch. That counts as a failed attempt only if it happens repeatedly.
//! - Tasks of sessions that are pinned to a version wait in a line of their own. The others go to the newest version.
//! - A node reads saved results for its workers page by page, from its own replica or from another node's.
//! - The leader prices the model calls in a save. If they use up a budget, it takes the task away before it answers.
//! - [`Streams`] keeps what agents and workers write, in the leader's memory.

pub mod conversation;
mod delivery;
mod dispatch;
#[cfg(test)]
mod fixture;
pub mod journal;
mod listing;
mod matching;
mod pool;
mod request;
mod service;
mod streams;
mod task;
mod timeouts;
mod transfers;
pub mod trials;
mod unsent;

pub use delivery::Delivery;
pub use dispatch::{Running, redispatch, until_durable};
pub use listing::{Listing, QueueEntry, STRANDED_MAX, WorkerEntry};
pub use matching::{Ended, Lease, Matching, OfferResult, Placement, Rank, Slot, Start, resolution};
pub use pool::{Connection, Hello, Pool, ToWorker, Version};
pub use service::{Load, Workers};
pub use streams::{LIVE_STEPS_MAX, StreamCounts, StreamPermit, StreamWriter, Streams, TextKind};
pub use task::{Assignment, QueueKey, TaskId, TaskResult, numbered_key, short_text};
pub use timeouts::Timeouts;
