//! Leader-only: turns effects into work, runs it, proposes outcomes.
//!
//! An [`Engine`] watches one shard. When this node becomes leader, it subscribes to the shard's effects, re-sends
//! the work pending in the tables under new dispatches, and from then on starts a task for each piece of work. A
//! task reads the rows, evaluates, calls a provider and proposes the outcome.
//!
//! - **Invariant:** work starts only while this node leads; losing leadership aborts all tasks.
//! - **Invariant:** an outcome carries the dispatch under which the work was sent.
//! - **Not here:** HTTP handlers, regions.

mod admission;
mod bill;
mod cache;
mod claim;
mod definitions;
mod engine;
mod evaluation;
mod faults;
mod files;
#[cfg(test)]
mod fixture;
mod guard;
mod migration;
mod permits;
mod plain_schema;
mod reservations;
pub mod scripted;
mod spend;
mod steps;
mod texts;
mod timers;
pub mod values;
mod work;

pub use admission::{Room, StepAdmission, StepGate};
pub use cache::{CachePolicy, RoleCachePolicy};
pub use engine::{Engine, Services};
pub use files::{FILES, FileLimit};
pub use guard::Guard;
pub use spend::TenantAccounts;
