//! Leader-only: turns effects into work, runs it, proposes outcomes.
//!
//! [`Engines`] has an engine for each shard. When this node becomes leader, that subscribes to the shard's effects,
//! re-sends the work pending in the tables under new dispatches, and from then on starts a task for each piece of work.
//! A task reads the rows, evaluates, calls a provider and proposes the outcome.
//!
//! `engine.rs` turns effects into tasks, `work.rs` runs one, and `steps/` has what each kind of step does. The call of
//! an agent is in `model_call/`. All of them read and propose through the `Job` of `job.rs`.
//!
//! - **Invariant:** work starts only while this node leads; losing leadership aborts all tasks. External workers
//!   keep theirs.
//! - **Invariant:** an outcome carries the dispatch under which the work was sent.
//! - **Invariant:** a job that waits for memory holds no copy of its values; see `holdings.rs`.
//! - If the engine falls so far behind that effects are dropped, it compares its tasks with the pending work in the
//!   tables: it recalls what is no longer needed, and starts what it missed.
//! - **Not here:** HTTP handlers, regions.

mod admission;
mod backlog;
mod bill;
mod cache;
mod catalog;
mod definitions;
mod embedder;
mod engine;
mod engines;
mod evaluation;
mod faults;
mod files;
#[cfg(test)]
mod fixture;
mod guard;
mod holdings;
mod job;
mod key_budgets;
mod listings;
mod model_call;
mod outbound;
mod outcome;
mod permits;
mod plain_schema;
mod recorder;
mod reservations;
mod rota;
pub mod scripted;
mod services;
mod spend;
mod steps;
mod texts;
mod timers;
mod trials;
pub mod values;
mod waiting_turns;
mod work;

pub use admission::{MemoryCall, MemoryReply, Place, Room, StepAdmission, StepGate};
pub use backlog::{Admitted, Backlog, Overloaded, TimeLimit};
pub use cache::{CachePolicy, RoleCachePolicy};
pub use embedder::TenantEmbedder;
pub use engines::Engines;
pub use files::{FILES, FileLimit};
pub use guard::Guard;
pub use holdings::StepMemory;
pub use recorder::{CallRecorder, TenantCalls};
pub use services::Services;
pub use spend::TenantAccounts;
pub use steps::{best_that_fit, read_record};
