//! Trials, and what is said about sessions.

use ids::{SessionId, Timestamp};
use machine::{Command, Finding, Review, ReviewUpdate, Score, Trial};
use proto::{
    envelope::Error,
    storage::{self, UpdateReview, update_review::Change},
};

use super::{
    common::{session, to_session},
    missing,
};

pub(super) fn encode_trial(trial: &Trial) -> Box<storage::Trial> {
    let Trial { original, conversation, queues, version, live, matches_by_name } = trial.clone();
    Box::new(storage::Trial {
        original: session(original),
        conversation,
        queues,
        version,
        live,
        matches_by_name,
    })
}

pub(super) fn decode_trial(trial: storage::Trial) -> Result<Trial, Error> {
    let storage::Trial { original, conversation, queues, version, live, matches_by_name } = trial;
    Ok(Trial { original: to_session(&original)?, conversation, queues, version, live, matches_by_name })
}

fn encode_score((Score { name, value, comment, by }, at): (Score, Timestamp)) -> storage::Score {
    storage::Score { name, value, comment, by, at: at.0 }
}

fn decode_score(storage::Score { name, value, comment, by, at }: storage::Score) -> (Score, Timestamp) {
    (Score { name, value, comment, by }, Timestamp(at))
}

fn encode_finding(Finding { kind, name, input }: Finding) -> storage::Finding {
    storage::Finding { kind, name, input }
}

fn decode_finding(storage::Finding { kind, name, input }: storage::Finding) -> Finding {
    Finding { kind, name, input }
}

pub(super) fn encode(review: &Review) -> Box<storage::Review> {
    Box::new(storage::Review {
        scores: review.scores.iter().cloned().map(encode_score).collect(),
        trials: review.trials.iter().copied().map(session).collect(),
        findings: review.findings.iter().cloned().map(encode_finding).collect(),
    })
}

pub(super) fn decode(review: storage::Review) -> Result<Review, Error> {
    Ok(Review {
        scores: review.scores.into_iter().map(decode_score).collect(),
        trials: review.trials.iter().map(|id| to_session(id)).collect::<Result<_, _>>()?,
        findings: review.findings.into_iter().map(decode_finding).collect(),
    })
}

pub(super) fn encode_update(id: SessionId, update: &ReviewUpdate) -> UpdateReview {
    let change = match update.clone() {
        ReviewUpdate::Score(score) => Change::Score(encode_score((score, Timestamp(0)))),
        ReviewUpdate::Finding(finding) => Change::Finding(encode_finding(finding)),
    };
    UpdateReview { session: session(id), change: Some(change) }
}

pub(super) fn decode_update(update: UpdateReview) -> Result<Command, Error> {
    let id = to_session(&update.session)?;
    let update = match update.change.ok_or_else(|| missing("a change to a review"))? {
        Change::Score(score) => ReviewUpdate::Score(decode_score(score).0),
        Change::Finding(finding) => ReviewUpdate::Finding(decode_finding(finding)),
    };
    Ok(Command::Review { session: id, update: Box::new(update) })
}

/// The size of its texts, in bytes.
pub(super) fn update_len(update: &ReviewUpdate) -> usize {
    match update {
        ReviewUpdate::Score(score) => score.name.len() + score.comment.len() + score.by.len(),
        ReviewUpdate::Finding(finding) => finding.name.len() + finding.input.len(),
    }
}
