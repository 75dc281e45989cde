//! A task that takes a turn in a conversation: the leader saves its first result before a worker gets it.

use machine::{Failure, Feature, Read as _, StepDetail};
use workflow::{ConversationSettings, Spec};

use super::waits;
use crate::{
    job::{Job, StepRows},
    waiting_turns::WaitingTurns,
};

/// The settings of the conversation, if the task takes a turn in one and has yet to begin it.
pub(super) fn to_begin(rows: &StepRows<'_>, spec: &Spec) -> Option<ConversationSettings> {
    // The start of a single task has named the conversation.
    let is_single = rows.definition.nodes.len() == 1 && rows.session.conversation().is_some();
    let settings = spec.conversation.or_else(|| is_single.then(ConversationSettings::default))?;
    let has_begun = matches!(rows.row.detail, StepDetail::Saved { results: 1.., .. });
    (!has_begun && rows.view.shard().has(Feature::Turns)).then_some(settings)
}

pub(super) async fn begin(job: &Job, settings: ConversationSettings) -> Result<(), Failure> {
    let opening = job.read(|rows| {
        // A copy of a session belongs to no conversation.
        let name = (rows.session.tenant.as_str(), rows.session.conversation().unwrap_or_default());
        let waiting = WaitingTurns::read(rows.view, rows.session);
        Ok(workers::conversation::opening(rows.view, name, settings, waiting.fields()))
    })?;
    let Some(opening) = opening.transpose()? else { return Ok(()) };
    waits::save(job, job.context.services.clock.wall(), vec![opening]).await
}
