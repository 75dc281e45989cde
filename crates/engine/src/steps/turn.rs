//! A task that takes a turn in a conversation: the leader saves its first result before a worker gets it.

use machine::{Failure, Feature, Read as _, StepDetail};
use workers::trials::conversation_of;
use workflow::{ConversationSettings, Spec};

use super::waits;
use crate::{
    job::{Job, StepRows},
    trials,
    waiting_turns::WaitingTurns,
};

/// The settings of the conversation, if the task takes a turn in one and has yet to begin it.
pub(super) fn to_begin(rows: &StepRows<'_>, spec: &Spec) -> Option<ConversationSettings> {
    // The start of a single task has named the conversation.
    let is_single = rows.definition.nodes.len() == 1
        && rows.session.conversation().or_else(|| rows.session.trial_conversation()).is_some();
    let settings = spec.conversation.or_else(|| is_single.then(ConversationSettings::default))?;
    let has_begun = matches!(rows.row.detail, StepDetail::Saved { results: 1.., .. });
    (!has_begun && rows.view.shard().has(Feature::Turns)).then_some(settings)
}

pub(super) async fn begin(job: &Job, settings: ConversationSettings) -> Result<(), Failure> {
    let opening = job.read(|rows| {
        if let Some(recorded) = trials::opening(job, rows) {
            return Ok(Ok(recorded));
        }
        // A copy of a session belongs to no conversation.
        let conversation = conversation_of(rows.view, rows.session);
        let waiting = WaitingTurns::read(rows.view, rows.session);
        Ok(workers::conversation::opening(
            rows.view,
            conversation,
            settings,
            waiting.fields(),
            rows.session.next_seq,
        ))
    })?;
    let Some(opening) = opening.transpose()? else { return Ok(()) };
    waits::save(job, job.context.services.clock.wall(), vec![opening]).await
}
