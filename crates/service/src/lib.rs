//! What the API does, whatever the protocol: one service for each resource.
//!
//! A service takes the tenant and the types of `api`, and reaches Raft through [`Shards`]. Sessions have several
//! services, which [`Sessions`] bundles. Every protocol starts a session through [`starts::Starts::start_and_wait`],
//! and follows it through [`streams`].
//!
//! - **Invariant:** no response shows a state of a `geo` session before another cluster has it, unless the client has
//!   asked for a stale read or an operator has degraded the durability. So every response about a session waits in
//!   `session_store/durable.rs`.
//! - **Invariant:** sessions and events have a placeholder for each large value, so they are serialized only through
//!   [`large_values`].
//! - **Not here:** HTTP, gRPC, tokens and the configuration file.

pub mod approvals;
mod archive;
pub mod attended;
pub mod audit;
mod backups;
mod budget_keys;
mod budgets;
mod cache;
mod cache_encryption;
pub mod capacity;
mod cluster;
mod conversations;
#[cfg(test)]
mod counting;
mod demand;
mod errors;
pub mod histories;
pub mod large_values;
mod memory;
mod names;
pub mod openai;
pub mod orphans;
mod pages;
mod questions;
mod queues;
mod quotas;
pub mod reads;
mod schedules;
mod session_store;
pub mod sessions;
mod shards;
mod show;
mod skipping;
mod slot_keys;
pub mod starts;
mod steering;
pub mod streams;
mod times;
mod tokens;
pub mod updates;
pub mod upkeep;
mod versions;
mod waits;
mod workflows;
mod world;

pub use self::memory::AgentMemory;
pub use archive::{ArchiveMode, Archiver};
pub use backups::{AffectedSession, BackupOptions, Backups, CopyKeys, affected_sessions};
pub use budget_keys::BudgetKeys;
pub use budgets::{Budgets, Tenants};
pub use cache::{Cache, CacheCounts, SharedAnswers};
pub use cache_encryption::EncryptedStore;
pub use cluster::Cluster;
pub use conversations::{Conversations, check_name as check_conversation_name};
pub use machine::{Quota, QuotaLimits};
pub use names::Names;
pub use questions::answer_names;
pub use queues::Queues;
pub use quotas::Quotas;
pub use schedules::Schedules;
pub use session_store::SessionStore;
pub use sessions::Sessions;
pub use shards::Shards;
pub use skipping::{SkippingClock, TimeSkips};
pub use steering::Steering;
pub use times::parse_time;
pub use tokens::StoredTokens;
pub use waits::{WaitLimit, WaitPermit};
pub use workflows::{WorkflowRef, Workflows, misspelt_roles};
pub use world::Follower;
