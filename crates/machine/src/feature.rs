//! Feature levels: what a shard may store and replicate, so that nodes of two releases can apply the same log.
//!
//! The level in effect is in the shard's row. A shard begins with [`MACHINE_VERSION_FIRST`], and
//! [`Command::Finalize`](crate::Command::Finalize) raises it once every node supports the higher one. Whatever the
//! previous release would apply differently, or could not read, is a [`Feature`] and waits until the level includes it.
//!
//! A node raises its shards to [`MACHINE_VERSION_MIN`] before they take other commands, so no proposer asks for a
//! lower level. [`apply`](crate::apply) still has to, through [`ShardRow::has_level_3`] and [`ShardRow::has_level_4`]:
//! each replica replays a different tail of the old entries, and under newer rules the replicas would diverge.

use crate::{ShardRow, limits};

/// Highest feature level that this crate supports. Level 1 is release 0.1, level 2 is release 0.2, and so on.
pub const MACHINE_VERSION: u32 = 5;
/// Lowest feature level at which a shard takes new commands.
pub const MACHINE_VERSION_MIN: u32 = 4;
/// Feature level of a shard without entries.
pub const MACHINE_VERSION_FIRST: u32 = 1;

/// Stored or replicated behaviour that a shard at [`MACHINE_VERSION_MIN`] does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// A record of agent memory can be written with its expiry.
    MemoryExpiry,
    /// The keys of a session's effects follow from its [`EffectKeys`](crate::EffectKeys), which its copies inherit
    /// together with its lock. A retry of such a session goes on with the work that a recovery has interrupted.
    LastingEffects,
    /// The idempotency key of a start belongs to its tenant whatever the lock, and outlives its session.
    LastingStartKeys,
    /// A session knows which of its approvals came first, and a correction cannot drop one that was rejected.
    DistinctApprovals,
    /// A dead letter stays unless its workflow sets a retention, and a failed child can be retried by itself.
    DeadLetters,
    /// `Resume` raises the limits of a session that has failed at one.
    RaisedRetries,
    /// `CountStopped`, for calls of models whose outcome no step records.
    StoppedCalls,
    /// A part of a task has [items](crate::PartItem), and streams report calls, tools and approvals.
    PartItems,
    /// A task replies to updates, publishes values, withdraws its questions, and asks people of a role.
    Updates,
    /// Sessions have [budgets by key](crate::KeyBudget), and a worker's call can be one that the endpoint has counted.
    BudgetKeys,
    /// All nodes accept the tokens for a session, whose public keys are rows of tokens without a tenant and roles.
    SessionTokens,
    /// A workflow has a duration such as `1.5m`. Nodes read parts of a stored source again.
    FractionalDurations,
    /// The [`ledger`](crate::ledger), the charges of calls, the accounts of sessions, and loops that repair.
    Ledger,
    /// Regions share one state and their limits, names live where they are first used, `geo` is the default
    /// durability, and the witness records an owner that goes on alone.
    World,
    /// A shard has replicas on only some nodes, and a cluster gains shards.
    Placement,
    /// Sessions are pinned to versions of their workers.
    WorkerVersions,
    /// A session can be a [trial](crate::Trial) of another, and has [scores](crate::Score).
    Trials,
    /// Tasks take part in conversations, which have a state and a summary, and whose exchanges have their tool calls. A
    /// turn that waits for a person gives up its conversation, and a later one can withdraw the approval.
    Turns,
}

impl Feature {
    /// The first feature level that includes it.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::MemoryExpiry
            | Self::LastingEffects
            | Self::LastingStartKeys
            | Self::DistinctApprovals
            | Self::DeadLetters
            | Self::RaisedRetries
            | Self::StoppedCalls
            | Self::PartItems
            | Self::Updates
            | Self::BudgetKeys
            | Self::SessionTokens
            | Self::FractionalDurations
            | Self::Ledger
            | Self::WorkerVersions
            | Self::Trials
            | Self::World
            | Self::Turns
            | Self::Placement => 5,
        }
    }

    /// Whether a feature level includes it.
    #[must_use]
    pub const fn is_in(self, level: u32) -> bool {
        level >= self.level()
    }
}

impl ShardRow {
    /// Whether the feature level in effect includes a feature.
    #[must_use]
    pub const fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.machine_version)
    }

    /// Whether the rules of level 3 apply: entries are chained, a replay is limited, and recoveries record their cause.
    #[must_use]
    pub const fn has_level_3(&self) -> bool {
        self.machine_version >= 3
    }

    /// Whether the rules of level 4 apply: large values, children, conversations, the inbox, sketches, origins,
    /// versions of workflows, corrections, the archive, and the spending of tenants.
    #[must_use]
    pub const fn has_level_4(&self) -> bool {
        self.machine_version >= 4
    }

    /// Maximum size of the JSON text of a value at the feature level in effect, in bytes.
    pub(crate) const fn value_bytes_max(&self) -> usize {
        if self.has_level_4() { limits::LARGE_VALUE_BYTES_MAX } else { limits::VALUE_BYTES_MAX }
    }

    /// Maximum size of a turn of an agent at the feature level in effect, in bytes.
    pub(crate) const fn turn_bytes_max(&self) -> usize {
        if self.has_level_4() { limits::TURN_BYTES_MAX } else { limits::VALUE_BYTES_MAX }
    }
}
