//! Trials: sessions that try a changed workflow or handler on the input of a past one. Since feature level 5.
//!
//! A trial is in the shard of its original, from whose events the leader resolves its effects and its waits. No event
//! says that a session is one, so a copy of it would run for real, and nodes refuse to make any.
//!
//! **Invariant:** a trial has no lock, and so no conversation, and is never in the inbox: it neither waits for a person
//! nor pauses.

use alloc::{string::String, sync::Arc, vec::Vec};

use ids::SessionId;

use crate::{
    Feature, Key, NodeKind, Read, Refusal, Resolution, Row, SessionRow, StartSession, Tables, WaitKind,
    apply::check_len, limits,
};

/// The label of trials and their children, which names their evaluation.
pub const TRIAL_LABEL: &str = "orchestra.trial";

/// What makes a session a trial. Its children have the same.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Trial {
    /// The session whose results it gets.
    pub original: SessionId,
    /// The conversation that the original was a turn of; empty for none.
    pub conversation: String,
    /// The queues whose handlers run. The tasks of all others get recorded results.
    pub queues: Vec<String>,
    /// The version of the workers of those queues; empty for the newest.
    pub version: String,
    /// The names of the tools, steps and parts that run for real.
    pub live: Vec<String>,
    /// Whether the call of a tool may get a result that was recorded for other arguments.
    pub matches_by_name: bool,
}

impl Trial {
    /// Whether the workers of a queue get its tasks.
    #[must_use]
    pub fn runs_queue(&self, queue: &str) -> bool {
        self.queues.iter().any(|own| own == queue)
    }

    /// Whether a tool, a step or a part of this name runs for real.
    #[must_use]
    pub fn is_live(&self, name: &str) -> bool {
        self.live.iter().any(|live| live == name)
    }
}

impl SessionRow {
    /// What makes it a trial, or the child of one.
    #[must_use]
    pub fn trial(&self) -> Option<&Trial> {
        self.admission.trial.as_deref()
    }

    /// The conversation that a trial reads, and never adds to.
    #[must_use]
    pub fn trial_conversation(&self) -> Option<&str> {
        let trial = self.trial().filter(|trial| !trial.conversation.is_empty() && self.parent().is_none())?;
        Some(&trial.conversation)
    }
}

/// Checks the start of a trial that is no child. Returns the row of its original, which then lists it.
pub(crate) fn listed(tables: &impl Read, start: &StartSession, trial: &Trial) -> Result<SessionRow, Refusal> {
    let admission = &start.admission;
    if !tables.shard().has(Feature::Trials) || admission.lock.is_some() || !admission.budgets.is_empty() {
        return Err(Refusal::WrongResolution);
    }
    check_len("queues and live tools", trial.queues.len() + trial.live.len(), limits::TRIAL_NAMES_MAX)?;
    for name in trial.queues.iter().chain(&trial.live).chain([&trial.version]) {
        check_len("name", name.len(), limits::NAME_BYTES_MAX)?;
    }
    let original = tables.session(trial.original).filter(|row| row.tenant == start.tenant);
    let mut original = Arc::unwrap_or_clone(original.ok_or(Refusal::UnknownSession(trial.original))?);
    let trials = &mut original.review_mut().trials;
    trials.retain(|id| tables.session(*id).is_some());
    trials.push(start.session);
    check_len("number of trials of one session", trials.len(), limits::TRIALS_MAX)?;
    Ok(original)
}

/// Stores the row that [`listed`] has returned.
pub(crate) fn put_original(tables: &mut impl Tables, trial: &Trial, original: SessionRow) {
    tables.put(Key::Session(trial.original), Row::Session(Arc::new(original)));
}

/// Whether a step of a trial can have a result; `None` if that is as in any session.
pub(crate) fn accepts(kind: &NodeKind, resolution: &Resolution) -> Option<bool> {
    match (kind, resolution) {
        (NodeKind::Wait(_), Resolution::Completed(_)) => Some(true),
        (NodeKind::Wait(_), Resolution::Entered) => Some(false),
        (_, Resolution::Opened(opening)) if opening.wait.kind == WaitKind::Question => Some(false),
        _ => None,
    }
}
