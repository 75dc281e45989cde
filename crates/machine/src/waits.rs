//! The waits of a task that waits for several things at once, for a child or for a person. Since feature level 4.

use alloc::string::String;

use ids::{Seq, SessionId, Timestamp};

use crate::{ChildStart, StepRow, Value};

/// What ends a wait, beside its time limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitKind {
    /// Nothing else.
    Timer,
    /// The signal of this name.
    Signal(String),
    /// A person's decision.
    Question,
    /// The end of this child.
    Child(SessionId),
}

/// A wait as a task opens it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewWait {
    /// Its name, unique among the parts of the task.
    pub name: String,
    /// What ends it.
    pub kind: WaitKind,
    /// Milliseconds; 0 for no limit.
    pub for_ms: u64,
    /// The prompt of a question, or the workflow of a child.
    pub title: String,
    /// The value of a question.
    pub value: Option<Value>,
    /// The role of those who may decide a question. Since feature level 5.
    pub role: Option<String>,
}

impl NewWait {
    /// When it ends at the latest, if it is opened at `now`.
    #[must_use]
    pub fn until(&self, now: Timestamp) -> Option<Timestamp> {
        (self.for_ms > 0).then(|| now.plus_millis(self.for_ms))
    }
}

/// Opens a wait.
#[derive(Debug, Clone, PartialEq)]
pub struct Opening {
    /// The wait.
    pub wait: NewWait,
    /// The start of its child. A replay has none, because children stay with the original.
    pub child: Option<ChildStart>,
}

/// A wait in the row of its task. It stays open while the task runs for the sake of another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenWait {
    /// Its name.
    pub name: String,
    /// What ends it.
    pub kind: WaitKind,
    /// The event that opened it.
    pub opened: Seq,
    /// The time of that event.
    pub since: Timestamp,
    /// When it ends at the latest.
    pub until: Option<Timestamp>,
    /// The event with the decision on a question, or with the saved result of a child.
    pub answered: Option<Seq>,
    /// Whether the session was retried, so that its child goes on if it has failed or was canceled.
    pub rejoins: bool,
}

impl OpenWait {
    /// Its child, unless the task has the result.
    #[must_use]
    pub fn awaited_child(&self) -> Option<SessionId> {
        self.child().filter(|_| self.answered.is_none())
    }

    pub(crate) fn child(&self) -> Option<SessionId> {
        if let WaitKind::Child(child) = self.kind { Some(child) } else { None }
    }

    pub(crate) fn signal(&self) -> Option<&str> {
        if let WaitKind::Signal(name) = &self.kind { Some(name) } else { None }
    }
}

impl StepRow {
    /// The questions of a task that nobody has decided, oldest first.
    pub fn questions(&self) -> impl Iterator<Item = &OpenWait> {
        self.waits.iter().filter(|wait| wait.kind == WaitKind::Question && wait.answered.is_none())
    }
}
