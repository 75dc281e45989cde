//! Rows stored in the tables. No row grows with its session.

mod memory;
mod step;
mod tree;

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{Digest, Dispatch, Epoch, Position, ScopeId, Seq, SessionId, StepId, Timestamp};

pub use self::{
    memory::{Embedding, MemoryChangeRow, MemoryRow, MemoryUsageRow, NamespaceRow},
    step::{OutputRef, PendingRow, ScopeKind, ScopeRow, StepDetail, StepRow, StepStatus, UncleanEnd},
    tree::{OnExceeded, Parent, PauseReason, Paused, Tree},
};
use crate::{Admission, Corrections, Failure, Idempotency, SessionLimits, Usage};

/// The shard's own row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShardRow {
    /// Position of the last applied entry.
    pub position: Position,
    /// Shard time of the last applied entry.
    pub now: Timestamp,
    /// Epoch of the last applied entry.
    pub epoch: Epoch,
    /// Feature level in effect.
    pub machine_version: u32,
    /// Number of memory namespaces created so far, which numbers them.
    pub namespaces: u64,
    /// Position of the first entry of the epoch.
    pub begin: Position,
    /// Chained hash of all entries since feature level 3.
    pub chain: u128,
    /// Id of the cluster that owns the shard; 0 while there is no other one that could.
    pub owner: u128,
    /// Whether `geo` sessions go on without waiting for another cluster. Ends with the epoch.
    pub degraded: bool,
    /// Position of the last change to the limit of a queue. Nodes poll this instead of the limits.
    pub limited_at: Position,
    /// Id of the cluster that first named an owner of this history, which all copies share; 0 before feature level 4.
    /// It means nothing while the shard names no owner.
    pub origin: u128,
    /// When the shard was founded; 0 if that was before feature level 4.
    pub founded_at: Timestamp,
    /// When its first session started; 0 until then, and whenever `founded_at` is.
    pub first_start_at: Timestamp,
    /// Whether sessions wait for the archive when their retention is over. Since feature level 4.
    pub archives: bool,
    /// Number of conversations begun so far, which numbers them. Since feature level 4.
    pub conversations: u64,
    /// Number of imports in stages that have a row. Without any, a start need not look for one. Since feature level 4.
    pub imports: u32,
    /// Number of its chunks. Since feature level 4.
    pub chunks: u64,
    /// Their size as they are stored, in bytes.
    pub chunk_bytes: u64,
    /// How often it has been restored or recovered while it had markers or pointers of names. Since feature level 5.
    pub restores: u32,
}

/// A session. Every command copies it, so large parts are on the heap.
#[derive(Debug, Clone, PartialEq)]
pub struct SessionRow {
    /// Owning tenant.
    pub tenant: String,
    /// Workflow name.
    pub workflow: String,
    /// Definition that the session is pinned to.
    pub definition: Digest,
    /// Current status.
    pub status: SessionStatus,
    /// Creation time.
    pub created_at: Timestamp,
    /// When it began, if it had to wait for that.
    pub admitted_at: Option<Timestamp>,
    /// By how much the last retry and later pauses have extended its time limit, in milliseconds. Always 0 before
    /// feature level 3.
    pub extended_ms: u64,
    /// Time of its last event.
    pub updated_at: Timestamp,
    /// End time.
    pub ended_at: Option<Timestamp>,
    /// Number of the next event.
    pub next_seq: Seq,
    /// Digest of the last event.
    pub head: Digest,
    /// Number of the next scope.
    pub next_scope: ScopeId,
    /// Usage so far, compared with the limits.
    pub usage: SessionUsage,
    /// Budget limits.
    pub limits: SessionLimits,
    /// Steps that are dispatched or in backoff.
    pub active: u32,
    /// Steps waiting for a timer, a signal or an approval.
    pub waiting: u32,
    /// Buffered signals that no step has consumed yet.
    pub buffered_signals: u32,
    /// Why it failed or was canceled.
    pub error: Option<Box<SessionError>>,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// Where a write must be stored before it is acknowledged.
    pub durability: Durability,
    /// Idempotency key of its start request.
    pub idempotency: Option<Arc<Idempotency>>,
    /// When it may begin. It keeps its lock until it ends.
    pub admission: Admission,
    /// Its parent, its children and its pause. Since feature level 4.
    pub tree: Option<Box<Tree>>,
    /// Set once its workflow has been corrected. Since feature level 4.
    pub corrections: Option<Arc<Corrections>>,
    /// What the idempotency keys of its effects follow from; `None` if it began before feature level 5 and is no copy.
    pub keys: Option<Arc<EffectKeys>>,
    /// The step that first waited for approval, and its fencing token at that time. Since feature level 5.
    pub first_approval: Option<(StepId, Dispatch)>,
    /// What calls have used that were stopped. No event shows this. Since feature level 5.
    pub stopped: Usage,
    /// What the ledger needs to know of it. No event shows this. Since feature level 5.
    pub account: crate::ledger::Account,
    /// The versions of the workers that get its tasks. No event shows this. Since feature level 5.
    pub pins: Vec<crate::VersionPin>,
    /// Its scores, its trials, and what it has found as one. Since feature level 5.
    pub review: Option<Arc<crate::Review>>,
}

