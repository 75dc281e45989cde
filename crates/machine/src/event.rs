//! Events: the stored facts of a session.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{Attempt, Digest, Dispatch, ScopeId, Seq, SessionId, StepId, Timestamp};

use crate::{
    Approver, EffectKeys, NewWait, PauseReason, Report, SavedResult, SessionLimits, UncleanEnd, Usage, Value,
    WaitKind,
};

/// A stored fact. Its digest also covers the previous event's digest (see `chain`).
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// Its number in the session.
    pub seq: Seq,
    /// Shard time.
    pub at: Timestamp,
    /// The step it is about.
    pub step: Option<StepId>,
    /// What happened.
    pub data: EventData,
}

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum EventData {
    /// The session began.
    SessionStarted {
        /// Owning tenant.
        tenant: String,
        /// Workflow name.
        workflow: String,
        /// Definition that the session is pinned to.
        definition: Digest,
        /// Its input.
        input: Value,
        /// What the keys of its effects follow from. Since feature level 5.
        keys: Option<Arc<EffectKeys>>,
    },
    /// The session has to wait before it begins. Since feature level 3.
    SessionQueued {
        /// Key of the lock that it needs.
        lock: Option<String>,
        /// The earliest time, if that is why it waits.
        until: Option<Timestamp>,
    },
    /// The session began after it had to wait. Since feature level 3.
    SessionAdmitted,
    /// A step ended with an output.
    StepCompleted {
        /// Attempt that completed it.
        attempt: Attempt,
        /// Fencing token under which it completed.
        dispatch: Dispatch,
        /// When the work began.
        started_at: Timestamp,
        /// Its output; `None` if it consists of other steps' outputs.
        output: Option<Value>,
        /// Model calls and usage.
        report: Option<Box<Report>>,
    },
    /// An attempt failed.
    StepFailed {
        /// The attempt.
        attempt: Attempt,
        /// Fencing token of the attempt.
        dispatch: Dispatch,
        /// When the work began.
        started_at: Timestamp,
        /// Why.
        failure: Failure,
        /// Model calls and usage.
        report: Option<Box<Report>>,
        /// Time of the next attempt; `None` if there is none.
        retry_at: Option<Timestamp>,
    },
    /// An attempt was postponed before any provider was called. It does not count as an attempt.
    StepDeferred {
        /// The attempt.
        attempt: Attempt,
        /// Fencing token of the attempt.
        dispatch: Dispatch,
        /// Why.
        failure: Failure,
        /// When it is tried again.
        until: Timestamp,
    },
    /// A model requested tool calls. Its answer is stored before any of them runs. Since feature level 3.
    ToolsCalled {
        /// Attempt that called the model.
        attempt: Attempt,
        /// Fencing token under which the model was called.
        dispatch: Dispatch,
        /// When the work began.
        started_at: Timestamp,
        /// Turn of the step that this event ended, 1-based.
        turn: u16,
        /// Event of the previous turn.
        previous: Option<Seq>,
        /// Scope of the first call; those of the others follow it.
        first: ScopeId,
        /// Tool of each call, by index in the definition.
        calls: Vec<u16>,
        /// The model's answer, including the arguments of the calls.
        answer: Value,
        /// Model calls and usage.
        report: Option<Box<Report>>,
    },
    /// A part of a task is finished. Since feature level 3.
    ResultSaved {
        /// The task's previous event of this kind, or the end of its last wait.
        previous: Option<Seq>,
        /// The part and its result.
        saved: SavedResult,
    },
    /// A task began to wait. No worker has it meanwhile. Since feature level 3.
    TaskSuspended {
        /// As in `ResultSaved`.
        previous: Option<Seq>,
        /// Name of the wait.
        name: String,
        /// The signal that ends it.
        signal: Option<String>,
        /// When it ends at the latest.
        until: Option<Timestamp>,
    },
    /// A task goes on after a wait. Since feature level 3.
    TaskResumed {
        /// Event with which the wait began, or the end of another wait.
        previous: Seq,
        /// Name of the wait.
        name: String,
        /// Event of the signal or the decision that ended it; `None` if it timed out.
        signal: Option<Seq>,
    },
    /// A task opened a wait. Since feature level 4.
    WaitOpened(Box<NewWait>),
    /// A task began to wait for its open waits. No worker has it meanwhile. Since feature level 4.
    TaskWaiting {
        /// As in `ResultSaved`.
        previous: Option<Seq>,
        /// The names of the waits that it no longer wants.
        closed: Vec<String>,
    },
    /// A task goes on, because one of its children has ended. Since feature level 4.
    TaskWoken,
    /// A task starts over, without its saved results. Since feature level 3.
    TaskRenewed {
        /// Its input from now on.
        input: Value,
    },
    /// A step's condition did not hold.
    StepSkipped,
    /// A branch chose a case.
    BranchChosen {
        /// The case; `None` for `otherwise`.
        case: Option<u16>,
    },
    /// A fork started its branches.
    Forked,
    /// A map received its items.
    MapExpanded {
        /// Number of items.
        count: u32,
    },
    /// A loop started an iteration.
    IterationStarted {
        /// 1-based.
        iteration: u32,
    },
    /// The recovery of a failed step started.
    RecoveryStarted {
        /// 1-based.
        recovery: u32,
    },
    /// An item of a map, or a tool call of an agent, failed and the step tolerated it.
    ItemFailed {
        /// Index of the item or call, 0-based.
        index: u32,
    },
    /// A step began to wait.
    WaitStarted {
        /// End of the wait; `None` if it has no time limit.
        until: Option<Timestamp>,
    },
    /// The session received a signal.
    SignalReceived {
        /// The signal's name.
        name: String,
        /// The value.
        payload: Value,
        /// Minted at the edge.
        id: u128,
    },
    /// A person decided an approval step.
    ApprovalDecided {
        /// `approve`, `edit` or `reject`.
        decision: String,
        /// Replacement value, for an edit.
        value: Option<Value>,
        /// Reason, for a rejection.
        reason: String,
        /// The tenant that decided.
        by: String,
        /// The person, if known. Since feature level 4.
        approver: Option<Box<Approver>>,
        /// For a task, the event that opened the question. Since feature level 4.
        question: Option<Seq>,
    },
    /// A person approved a step that still waits for others. Since feature level 4.
    ApprovalGiven {
        /// The person.
        approver: Box<Approver>,
        /// The step's previous event of this kind.
        previous: Option<Seq>,
    },
    /// A new leader re-sent the step's work.
    StepRedispatched {
        /// New fencing token.
        dispatch: Dispatch,
    },
    /// A node ended uncleanly while evaluating the step. Since feature level 3.
    StepSuspected {
        /// The run of the node that ended.
        end: UncleanEnd,
    },
    /// A step began to wait for a child. Since feature level 4.
    ChildStarted {
        /// The child.
        child: SessionId,
        /// The name of its workflow.
        workflow: String,
        /// Whether the child existed before, and goes on after a retry of the session.
        again: bool,
    },
    /// The session gets no new work until it is resumed. Since feature level 4.
    SessionPaused {
        /// Why.
        reason: PauseReason,
        /// When it fails without a decision; `None` if the pause is that of its parent.
        until: Option<Timestamp>,
    },
    /// The session goes on after a pause. Since feature level 4. After a failure, `SessionRetried` follows.
    SessionResumed {
        /// Who decided.
        by: String,
        /// What was added to each of its limits.
        raise: Box<SessionLimits>,
    },
    /// The session completed.
    SessionCompleted {
        /// Total usage of its model calls.
        usage: Usage,
    },
    /// The session failed.
    SessionFailed {
        /// Why.
        failure: Failure,
    },
    /// The session was canceled.
    SessionCanceled {
        /// Why.
        reason: String,
    },
    /// A failed session was retried.
    SessionRetried,
    /// A failed session got a corrected workflow. `SessionRetried` follows. Since feature level 4.
    SessionCorrected {
        /// Digest of the corrected workflow.
        definition: Digest,
    },
    /// Earlier events happened in another session, later ones in this one.
    SessionImported {
        /// The other session.
        origin: SessionId,
        /// Number of events taken over. The command behind the last one was applied in full, so more events may
        /// precede this one.
        events: u64,
        /// Whether the copy has the keys of the other session's effects, and begins only with `SessionAdmitted` if
        /// that had not begun. Since feature level 5.
        inherits: bool,
    },
}

