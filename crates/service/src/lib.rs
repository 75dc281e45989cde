//! What the API does, whatever the protocol: one service for each resource.
//!
//! A service takes the tenant and the types of `api`, and reaches Raft through [`Shards`].
//!
//! - **Invariant:** no response shows a state of a `geo` session before another cluster has it, unless the client has
//!   asked for a stale read or an operator has degraded the durability.
//! - **Not here:** HTTP, gRPC, tokens and the configuration file.

mod archive;
pub mod audit;
mod backups;
mod budgets;
mod cache;
mod cache_encryption;
pub mod capacity;
mod cluster;
#[cfg(test)]
mod counting;
mod demand;
mod errors;
mod memory;
pub mod orphans;
mod queues;
mod quotas;
mod schedules;
pub mod sessions;
mod shards;
mod tokens;
pub mod upkeep;
mod waits;
mod workflows;

pub use self::memory::AgentMemory;
pub use archive::{ArchiveMode, Archiver};
pub use backups::{AffectedSession, BackupOptions, Backups, CopyKeys, affected_sessions};
pub use budgets::{Budgets, Tenants};
pub use cache::{Cache, CacheCounts, SharedAnswers};
pub use cache_encryption::EncryptedStore;
pub use cluster::Cluster;
pub use machine::{Quota, QuotaLimits};
pub use queues::Queues;
pub use quotas::Quotas;
pub use schedules::Schedules;
pub use sessions::Sessions;
pub use shards::Shards;
pub use tokens::StoredTokens;
pub use waits::{WaitLimit, WaitPermit};
pub use workflows::{WorkflowRef, Workflows, misspelt_roles};