/// What the idempotency keys of a session's effects follow from, together with the place of each step. All copies of
/// a session have the same, and so do the children of all attempts of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectKeys {
    /// The original session at the root of the tree.
    pub root: SessionId,
    /// A hash of the place of a child below that root; 0 for the root.
    pub branch: u128,
    /// How many of its scopes the root had before feature level 5. Their steps have used their numbers as keys.
    pub numbered_scopes: u32,
}

impl SessionRow {
    /// When its first steps started. Until then, when it was created.
    #[must_use]
    pub fn began_at(&self) -> Timestamp {
        self.admitted_at.unwrap_or(self.created_at)
    }
}

/// Status of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionStatus {
    /// Work is dispatched.
    Running,
    /// No work is dispatched; it waits for a timer, a signal, an approval or a child. Or it is paused.
    Waiting,
    /// Ended successfully.
    Completed,
    /// Failed.
    Failed,
    /// Canceled by request.
    Canceled,
    /// Has not begun: it waits for its time or its lock. Since feature level 3.
    Queued,
}

impl SessionStatus {
    /// All statuses.
    pub const ALL: [Self; 6] =
        [Self::Queued, Self::Running, Self::Waiting, Self::Completed, Self::Failed, Self::Canceled];

    /// Whether the session has ended.
    #[must_use]
    pub fn is_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Canceled)
    }

    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
            Self::Queued => "queued",
        }
    }
}

/// Why a session failed or was canceled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionError {
    /// The step that failed.
    pub step: Option<StepId>,
    /// Why it failed.
    pub failure: Failure,
}

/// Usage of a session, for its budget limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionUsage {
    /// Steps started, excluding retries.
    pub steps: u32,
    /// Loop iterations.
    pub iterations: u32,
    /// Tokens and cost of all model calls.
    pub models: Usage,
    /// Bytes of the values that it has stored since feature level 4. A chunk counts once.
    pub bytes: u64,
    /// Number of chunks that it has come to hold.
    pub chunks: u64,
}

/// What must have a session's state before anybody learns of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Durability {
    /// The majority of the cluster's nodes.
    #[default]
    Local,
    /// The majority of the nodes of another cluster as well.
    Geo,
}

impl Durability {
    /// Its name in the API and in workflows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Geo => "geo",
        }
    }
}

/// A used idempotency key, kept as long as its session, and for [`crate::limits::START_KEY_KEPT_MS`] after its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyRow {
    /// Session that it started.
    pub session: SessionId,
    /// Digest of the request.
    pub fingerprint: Digest,
}

/// A named workflow in the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkflowRow {
    /// Current definition.
    pub definition: Digest,
    /// Version of the workflow, starting at 1.
    pub version: u32,
    /// When this version was applied.
    pub applied_at: Timestamp,
    /// Grows whenever a router applies the workflow to all regions; 0 if none has. Since feature level 4.
    pub revision: u64,
    /// The versions before it, newest first. Their definitions are kept. Since feature level 4.
    pub earlier: Option<Arc<[WorkflowVersion]>>,
}

impl WorkflowRow {
    /// The versions that are kept, newest first.
    pub fn versions(&self) -> impl Iterator<Item = WorkflowVersion> {
        let Self { definition, version, applied_at, .. } = *self;
        let earlier = self.earlier.as_deref().unwrap_or_default().iter().copied();
        core::iter::once(WorkflowVersion { definition, version, applied_at }).chain(earlier)
    }
}

/// A version of a named workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkflowVersion {
    /// Its definition.
    pub definition: Digest,
    /// Its number.
    pub version: u32,
    /// When it was applied.
    pub applied_at: Timestamp,
}

/// Marks a definition that nothing references. A new reference removes the mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnreferencedRow {
    /// Position of the command that set the mark.
    pub since: Position,
}
