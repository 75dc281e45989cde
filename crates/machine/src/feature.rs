//! Feature levels: what a shard may store and replicate, so that nodes of two releases can apply the same log.
//!
//! The level in effect is in the shard's row. A shard begins with [`MACHINE_VERSION_FIRST`], and
//! [`Command::Finalize`](crate::Command::Finalize) raises it once every node supports the higher one. Whatever an older
//! release would apply differently, or could not read, is a [`Feature`] and waits until the level includes it.

use crate::{ShardRow, limits};

/// Highest feature level that this crate supports. Level 1 is release 0.1, level 2 is release 0.2, and so on.
pub const MACHINE_VERSION: u32 = 5;
/// Feature level of a new shard.
pub const MACHINE_VERSION_FIRST: u32 = 1;
/// Oldest feature level that this crate still applies.
pub const MACHINE_VERSION_OLDEST: u32 = 1;

/// Stored or replicated behaviour that the first release did not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The states of alerts.
    Alerts,
    /// `ImportSession`, for forks and imports.
    Import,
    /// A failure can carry the delay that a vendor asked for.
    RetryPauses,
    /// Sessions that wait for their time or their lock before they begin.
    Admission,
    /// Agents with tools.
    Tools,
    /// Reports of cached answers, and `ClearCache`.
    AnswerCache,
    /// A report says how tokens were counted.
    TokenDetails,
    /// `Unreferenced`, which removes definitions that nothing refers to.
    DefinitionRemoval,
    /// `Delete`, which ends the retention of a session.
    SessionDeletion,
    /// `Once`: all kinds of requests support idempotency keys.
    RepeatableRequests,
    /// Agent memory.
    Memory,
    /// Schedules.
    Schedules,
    /// The limits of queues.
    QueueLimits,
    /// Tasks that save results and wait.
    SavedParts,
    /// `Suspect`, which reports the steps that were evaluated when a node crashed.
    Suspects,
    /// Entries are chained, a shard can change its owner, and a cluster can be a witness.
    Standbys,
    /// Nodes tell one another how long ago their shards reached a quorum.
    QuorumAges,
    /// A step records the failure of a child that it recovers from.
    RecoveryCauses,
    /// A retry restarts steps whose recovery was interrupted, but not the steps that a recovery has replaced. Its
    /// extension of the time limit replaces that of the retry before it.
    RetryAfterRecovery,
    /// The rows of a replayed session are limited.
    ReplayLimit,
    /// The index of steps that wait for approval.
    Inbox,
    /// A report keeps the answers that could not be used, and says what was left out of requests.
    CallDetails,
    /// A turn of an agent may be as large as [`TURN_BYTES_MAX`](crate::limits::TURN_BYTES_MAX).
    LongTurns,
    /// An agent may take [`TURNS_MAX`](crate::limits::TURNS_MAX) turns.
    ManyTurns,
    /// A turn keeps the order of its parts, and the correction that it answered.
    OrderedTurns,
    /// An agent has `messages`, `files` or `effort`.
    AgentMessages,
    /// A workflow has `expose`, or an agent passes a client's request on.
    Endpoints,
    /// A report has a transcript of what the model was asked.
    Transcripts,
    /// A schedule keeps its pattern in spellings such as `5/20` and `FRI-MON`.
    CronSpellings,
    /// A shard records the origin of its history, when it was founded and when its first session started.
    Origins,
    /// A shard remembers its latest owners, and why each became that.
    Tenures,
    /// A workflow has a revision, by which regions tell which of them has its latest version.
    WorkflowRevisions,
    /// A workflow keeps its earlier versions.
    WorkflowVersions,
    /// Expired sessions can wait for an archive. The retention of an ended session starts over when it is imported.
    Archive,
    /// Large values are stored in chunks, and a session counts the bytes that it stores.
    LargeValues,
    /// The steps of a recovery read the failure as `error`.
    RecoveryErrors,
    /// Steps of the kind `template`, and what templates have beyond their library.
    Templates,
    /// Maps with `batch`.
    MapBatches,
    /// Workflows with `profiles`.
    Profiles,
    /// Workflows can be deleted.
    WorkflowDeletion,
    /// A workflow declares the lock, priority and fairness of its sessions. So a schedule may start a session in
    /// another shard.
    DeclaredAdmission,
    /// Tokens that are created through the API.
    Tokens,
    /// Approvals say who may decide them and record who has, and a schedule records who set it.
    Approvers,
    /// Named conversations.
    Conversations,
    /// Sessions that a step of another one starts.
    Children,
    /// A task waits for several things at once, among them children and people, and saves the details of its parts.
    TaskWaits,
    /// Limits say what happens when they are reached, and sessions pause.
    Pauses,
    /// Steps and tools that are HTTP requests or calls of MCP servers, and the resources of tasks.
    Calls,
    /// A failed session can go on with a corrected workflow.
    Corrections,
    /// The index of a tenant's sessions has a sketch of each.
    Sketches,
    /// The audit log.
    Audit,
    /// Imports and forks of any size, in stages.
    StagedImports,
    /// A shard counts what each tenant spends in a month, and tenants have budgets.
    TenantBudgets,
    /// Tenants have quotas and a status, and a shard can keep tallies of what they have.
    Quotas,
    /// A node may encrypt the data that it already has. Nothing replicated changes.
    Encryption,
    /// A node stores an ended session as one record. Nothing replicated changes.
    Packs,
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
}