/// Why an attempt, a step or a session failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// Decides how the failure is handled.
    pub class: FailureClass,
    /// A stable code, such as `rate_limited`.
    pub code: String,
    /// Human-readable, at most [`crate::limits::MESSAGE_BYTES_MAX`] bytes.
    pub message: String,
}

/// How a failure is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureClass {
    /// Temporary: the step is retried.
    Transient,
    /// Permanent: the step is not retried.
    Permanent,
    /// A limit of the session was reached: the session fails.
    Limit,
}

impl Failure {
    /// A failure whose message is truncated to the limit at a character boundary.
    #[must_use]
    pub fn new(class: FailureClass, code: &str, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > crate::limits::MESSAGE_BYTES_MAX {
            let mut end = crate::limits::MESSAGE_BYTES_MAX;
            while !message.is_char_boundary(end) {
                end -= 1;
            }
            message.truncate(end);
        }
        Self { class, code: code.into(), message }
    }
}

impl EventData {
    /// The name of the event in the API.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::SessionStarted { .. } => "session_started",
            Self::SessionQueued { .. } => "session_queued",
            Self::SessionAdmitted => "session_admitted",
            Self::StepCompleted { .. } => "step_completed",
            Self::StepFailed { .. } => "step_failed",
            Self::StepDeferred { .. } => "step_deferred",
            Self::ToolsCalled { .. } => "tools_called",
            Self::ResultSaved { .. } => "result_saved",
            Self::TaskSuspended { .. } => "task_suspended",
            Self::TaskResumed { .. } => "task_resumed",
            Self::WaitOpened(wait) => match wait.kind {
                WaitKind::Timer | WaitKind::Signal(_) => "wait_started",
                WaitKind::Question => "approval_requested",
                WaitKind::Child(_) => "child_started",
            },
            Self::TaskWaiting { .. } => "task_waiting",
            Self::TaskWoken => "task_woken",
            Self::TaskRenewed { .. } => "task_renewed",
            Self::StepSkipped => "step_skipped",
            Self::BranchChosen { .. } => "branch_chosen",
            Self::Forked => "forked",
            Self::MapExpanded { .. } => "map_expanded",
            Self::IterationStarted { .. } => "iteration_started",
            Self::RecoveryStarted { .. } => "recovery_started",
            Self::ItemFailed { .. } => "item_failed",
            Self::WaitStarted { .. } => "wait_started",
            Self::SignalReceived { .. } => "signal_received",
            Self::ApprovalDecided { .. } => "approval_decided",
            Self::ApprovalGiven { .. } => "approval_given",
            Self::StepRedispatched { .. } => "step_redispatched",
            Self::StepSuspected { .. } => "step_suspected",
            Self::ChildStarted { .. } => "child_started",
            Self::SessionPaused { .. } => "session_paused",
            Self::SessionResumed { .. } => "session_resumed",
            Self::SessionCompleted { .. } => "session_completed",
            Self::SessionFailed { .. } => "session_failed",
            Self::SessionCanceled { .. } => "session_canceled",
            Self::SessionRetried => "session_retried",
            Self::SessionCorrected { .. } => "session_corrected",
            Self::SessionImported { .. } => "session_imported",
        }
    }

    /// Whether this event ends the session.
    #[must_use]
    pub fn ends_session(&self) -> bool {
        matches!(
            self,
            Self::SessionCompleted { .. } | Self::SessionFailed { .. } | Self::SessionCanceled { .. }
        )
    }

    /// The value stored in the event.
    #[must_use]
    pub fn value(&self) -> Option<&Value> {
        match self {
            Self::SessionStarted { input, .. } | Self::TaskRenewed { input } => Some(input),
            Self::StepCompleted { output, .. } => output.as_ref(),
            Self::ToolsCalled { answer, .. } => Some(answer),
            Self::ResultSaved { saved, .. } => saved.result.as_ref().ok(),
            Self::SignalReceived { payload, .. } => Some(payload),
            Self::ApprovalDecided { value, .. } => value.as_ref(),
            Self::WaitOpened(wait) => wait.value.as_ref(),
            _ => None,
        }
    }

    /// What the event reports of calls to models.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        match self {
            Self::StepCompleted { report, .. }
            | Self::StepFailed { report, .. }
            | Self::ToolsCalled { report, .. } => report.as_deref(),
            Self::ResultSaved { saved, .. } => saved.report(),
            _ => None,
        }
    }

    /// The transcript in its report.
    #[must_use]
    pub fn transcript(&self) -> Option<&Value> {
        self.report()?.transcript.as_ref()
    }

    /// Like [`EventData::transcript`].
    pub fn transcript_mut(&mut self) -> Option<&mut Value> {
        match self {
            Self::StepCompleted { report, .. }
            | Self::StepFailed { report, .. }
            | Self::ToolsCalled { report, .. } => report.as_mut()?.transcript.as_mut(),
            _ => None,
        }
    }

    /// All that may refer to chunks: its value and its transcript.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.value().into_iter().chain(self.transcript())
    }

    /// Size of its value and of its details, in bytes: all that may be large.
    #[must_use]
    pub fn content_len(&self) -> usize {
        let details = match self {
            Self::ResultSaved { saved, .. } => saved.part.as_ref().map_or(0, |part| part.content_len()),
            Self::WaitOpened(wait) => wait.title.len(),
            Self::TaskWaiting { closed, .. } => closed.iter().map(String::len).sum(),
            _ => self.report().map_or(0, Report::details_len),
        };
        self.value().map_or(0, Value::len) + details
    }

    /// Like [`EventData::value`].
    pub fn value_mut(&mut self) -> Option<&mut Value> {
        match self {
            Self::SessionStarted { input, .. } | Self::TaskRenewed { input } => Some(input),
            Self::StepCompleted { output, .. } => output.as_mut(),
            Self::ToolsCalled { answer, .. } => Some(answer),
            Self::ResultSaved { saved, .. } => saved.result.as_mut().ok(),
            Self::SignalReceived { payload, .. } => Some(payload),
            Self::ApprovalDecided { value, .. } => value.as_mut(),
            Self::WaitOpened(wait) => wait.value.as_mut(),
            _ => None,
        }
    }
}
