//! What is said about a session: its scores, its trials, and what a trial has found. Since feature level 5.
//!
//! It is in the session's row, so that a list has it without further reads. A session that has ended takes no events,
//! so a copy has only the scores that its handler has saved.

use alloc::{collections::BTreeSet, string::String, sync::Arc, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Feature, Key, Outcome, Part, Refusal, Row, SavedResult, SessionRow, Tables,
    apply::{Result, check_len},
    limits,
};

/// The `by` of a score that a task has saved.
const BY_HANDLER: &str = "its handler";
/// Maximum size of the JSON text of a score, in bytes.
const VALUE_BYTES_MAX: usize = 32;

/// What is said about a session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Review {
    /// The latest score of each name, and when it was given.
    pub scores: Vec<(Score, Timestamp)>,
    /// Its trials, some of which may have been removed.
    pub trials: Vec<SessionId>,
    /// For a trial: the first of its findings, and those of its children.
    pub findings: Vec<Finding>,
}

/// A judgement of a session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Score {
    /// What it measures.
    pub name: String,
    /// A number, as JSON text. Empty to remove the score.
    pub value: String,
    /// Why.
    pub comment: String,
    /// Who has given it.
    pub by: String,
}

/// A place where a trial has left what its original has recorded.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Finding {
    /// One of the constants of this type.
    pub kind: String,
    /// The tool, step, part or wait.
    pub name: String,
    /// The beginning of its arguments or its value.
    pub input: String,
}

impl Finding {
    /// A call has no recorded result, and was not made.
    pub const MISSING: &'static str = "missing";
    /// A call has got the result that was recorded for another request.
    pub const DIFFERS: &'static str = "differs";
    /// A part has got the result that was recorded under its name, and nothing says what either was given.
    pub const UNCHECKED: &'static str = "unchecked";
    /// Nobody has decided about this value, and it was taken as approved.
    pub const ASSUMED: &'static str = "assumed";
    /// Memory was read as it is now.
    pub const READ: &'static str = "read";

    /// A finding whose texts are cut to their limits.
    #[must_use]
    pub fn new(kind: &str, name: &str, input: &str) -> Self {
        let cut = |text: &str, most: usize| String::from(&text[..text.floor_char_boundary(most)]);
        let (name, input) = (cut(name, limits::NAME_BYTES_MAX), cut(input, limits::COMMENT_BYTES_MAX));
        Self { kind: kind.into(), name, input }
    }
}

/// A change to a [`Review`]. A repetition changes nothing more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReviewUpdate {
    /// Sets or removes a score.
    Score(Score),
    /// Adds a finding to the trial at the root of the session's tree, if that has room.
    Finding(Finding),
}

impl SessionRow {
    pub(crate) fn review_mut(&mut self) -> &mut Review {
        Arc::make_mut(self.review.get_or_insert_default())
    }

    /// Checks that it has room for scores of these names.
    fn check_scores<'a>(&'a self, mut names: BTreeSet<&'a str>) -> core::result::Result<(), Refusal> {
        let scores = self.review.iter().flat_map(|review| &review.scores);
        names.extend(scores.map(|(score, _)| score.name.as_str()));
        check_len("number of scores", names.len(), limits::SCORES_MAX)
    }

    /// Checks the scores among results that a task is about to save.
    pub(crate) fn check_saved_scores(&self, results: &[SavedResult]) -> core::result::Result<(), Refusal> {
        let mut names = BTreeSet::new();
        for saved in results {
            if let (Some((Part::SCORE, name)), Ok(value)) = (saved.subject(), &saved.result) {
                check_len("score", value.len(), VALUE_BYTES_MAX)?;
                names.insert(name);
            }
        }
        if names.is_empty() { Ok(()) } else { self.check_scores(names) }
    }

    /// Takes the score that a task has saved.
    pub(crate) fn save_score(&mut self, now: Timestamp, name: &str, saved: &SavedResult) {
        let value = saved.result.as_deref().ok().and_then(|value| core::str::from_utf8(value).ok());
        let (name, value) = (name.into(), value.unwrap_or_default().into());
        self.set_score(now, Score { name, value, comment: String::new(), by: BY_HANDLER.into() });
    }

    fn set_score(&mut self, now: Timestamp, score: Score) {
        let scores = &mut self.review_mut().scores;
        scores.retain(|(other, _)| other.name != score.name);
        if !score.value.is_empty() {
            scores.push((score, now));
        }
    }
}

/// `Review`.
pub(crate) fn update(
    tables: &mut impl Tables,
    now: Timestamp,
    id: SessionId,
    update: &ReviewUpdate,
) -> Result {
    if !tables.shard().has(Feature::Trials) {
        return Err(Refusal::WrongResolution);
    }
    let row = tables.session(id).ok_or(Refusal::UnknownSession(id))?;
    let (id, row) = match update {
        ReviewUpdate::Score(score) => {
            check_len("name", score.name.len().max(score.by.len()), limits::NAME_BYTES_MAX)?;
            check_len("score", score.value.len(), VALUE_BYTES_MAX)?;
            check_len("comment", score.comment.len(), limits::COMMENT_BYTES_MAX)?;
            if !score.value.is_empty() {
                row.check_scores(BTreeSet::from([score.name.as_str()]))?;
            }
            let mut row = Arc::unwrap_or_clone(row);
            row.set_score(now, score.clone());
            (id, row)
        }
        ReviewUpdate::Finding(finding) => {
            let (id, root) = row.ancestors(&*tables).pop().unwrap_or((id, row));
            let mut root = Arc::unwrap_or_clone(root);
            let findings = &mut root.review_mut().findings;
            // A handler may have many such parts, which must leave room for what is more important.
            let most = limits::FINDINGS_MAX / if finding.kind == Finding::UNCHECKED { 2 } else { 1 };
            if findings.len() < most && !findings.contains(finding) {
                findings.push(finding.clone());
            }
            (id, root)
        }
    };
    tables.put(Key::Session(id), Row::Session(Arc::new(row)));
    Ok(Outcome::Done)
}
