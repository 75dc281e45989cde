//! Tasks and their ids, in memory and between nodes.

use std::{
    borrow::Cow,
    fmt::{self, Write as _},
    str::FromStr,
    sync::Arc,
};

use bytes::Bytes;
use ids::{Dispatch, SessionId, StepId};
use machine::Work;
use proto::{api, peer};

/// A queue of a tenant, or one of its lines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct QueueKey {
    /// The tenant.
    pub tenant: String,
    /// Its name.
    pub queue: String,
    /// For the line of the sessions that are pinned to this version. Empty for the others, and for the whole queue.
    pub version: String,
}

impl QueueKey {
    /// The key of a whole queue.
    #[must_use]
    pub fn new(tenant: String, queue: String) -> Self {
        Self { tenant, queue, version: String::new() }
    }

    /// Whether it is the line of a version.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        !self.version.is_empty()
    }

    pub(crate) fn whole(&self) -> Cow<'_, Self> {
        if self.is_pinned() {
            Cow::Owned(Self::new(self.tenant.clone(), self.queue.clone()))
        } else {
            Cow::Borrowed(self)
        }
    }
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

impl From<Work> for TaskId {
    fn from(Work { session, step, dispatch, .. }: Work) -> Self {
        Self { session, step, dispatch }
    }
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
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
    /// `<session>/<step>/<dispatch>`. Every task needs this twice, and `to_string` is slower.
    #[must_use]
    pub fn text(self) -> String {
        let mut text = short_text(self.session);
        push_number(&mut text, '/', self.step.scope.0);
        push_number(&mut text, '.', self.step.node);
        push_number(&mut text, '/', self.dispatch.0);
        text
    }

    /// Identifies the saved results of the task, whichever assignment has them.
    #[must_use]
    pub fn journal_key(self) -> String {
        format!("{}/{}", self.session, self.step)
    }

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
pub fn short_text(id: impl fmt::Display) -> String {
    let mut text = String::with_capacity(64);
    // Writing to a string cannot fail.
    let _ = write!(text, "{id}");
    text
}

/// The idempotency key of a task in a session from before feature level 5: that of its first attempt in release 0.4.
#[must_use]
pub fn numbered_key(session: SessionId, step: StepId, renewal: Option<u64>) -> String {
    renewal.map_or_else(|| format!("{session}/{step}/1"), |renewal| format!("{session}/{step}/1/{renewal}"))
}

fn push_number(text: &mut String, separator: char, number: impl itoa::Integer) {
    text.push(separator);
    text.push_str(itoa::Buffer::new().format(number));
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
    /// The key for its side effects.
    pub idempotency_key: String,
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
    /// Which results come before those in `saved`, if that may not have all.
    pub journal: Option<api::Journal>,
    /// Number of the event with which the task last started over, from which a node of release 0.4 makes its key.
    pub renewal: Option<u64>,
    /// What the step needs of its worker.
    pub resources: Option<api::Resources>,
    /// Whether it belongs to a trial, so that only a worker may get it which runs nothing but calls of models.
    pub is_trial: bool,
}

impl Assignment {
    /// Size of its input and its saved results, in bytes.
    pub(crate) fn values_len(&self) -> usize {
        self.input.len() + self.saved.iter().map(prost::Message::encoded_len).sum::<usize>()
    }

    /// Whether it counts towards the limits on the memory of tasks that have not been sent.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.values_len() > proto::pieces::PIECE_BYTES_MAX
    }
}

impl From<Assignment> for api::Task {
    fn from(of: Assignment) -> Self {
        let id = of.id.text();
        // A part of the id, so that the session is formatted only once.
        let session = id.split_once('/').unwrap_or_default().0.to_owned();
        Self {
            id,
            session,
            queue: of.queue.queue.clone(),
            attempt: of.attempt,
            // Stored values are JSON, and therefore UTF-8.
            input_json: String::from_utf8(of.input.into()).unwrap_or_default(),
            idempotency_key: of.idempotency_key,
            timeout_ms: of.timeout_ms,
            step: of.path,
            traceparent: of.traceparent,
            saved: of.saved,
            journal: of.journal,
            resources: of.resources,
            feature_level: 0,
            trial: of.is_trial,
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
    /// It waits for any of several things.
    WaitsForAny(Arc<api::TaskWaits>),
    /// It starts over with this input, which is JSON.
    Renews(Bytes),
}

impl TaskResult {
    /// Whether the task is assigned again afterwards, within the same attempt.
    pub(super) fn continues(&self) -> bool {
        matches!(self, Self::Waits(_) | Self::WaitsForAny(_) | Self::Renews(_))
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
            Self::WaitsForAny(waits) => peer::finished::Result::Waits(api::TaskWaits::clone(waits)),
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
            peer::finished::Result::Waits(waits) => Self::WaitsForAny(waits.into()),
            peer::finished::Result::Renew(input) => Self::Renews(input),
        }
    }
}

#[cfg(test)]
mod tests {
    use ids::ScopeId;

    use super::*;

    #[test]
    fn a_worker_gets_the_id_the_session_and_the_idempotency_key() {
        const SESSION: &str = "ses_01003_0123456789abcdefghij";
        let (session, step) = (SESSION.parse().unwrap(), StepId::new(ScopeId(12), 345));
        let id = TaskId { session, step, dispatch: Dispatch(67) };
        for (renewal, key) in [(None, "12.345/1"), (Some(90), "12.345/1/90")] {
            let task = api::Task::from(Assignment {
                id,
                queue: Arc::default(),
                path: String::new(),
                idempotency_key: numbered_key(session, step, renewal),
                attempt: 8,
                input: Bytes::new(),
                timeout_ms: 0,
                traceparent: String::new(),
                resources: None,
                is_trial: false,
                saved: Vec::new(),
                journal: None,
                renewal,
            });
            assert_eq!(task.id, format!("{SESSION}/12.345/67"));
            assert_eq!(task.id.parse(), Ok(id));
            assert_eq!((task.session.as_str(), task.idempotency_key), (SESSION, format!("{SESSION}/{key}")));
        }
    }
}
