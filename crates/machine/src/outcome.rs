//! Outcomes and effects: a command's reply, and the work it requests from the outside world.

use alloc::{boxed::Box, string::String, vec::Vec};

use ids::{Attempt, Digest, Dispatch, Position, Seq, SessionId, StepId, Timestamp};

use crate::PauseReason;

/// The result of one command.
#[derive(Debug, Clone, PartialEq)]
pub struct Output {
    /// The reply.
    pub outcome: Outcome,
    /// Work for the outside world. Only the leader performs it, after the batch is written.
    pub effects: Vec<Effect>,
}

/// The reply to a command, the same on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Done.
    Done,
    /// The session exists: newly created, or from an earlier request.
    Started {
        /// The session; for a repeated idempotency key, the earlier one.
        session: SessionId,
        /// Whether this command created it.
        created: bool,
    },
    /// Due timers fired.
    Fired {
        /// Whether more timers are due than one command fires.
        more: bool,
    },
    /// Refused. Nothing changed.
    Refused(Refusal),
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// No such session, or it is past its retention.
    UnknownSession(SessionId),
    /// The definition is not in this shard: store it, then retry.
    UnknownDefinition(Digest),
    /// The definition is invalid.
    InvalidDefinition,
    /// The idempotency key was already used for a different request.
    KeyReused(SessionId),
    /// The id already belongs to a different session.
    IdReused(SessionId),
    /// The step already has an outcome, or its work was dispatched again since.
    Stale {
        /// Fencing token that the outcome carried.
        given: Dispatch,
        /// Current fencing token; 0 if the step is not waiting for an outcome.
        current: Dispatch,
    },
    /// The result does not fit the kind of step.
    WrongResolution,
    /// The entry does not continue the shard's history, because earlier ones of its proposer were lost or because the
    /// shard has changed its owner: propose the command again.
    WrongPosition {
        /// Position that the entry carried.
        given: Position,
        /// Position after the shard's last.
        expected: Position,
    },
    /// The session has ended.
    Ended(SessionId),
    /// The session has not failed, so there is nothing to retry.
    NotFailed(SessionId),
    /// The session has not ended, so it cannot be deleted.
    NotEnded(SessionId),
    /// The session is not paused, or not in the pause that the decision names.
    NotPaused(SessionId),
    /// The session could not go on, because it would still be at this limit.
    Exceeded(Box<PauseReason>),
    /// The session is a child, and this one, its parent, needs it or decides for it.
    HasParent(SessionId),
    /// The named step does not wait for an approval, or none was named and not exactly one waits.
    NotAwaitingApproval {
        /// Number of steps that wait for one.
        waiting: u32,
    },
    /// The session would have to wait for a lock, which this other one got last.
    Locked(SessionId),
    /// Something is larger than its limit.
    TooLarge {
        /// What is too large.
        what: String,
        /// The limit.
        limit: u64,
    },
    /// Replaying the session's events did not reproduce the event with this number.
    NotReplayable(Seq),
    /// A value refers to a chunk that the shard does not have: store it, then retry.
    MissingChunk(Digest),
    /// A step cannot go on under the corrected workflow.
    NotCorrectable {
        /// Its id, behind those of the steps around it.
        step: String,
        /// Why, and what to do instead. It continues a sentence that begins with the step.
        reason: String,
    },
    /// The name points to this other region.
    ClaimedBy(ids::RegionId),
    /// The region does not hold the name, or its claim is out of date: claim it, then retry.
    NameNotHeld,
    /// The name stands for something, so the region cannot give it up.
    NameInUse,
    /// The session has too many buffered signals.
    SignalsFull,
    /// A record of agent memory does not have the version that the request expects.
    OtherVersion {
        /// Its key.
        key: String,
        /// Its version; 0 if there is no such record.
        version: u64,
    },
}

/// Work for the outside world.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Do a step's work and propose its outcome.
    Dispatch(Work),
    /// Stop a step's work, because its outcome would be refused.
    Recall {
        /// The session.
        session: SessionId,
        /// The step.
        step: StepId,
    },
    /// A session is pinned to other versions, so its tasks that wait for a worker have to change lines.
    Moved {
        /// The session.
        session: SessionId,
    },
    /// A timer was set; it may be the next one due.
    Timer {
        /// When it is due.
        at: Timestamp,
    },
    /// A session may have to follow a change of its parent, its child or its budget. [`crate::apply`] handles these
    /// itself, and returns none.
    Notice {
        /// The session.
        session: SessionId,
    },
    /// A session has new events.
    Appended {
        /// The session.
        session: SessionId,
        /// Number of the next event.
        next: Seq,
        /// Whether it has ended.
        ended: bool,
    },
}

/// A step's work to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Work {
    /// The session.
    pub session: SessionId,
    /// The step.
    pub step: StepId,
    /// Attempt number; part of the idempotency key of the work's external side effects.
    pub attempt: Attempt,
    /// Fencing token.
    pub dispatch: Dispatch,
    /// Whether a worker outside the cluster does it.
    pub external: bool,
}
