//! What clients exchange with a running task: updates with their replies, and published values. Since feature level 5.
//!
//! An update is a signal under a reserved name. Its reply and a published value are results that the task saves, so
//! they are stored, copied and removed like any other. A [`Key::Signal`] under a reserved name leads to the event of
//! each, and no wait can take it.
//!
//! **Invariant:** an update has at most one reply, which never changes.

use alloc::{collections::BTreeSet, format, string::String, vec::Vec};

use ids::{Seq, SessionId, StepId};

use crate::{
    EventData, Key, Part, Read, Refusal, Row, SavedResult, StepRow, Tables, Value, apply::check_len, limits,
    session::update::Update,
};

const UPDATE_PREFIX: &str = "#update/";
const INDEX_PREFIX: &str = "\0index/";
const REPLY_PREFIX: &str = "\0index/reply/";
const PUBLISHED_PREFIX: &str = "\0index/published/";
/// The first name after all those that begin with [`PUBLISHED_PREFIX`].
const PUBLISHED_END: &str = "\0index/published0";
/// The `by` of a withdrawal. That of a person's decision is the name of a tenant, which has no spaces.
const WITHDRAWN_BY: &str = "its handler";

/// What a handler has answered to an update.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateReply {
    /// The event that has it.
    pub seq: Seq,
    /// The reply, or the reason of a refusal.
    pub value: Value,
    /// Whether the handler has refused the update.
    pub is_refusal: bool,
}

/// The signal that carries the updates of a name.
#[must_use]
pub fn update_signal(name: &str) -> String {
    format!("{UPDATE_PREFIX}{name}")
}

/// The name of the updates that a signal carries, if it does.
#[must_use]
pub fn update_name(signal: &str) -> Option<&str> {
    signal.strip_prefix(UPDATE_PREFIX)
}

/// Whether clients may not send a signal of this name.
#[must_use]
pub fn is_reserved_signal(name: &str) -> bool {
    name.starts_with(UPDATE_PREFIX) || is_index(name)
}

pub(crate) fn is_index(name: &str) -> bool {
    name.starts_with(INDEX_PREFIX)
}

/// The reply to the update with this id, if there is one yet.
pub fn read_update_reply(tables: &impl Read, session: SessionId, id: &str) -> Option<UpdateReply> {
    let seq = find(tables, session, &format!("{REPLY_PREFIX}{id}"))?;
    let EventData::ResultSaved { saved, .. } = tables.event(session, seq)?.data else { return None };
    let is_refusal = saved.part?.kind == Part::REFUSAL;
    Some(UpdateReply { seq, value: saved.result.ok()?, is_refusal })
}

/// The names that the tasks of a session have published, in order, each with the event of its latest value.
pub fn published(tables: &impl Read, session: SessionId) -> Vec<(String, Seq)> {
    let [from, to] = [PUBLISHED_PREFIX, PUBLISHED_END].map(|name| Key::Signal(session, name.into(), Seq(0)));
    let rows = tables.scan(&from, &to, limits::PUBLISHED_MAX).into_iter().filter_map(|(key, _)| {
        let Key::Signal(_, name, seq) = key else { return None };
        Some((name.strip_prefix(PUBLISHED_PREFIX)?.into(), seq))
    });
    rows.collect()
}

fn find(tables: &impl Read, session: SessionId, name: &str) -> Option<Seq> {
    let [from, to] = [0, u64::MAX].map(|seq| Key::Signal(session, name.into(), Seq(seq)));
    let (key, _) = tables.scan(&from, &to, 1).into_iter().next()?;
    if let Key::Signal(_, _, seq) = key { Some(seq) } else { None }
}

impl SavedResult {
    /// The kind and the subject of its part, if that has a subject and an output.
    pub(crate) fn subject(&self) -> Option<(&str, &str)> {
        let part = self.part.as_ref().filter(|part| !part.subject.is_empty() && self.result.is_ok())?;
        Some((part.kind.as_str(), part.subject.as_str()))
    }
}

impl<T: Tables> Update<'_, T> {
    /// Checks that the session may have the values that these results publish.
    pub(crate) fn check_published(&self, results: &[SavedResult]) -> Result<(), Refusal> {
        let mut names = BTreeSet::new();
        for saved in results {
            if let (Some((Part::PUBLISHED, name)), Ok(value)) = (saved.subject(), &saved.result) {
                check_len("published value", crate::value_len(value), limits::PUBLISHED_BYTES_MAX)?;
                names.insert(String::from(name));
            }
        }
        if !names.is_empty() {
            names.extend(published(&*self.tables, self.id).into_iter().map(|(name, _)| name));
        }
        check_len("number of published values", names.len(), limits::PUBLISHED_MAX)
    }

    /// Lets a result take effect that the event `seq` has saved, if it replies, publishes or withdraws.
    pub(crate) fn apply_subject(&mut self, step: StepId, row: &mut StepRow, saved: &SavedResult, seq: Seq) {
        match saved.subject() {
            Some((Part::REPLY | Part::REFUSAL, id)) => {
                let name = format!("{REPLY_PREFIX}{id}");
                if find(&*self.tables, self.id, &name).is_none() {
                    self.tables.put(Key::Signal(self.id, name, seq), Row::Present);
                }
            }
            Some((Part::PUBLISHED, name)) => {
                let name = format!("{PUBLISHED_PREFIX}{name}");
                if let Some(before) = find(&*self.tables, self.id, &name) {
                    self.tables.delete(&Key::Signal(self.id, name.clone(), before));
                }
                self.tables.put(Key::Signal(self.id, name, seq), Row::Present);
            }
            Some((Part::WITHDRAWAL, name)) => self.withdraw_question(step, row, name),
            Some((Part::SCORE, name)) => self.row.save_score(self.now, name, saved),
            _ => {}
        }
    }

    /// A decision that the task has not received yet is dropped with its question: nothing has followed from it.
    fn withdraw_question(&mut self, step: StepId, row: &mut StepRow, name: &str) {
        let undecided =
            row.questions().find(|question| question.name == name).map(|question| question.opened);
        if undecided.is_some() {
            let rejected = EventData::ApprovalDecided {
                decision: "reject".into(),
                value: None,
                reason: "withdrawn".into(),
                by: WITHDRAWN_BY.into(),
                approver: None,
                question: undecided,
            };
            self.event(Some(step), rejected);
        }
        self.close_waits(step, row, |wait| wait.name == name && wait.kind == crate::WaitKind::Question);
    }
}
