//! What a trial gets of its original, in place of effects and waits.
//!
//! A [`Recording`] is an index of the original's events and those of its children. A step finds its counterpart by its
//! [`Place`], which has names and no numbers of scopes, so that the workflow may change. The leader resolves steps and
//! waits with it (`engine/src/trials/`), and answers workers that ask about their parts (`parts.rs`).

mod parts;
mod place;
mod recording;

use consensus::Group;
use ids::{SessionId, Timestamp};
use machine::{
    Command, ConversationRow, Finding, Read, ReviewUpdate, SessionRow, read_conversation, read_exchange,
};

pub(crate) use self::parts::answer;
pub use self::{
    place::{Place, ToolCall, json_hash},
    recording::{Recording, Source, question_hash},
};

/// The code of the failure of a call that a trial does not make.
pub const NOT_RECORDED: &str = "not_recorded";

/// The message of that failure. A model may read it.
#[must_use]
pub fn not_recorded(name: &str) -> String {
    format!("`{name}` was not run: this session is a trial, and the original has no result for such a call")
}

/// Whether a session is a trial, or the child of one.
#[must_use]
pub fn is_trial(group: &Group, session: SessionId) -> bool {
    group.latest().session(session).is_some_and(|row| row.trial().is_some())
}

/// Adds a finding to a trial. Returns `None` if it is not known whether that has worked.
pub async fn note(group: &Group, session: SessionId, finding: Finding) -> Option<()> {
    let update = Box::new(ReviewUpdate::Finding(finding));
    Box::pin(group.propose_here(Command::Review { session, update })).await.ok().map(drop)
}

/// The name of a session's conversation, and its row. A trial has it as it was when its original began; without one,
/// the name is empty.
pub fn conversation_of<'a>(view: &impl Read, session: &'a SessionRow) -> (&'a str, ConversationRow) {
    let name = session.conversation().or_else(|| session.trial_conversation()).unwrap_or_default();
    let mut row = read_conversation(view, &session.tenant, name).unwrap_or_default();
    let Some(trial) = session.trial() else { return (name, row) };
    let began_at = view.session(trial.original).map_or(Timestamp(0), |original| original.began_at());
    let mut earlier = 0;
    // Exchanges are in the order of their times.
    while earlier < row.exchanges {
        let middle = (earlier + row.exchanges).div_ceil(2);
        let added = read_exchange(view, row.id, middle);
        if added.is_some_and(|added| added.at <= began_at && added.session != trial.original) {
            earlier = middle;
        } else {
            row.exchanges = middle - 1;
        }
    }
    // The context has moved on since, and the summary tells of later exchanges.
    if row.context_from > row.exchanges {
        row.context_from = 1;
    }
    (name, row)
}
