//! Rows of steps, and of the scopes that they run in.

use alloc::vec::Vec;

use ids::{Attempt, Dispatch, NodeId, ScopeId, Seq, SessionId, StartNumber, StepId, Timestamp};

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
    /// The open waits of a task, oldest first. Since feature level 4.
    pub waits: Vec<crate::OpenWait>,
    /// Its `detail` before its first recovery, with which a retry goes on. Since feature level 5.
    pub interrupted: StepDetail,
    /// How often a task has started over, which the key of its effects includes. Since feature level 5.
    pub renewals: u32,
    /// The working time of its session when its recovery or repair began, in microseconds. Like the session's account,
    /// it is not part of a replay. Since feature level 5.
    pub recovering_since: Option<u64>,
}

impl StepRow {
    /// The row as a retry of its session finds it: without an unfinished recovery that has interrupted its work.
    pub(crate) fn before_recovery(self) -> Self {
        if self.interrupted == StepDetail::None || self.status == StepStatus::Completed {
            return self;
        }
        let (status, detail) = (StepStatus::Canceled, self.interrupted);
        Self { status, detail, interrupted: StepDetail::None, recovering_since: None, ..self }
    }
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
    /// Every status.
    pub const ALL: [Self; 9] = [
        Self::Blocked,
        Self::Ready,
        Self::Backoff,
        Self::Waiting,
        Self::Running,
        Self::Completed,
        Self::Skipped,
        Self::Failed,
        Self::Canceled,
    ];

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
    /// A step whose current attempt has started a child. Since feature level 4.
    Child {
        /// The child.
        child: SessionId,
    },
    /// An approval that some have given, and that waits for others. Since feature level 4.
    Approved {
        /// The latest `ApprovalGiven`. Each leads to the one before it.
        last: Seq,
    },
}

impl StepDetail {
    /// The child that the step's current attempt has started.
    #[must_use]
    pub fn child(self) -> Option<SessionId> {
        if let Self::Child { child } = self { Some(child) } else { None }
    }

    /// The numbers of the latest scopes that the step has started.
    #[must_use]
    pub fn started_scopes(self) -> core::ops::Range<u32> {
        let (first, started) = match self {
            Self::None | Self::Saved { .. } | Self::Child { .. } | Self::Approved { .. } => return 0..0,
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
