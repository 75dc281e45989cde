//! Evaluates the templates, expressions, schemas and workflows of tenants in separate processes.
//!
//! The libraries that evaluate them limit only some of the cost, and each of their releases adds functions.
//! Everything that is not plain ([`workflow::plain`]) therefore goes to one of a few child processes, which
//! have limited memory and CPU time, cannot open files or connections, and hold no secrets. A child that
//! exceeds its limits is killed: the evaluation fails, the next one gets a new child, and the node survives.
//!
//! - `pool.rs` is the node's side: a bounded number of children that handle one request at a time.
//! - `turns.rs` shares them among tenants.
//! - `child.rs` is the child's side: what the program does when it is started as a child.
//! - `frame.rs` is the protocol between them.
//! - **Invariant:** a node never runs a library on a tenant's text unless a child process has survived it. The only
//!   exception is cron patterns, which have at most 128 characters.
//! - **Not here:** sessions, storage, network.

mod child;
mod frame;
mod pool;
mod turns;

pub use child::{STACK_BYTES, run_if_child};
pub use frame::{EvalRequest, EvalResponse};
pub use pool::{Error, Evaluator, Options};
pub use turns::Caller;

use std::time::Duration;

/// Size from which a payload gets higher limits, and a process of its own, in bytes.
pub const LARGE_BYTES: usize = 2 << 20;
/// Further memory for each [`LARGE_BYTES`] of a payload, in bytes.
const MEMORY_PER_UNIT: u64 = 128 << 20;
/// Most memory that a large payload adds, in bytes.
const MEMORY_ADDED_MAX: u64 = 2 << 30;

/// Resource limits of one evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Memory in bytes, on top of what the process already uses.
    pub memory: u64,
    /// CPU time.
    pub cpu: Duration,
}

impl Limits {
    /// Limits in a node: 64 MiB and one second.
    pub const DEFAULT: Self = Self { memory: 64 << 20, cpu: Duration::from_secs(1) };

    /// The limits for a payload of this size. For each full [`LARGE_BYTES`], it gets its CPU time once more, and the
    /// memory that such a text may take when it is parsed, converted and returned.
    #[must_use]
    pub fn for_payload(self, bytes: usize) -> Self {
        let units = u32::try_from(bytes / LARGE_BYTES).unwrap_or(u32::MAX);
        Self {
            memory: self.memory + (u64::from(units) * MEMORY_PER_UNIT).min(MEMORY_ADDED_MAX),
            cpu: self.cpu.saturating_mul(units.saturating_add(1)),
        }
    }
}
