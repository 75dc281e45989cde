//! Rows stored in the tables. No row grows with its session.

use alloc::{string::String, vec::Vec};

use ids::{
    Attempt, Digest, Dispatch, Epoch, NodeId, Position, ScopeId, Seq, SessionId, StartNumber, StepId,
    Timestamp,
};

use crate::{Admission, Failure, Idempotency, MemoryPolicy, SessionLimits, Usage, Value};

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
}

/// A session.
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
    pub error: Option<SessionError>,
    /// Searchable labels.
    pub labels: Vec<(String, String)>,
    /// Where a write must be stored before it is acknowledged.
    pub durability: Durability,
    /// Idempotency key of its start request.
    pub idempotency: Option<Idempotency>,
    /// When it may begin. It keeps its lock until it ends.
    pub admission: Admission,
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
    /// No work is dispatched; it waits for a timer, a signal or an approval.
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

/// One activation of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScopeRow {
    /// Step that runs the block; `None` for the session's root scope.
    pub parent: Option<StepId>,
    /// The block.
    pub block: u16,
    /// Role of the scope in its parent.
    pub kind: ScopeKind,
    /// Nodes that have not ended yet.
    pub open: u16,
    /// Event of the failure, if the parent tolerated one.
    pub failed: Option<Seq>,
}

/// Role of a scope in its parent step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScopeKind {
    /// The session's root block.
    Root,
    /// The block chosen by a branch.
    Case,
    /// A branch of a fork, by index.
    Branch(u16),
    /// An item of a map, 0-based.
    Item(u32),
    /// An iteration of a loop, 1-based.
    Iteration(u32),
    /// A recovery of a failed step, 1-based.
    Recovery(u32),
    /// A tool call. Since feature level 3.
    Call {
        /// Turn of the agent, 1-based.
        turn: u16,
        /// Index of the call in its turn, 0-based.
        place: u16,
    },
}

/// A step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepRow {
    /// Current status.
    pub status: StepStatus,
    /// Current attempt.
    pub attempt: Attempt,
    /// Current fencing token.
    pub dispatch: Dispatch,
    /// When it was last dispatched, or began to wait.
    pub ready_at: Timestamp,
    /// When the work behind its latest outcome began.
    pub started_at: Option<Timestamp>,
    /// End time.
    pub ended_at: Option<Timestamp>,
    /// Predecessors that have not ended yet.
    pub remaining: u16,
    /// Location of its output.
    pub output: OutputRef,
    /// Event of its last failure.
    pub failed: Option<Seq>,
    /// Due time of its pending timer.
    pub timer: Option<Timestamp>,
    /// State specific to its kind.
    pub detail: StepDetail,
    /// Unclean node ends during its evaluation; the step fails once there are [`crate::limits::SUSPICIONS_MAX`].
    /// Since feature level 3.
    pub suspicions: Vec<UncleanEnd>,
}

/// A run of a node that ended without a clean shutdown: it was killed or crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UncleanEnd {
    /// The node.
    pub node: NodeId,
    /// Start number of that run.
    pub start: StartNumber,
}

/// Status of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepStatus {
    /// Waits for its predecessors.
    Blocked,
    /// Dispatched, with its outcome pending.
    Ready,
    /// Waits for its next attempt.
    Backoff,
    /// Waits for a timer, a signal or an approval.
    Waiting,
    /// Its blocks are running.
    Running,
    /// Ended with an output.
    Completed,
    /// Its condition did not hold.
    Skipped,
    /// Failed, with no retry or recovery left.
    Failed,
    /// Its session or an enclosing block ended first.
    Canceled,
}

impl StepStatus {
    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Blocked => "blocked",
            Self::Ready => "ready",
            Self::Backoff => "backoff",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Skipped => "skipped",
            Self::Failed => "failed",
            Self::Canceled => "canceled",
        }
    }

    pub(crate) fn is_pending(self) -> bool {
        matches!(self, Self::Ready | Self::Backoff | Self::Waiting)
    }
}

/// Location of an output. Each value is stored only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OutputRef {
    /// `null`
    #[default]
    None,
    /// The value in an event of the session.
    Event(Seq),
    /// The output of a scope, which is that of its block's last node.
    Scope(ScopeId),
    /// An object with the outputs of consecutive scopes, keyed by the names of the fork's branches.
    Branches {
        /// Scope of the first branch.
        first: ScopeId,
    },
    /// A list with the outputs of `count` scopes, starting at `first`.
    Items {
        /// Scope of the first item.
        first: ScopeId,
        /// Number of items.
        count: u32,
    },
}

