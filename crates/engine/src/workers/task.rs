//! Tasks and their ids, in memory and between nodes.

use std::{
    fmt::{self, Write as _},
    str::FromStr,
    sync::Arc,
};

use bytes::Bytes;
use ids::{Dispatch, SessionId, StepId};
use proto::{api, peer};

/// A queue of a tenant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct QueueKey {
    /// The tenant.
    pub tenant: String,
    /// Its name.
    pub queue: String,
}

/// Identifies one assignment of a step's work. No two workers ever get the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TaskId {
    /// The session.
    pub session: SessionId,
    /// The step.
    pub step: StepId,
    /// The fencing token.
    pub dispatch: Dispatch,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.session, self.step, self.dispatch.0)
    }
}

impl FromStr for TaskId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.splitn(3, '/');
        let mut part = || parts.next().ok_or(());
        let (session, step, dispatch) = (part()?, part()?, part()?);
        Ok(Self {
            session: session.parse().map_err(|_| ())?,
            step: step.parse().map_err(|_| ())?,
            dispatch: Dispatch(dispatch.parse().map_err(|_| ())?),
        })
    }
}

impl TaskId {
    pub(super) fn message(self) -> peer::TaskId {
        peer::TaskId {
            session: self.session.to_string(),
            step: self.step.to_string(),
            dispatch: self.dispatch.0,
        }
    }

    pub(super) fn from_message(id: &peer::TaskId) -> Option<Self> {
        Some(Self {
            session: id.session.parse().ok()?,
            step: id.step.parse().ok()?,
            dispatch: Dispatch(id.dispatch),
        })
    }
}

/// Formats an id with a single allocation, where `to_string` would grow the text three times.
#[must_use]
pub fn short_text(id: impl fmt::Display) -> String {
    let mut text = String::with_capacity(64);
    // Writing to a string cannot fail.
    let _ = write!(text, "{id}");
    text
}

/// A task as a worker receives it. Boxed, so that the futures that carry it stay small.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// Identifies this assignment.
    pub id: TaskId,
    /// The queue it waited in.
    pub queue: Arc<QueueKey>,
    /// The human-readable path of the step.
    pub path: String,
    /// The attempt, counted from 1.
    pub attempt: u32,
    /// The input as JSON.
    pub input: Bytes,
    /// Timeout of the attempt in milliseconds; 0 for none.
    pub timeout_ms: u64,
    /// The trace context of the work, as a `traceparent` header.
    pub traceparent: String,
    /// What earlier workers have saved.
    pub saved: Vec<api::SavedResult>,
    /// Number of the event with which the task last started over.
    pub renewal: Option<u64>,
}

impl Assignment {
    /// Idempotency key for the work's external side effects. It stays the same if the attempt is assigned
    /// again.
    #[must_use]
    pub fn idempotency_key(&self) -> String {
        let key = short_text(format_args!("{}/{}/{}", self.id.session, self.id.step, self.attempt));
        match self.renewal {
            Some(renewal) => format!("{key}/{renewal}"),
            None => key,
        }
    }
}

/// The result of a task, as the worker reports it.
#[derive(Debug, Clone)]
pub enum TaskResult {
    /// The output as JSON.
    Output(Bytes),
    /// It failed.
    Failed {
        /// A machine-readable code.
        code: String,
        /// A human-readable message.
        message: String,
        /// Whether a retry would fail again.
        permanent: bool,
    },
    /// It waits, and is then assigned again.
    Waits(api::TaskWait),
    /// It starts over with this input, which is JSON.
    Renews(Bytes),
}

impl TaskResult {
    /// Whether the task is assigned again afterwards, within the same attempt.
    pub(super) fn continues(&self) -> bool {
        matches!(self, Self::Waits(_) | Self::Renews(_))
    }

    pub(super) fn message(&self, id: TaskId, tenant: &str) -> peer::Finished {
        let result = match self {
            Self::Output(output) => peer::finished::Result::Output(output.clone()),
            Self::Failed { code, message, permanent } => {
                peer::finished::Result::Failed(peer::finished::Failed {
                    code: code.clone(),
                    message: message.clone(),
                    permanent: *permanent,
                })
            }
            Self::Waits(wait) => peer::finished::Result::Wait(wait.clone()),
            Self::Renews(input) => peer::finished::Result::Renew(input.clone()),
        };
        peer::Finished { id: Some(id.message()), tenant: tenant.to_owned(), result: Some(result) }
    }

    pub(super) fn from_message(result: peer::finished::Result) -> Self {
        match result {
            peer::finished::Result::Output(output) => Self::Output(output),
            peer::finished::Result::Failed(failed) => {
                Self::Failed { code: failed.code, message: failed.message, permanent: failed.permanent }
            }
            peer::finished::Result::Wait(wait) => Self::Waits(wait),
            peer::finished::Result::Renew(input) => Self::Renews(input),
        }
    }
}