impl Feature {
    /// The first feature level that includes it.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::Alerts | Self::Import | Self::RetryPauses => 2,
            Self::Admission
            | Self::Tools
            | Self::AnswerCache
            | Self::TokenDetails
            | Self::DefinitionRemoval
            | Self::SessionDeletion
            | Self::RepeatableRequests
            | Self::Memory
            | Self::Schedules
            | Self::QueueLimits
            | Self::SavedParts
            | Self::Suspects
            | Self::Standbys
            | Self::QuorumAges
            | Self::RecoveryCauses
            | Self::RetryAfterRecovery
            | Self::ReplayLimit => 3,
            Self::Inbox
            | Self::CallDetails
            | Self::LongTurns
            | Self::ManyTurns
            | Self::OrderedTurns
            | Self::AgentMessages
            | Self::Endpoints
            | Self::Transcripts
            | Self::CronSpellings
            | Self::Origins
            | Self::Tenures
            | Self::WorkflowRevisions
            | Self::WorkflowVersions
            | Self::LargeValues
            | Self::RecoveryErrors
            | Self::Templates
            | Self::MapBatches
            | Self::Profiles
            | Self::WorkflowDeletion
            | Self::DeclaredAdmission
            | Self::Tokens
            | Self::Approvers
            | Self::Conversations
            | Self::Children
            | Self::TaskWaits
            | Self::Pauses
            | Self::Calls
            | Self::Corrections
            | Self::Sketches
            | Self::Audit
            | Self::StagedImports
            | Self::TenantBudgets
            | Self::Quotas
            | Self::Encryption
            | Self::Packs
            | Self::Archive => 4,
            Self::MemoryExpiry
            | Self::LastingEffects
            | Self::LastingStartKeys
            | Self::DistinctApprovals
            | Self::DeadLetters
            | Self::RaisedRetries
            | Self::StoppedCalls => 5,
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

    /// Maximum size of the JSON text of a value at the feature level in effect, in bytes.
    #[must_use]
    pub const fn value_bytes_max(&self) -> usize {
        if self.has(Feature::LargeValues) { limits::LARGE_VALUE_BYTES_MAX } else { limits::VALUE_BYTES_MAX }
    }

    /// Maximum size of a turn of an agent at the feature level in effect, in bytes.
    #[must_use]
    pub const fn turn_bytes_max(&self) -> usize {
        if self.has(Feature::LongTurns) { limits::TURN_BYTES_MAX } else { limits::VALUE_BYTES_MAX }
    }
}