/// State specific to the kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StepDetail {
    /// No extra state.
    #[default]
    None,
    /// A branch, fork or map that runs the scopes `first..first + count`.
    Scopes {
        /// The first scope.
        first: ScopeId,
        /// Number of scopes in total.
        count: u32,
        /// Scopes activated so far.
        started: u32,
        /// Activated scopes that have not ended.
        open: u32,
        /// Failed scopes that the step tolerated.
        failed: u32,
    },
    /// A loop in its n-th iteration, 1-based.
    Iteration {
        /// Number of the iteration.
        iteration: u32,
        /// Its scope.
        scope: ScopeId,
        /// Scope of the previous iteration.
        previous: Option<ScopeId>,
    },
    /// A failed step in its n-th recovery, 1-based.
    Recovery {
        /// Number of the recovery.
        recovery: u32,
        /// Its scope.
        scope: ScopeId,
    },
    /// An agent whose n-th turn, 1-based, runs tool calls in the scopes `first..first + count`. Since feature
    /// level 3.
    Turn {
        /// Number of the turn.
        turn: u16,
        /// Event that holds the model's answer.
        answered: Seq,
        /// Scope of the first call.
        first: ScopeId,
        /// Number of calls.
        count: u16,
        /// Calls started so far.
        started: u16,
        /// Started calls that have not ended.
        open: u16,
    },
    /// A task of which parts are finished, or which has waited. Since feature level 3.
    Saved {
        /// Number of finished parts and waits.
        results: u32,
        /// Their size, for [`crate::limits::SAVED_BYTES_MAX`].
        bytes: u32,
        /// The latest event about them. Each leads to the one before it.
        last: Seq,
    },
}

impl StepDetail {
    /// The numbers of the latest scopes that the step has started.
    pub(crate) fn started_scopes(self) -> core::ops::Range<u32> {
        let (first, started) = match self {
            Self::None | Self::Saved { .. } => return 0..0,
            Self::Scopes { first, started, .. } => (first, started),
            Self::Turn { first, started, .. } => (first, started.into()),
            Self::Iteration { scope, .. } | Self::Recovery { scope, .. } => (scope, 1),
        };
        first.0..first.0 + started
    }
}

/// A step with something pending: work, a timer, a signal or an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingRow {
    /// Current attempt.
    pub attempt: Attempt,
    /// Current fencing token.
    pub dispatch: Dispatch,
    /// Whether work is dispatched, so that a new leader must re-send it.
    pub work: bool,
    /// Whether a worker outside the cluster does the work; it may keep the task across leader changes.
    pub external: bool,
}

/// A used idempotency key, kept as long as its session.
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
}

/// A namespace of agent memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceRow {
    /// Owning tenant.
    pub tenant: String,
    /// Name, unique within the tenant.
    pub name: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// How long records are kept, and how they are searched.
    pub policy: MemoryPolicy,
    /// Number of its last change.
    pub change: u64,
    /// The last change that removed a record and is itself forgotten. An index that has not seen it must be rebuilt.
    pub forgotten: u64,
    /// Number of records.
    pub records: u64,
    /// Total size of keys, contents and metadata.
    pub bytes: u64,
}

/// A record of agent memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryRow {
    /// Number of its last change.
    pub change: u64,
    /// Number of the change that wrote it. Later ones only add vectors.
    pub version: u64,
    /// When it was written.
    pub written_at: Timestamp,
    /// When it expires; `None` for never.
    pub expires_at: Option<Timestamp>,
    /// Its importance, in 1/1000.
    pub importance: u16,
    /// The text that searches find.
    pub content: String,
    /// Any JSON.
    pub metadata: Value,
    /// Its vectors, once searches have needed them: at most [`crate::limits::MEMORY_MODELS_MAX`], the latest last.
    pub embeddings: Vec<Embedding>,
}

/// The vector of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Embedding {
    /// The model that it is from. Only vectors of the same model are comparable.
    pub model: String,
    /// 32-bit floating-point numbers, little-endian.
    pub vector: Value,
}

/// The latest change of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryChangeRow {
    /// Key of the record.
    pub key: String,
    /// Whether the change removed it.
    pub removed: bool,
}

/// What happened in a namespace of agent memory within an hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUsageRow {
    /// Number of records written, including copies and new versions.
    pub written: u64,
    /// Number of records deleted.
    pub deleted: u64,
    /// Number of records that expired.
    pub expired: u64,
    /// Number of records after the last of these changes.
    pub records: u64,
    /// Their size, as in [`NamespaceRow::bytes`].
    pub bytes: u64,
}

/// Marks a definition that nothing references. A new reference removes the mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnreferencedRow {
    /// Position of the command that set the mark.
    pub since: Position,
}
