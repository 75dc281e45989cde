//! The outcomes with which work resolves a step.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{Dispatch, SessionId, StepId, Timestamp};

use crate::{ChildStart, Failure, Report, Value};

/// The outcome of a step's work.
#[derive(Debug, Clone, PartialEq)]
pub struct ResolveStep {
    /// The session.
    pub session: SessionId,
    /// The step.
    pub step: StepId,
    /// Fencing token; must match the step's.
    pub dispatch: Dispatch,
    /// When the leader started the work.
    pub started_at: Timestamp,
    /// The result.
    pub resolution: Resolution,
    /// Model calls and usage, for agents.
    pub report: Option<Box<Report>>,
}

/// The result of a step's work or evaluation.
#[derive(Debug, Clone, PartialEq)]
pub enum Resolution {
    /// The step completed with an output.
    Completed(Value),
    /// The attempt failed.
    Failed {
        /// The failure.
        failure: Failure,
        /// Drawn by the leader for jitter, in `0..=1000`.
        random: u16,
        /// Constraints on the next attempt; since feature level 2.
        pause: Pause,
    },
    /// The step's condition does not hold, so the step is skipped.
    Skipped,
    /// The condition of a fork, loop or wait holds. Starting it needs no further evaluation. For a child
    /// step: it goes on with the child that it has.
    Entered,
    /// The chosen case of a branch; `None` for the block of `otherwise`.
    Chosen(Option<u16>),
    /// The items of a map.
    Items(Vec<Value>),
    /// Whether a loop runs another iteration.
    Again(bool),
    /// A model requested tool calls; since feature level 3.
    Called {
        /// The model's answer, including the arguments of the calls.
        answer: Value,
        /// Tool of each call, by index in the definition; at most [`crate::limits::CALLS_MAX`] calls.
        calls: Vec<u16>,
    },
    /// The worker of a task has finished parts of it, and goes on; since feature level 3.
    Saved {
        /// Number of results that the worker knows to be saved before these.
        after: u32,
        /// Their results.
        results: Vec<SavedResult>,
    },
    /// A task waits, and no worker has it meanwhile; since feature level 3.
    Suspended(TaskWait),
    /// A task starts over with this input, and without its saved results. Since feature level 3.
    Renewed(Value),
    /// A step starts a child, and waits for it. Since feature level 4.
    Child(Box<ChildStart>),
    /// An agent completed, and adds to the conversation of its session. Since feature level 4, and for a task since 5.
    Replied(Box<crate::Reply>),
    /// A task opens a wait, and stays ready. Since feature level 4.
    Opened(Box<crate::Opening>),
    /// A task waits for its open waits, and no worker has it meanwhile. Since feature level 4.
    Waiting {
        /// The names of those that it no longer wants.
        closed: Vec<String>,
    },
}

/// The result of a part of a task. It is computed only once, however often the task is worked on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedResult {
    /// Name of the part, unique within the task.
    pub name: String,
    /// Its output, or why it failed.
    pub result: Result<Value, Failure>,
    /// Its details. Since feature level 4.
    pub part: Option<Box<crate::Part>>,
}

/// What a task waits for: a span of time, a signal, or whichever comes first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskWait {
    /// Name of the wait, unique among the parts of the task.
    pub name: String,
    /// Name of the signal.
    pub signal: Option<String>,
    /// Milliseconds; 0 for no limit, which needs a signal.
    pub for_ms: u64,
}

/// Constraints on the next attempt after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Pause {
    /// Minimum delay in milliseconds, capped at [`crate::limits::PAUSE_MS_MAX`].
    pub wait_ms: u32,
    /// No provider was called, so a transient failure does not count as an attempt.
    pub untried: bool,
}
