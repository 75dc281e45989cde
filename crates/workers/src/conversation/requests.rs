//! What a turn asks of its conversation while it works: the present state, or to withdraw an earlier turn's approval.

use std::{fmt, str::FromStr};

use consensus::Group;
use ids::{Seq, SessionId, StepId};
use machine::{
    Approval, Command, EventData, Outcome, Read, StepStatus, limits, read_conversation, read_notes,
};
use proto::api::ConversationCall;

use crate::{TaskId, until_durable};

/// The reason that the earlier turn is given by default.
pub const WITHDRAWN: &str =
    "The user has withdrawn this request in a later message. Do not make the call again.";
/// Number of a session's last events in which a decision is looked for. It does no work while another turn does.
const LOOKBACK: u64 = 256;

/// An approval that a turn waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApprovalId {
    /// The turn, or its descendant.
    pub session: SessionId,
    /// The step that waits.
    pub step: StepId,
    /// The event with the question, if the step is a task.
    pub question: Option<Seq>,
}

impl fmt::Display for ApprovalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.session, self.step, self.question.map_or(0, |seq| seq.0))
    }
}

impl FromStr for ApprovalId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (session, rest) = text.split_once('/').ok_or(())?;
        let (step, question) = rest.split_once('/').ok_or(())?;
        let question = Some(Seq(question.parse().map_err(|_| ())?)).filter(|seq| seq.0 > 0);
        Ok(Self { session: session.parse().map_err(|_| ())?, step: step.parse().map_err(|_| ())?, question })
    }
}

/// Answers a worker with JSON, or with an empty text if its task is in no conversation. `None` if it must ask again.
pub(crate) async fn answer(group: &Group, id: TaskId, call: ConversationCall) -> Option<String> {
    let state = {
        let view = group.latest();
        let state = state_for(&view, id);
        view.check().ok()?;
        state
    };
    let Some(state) = state else { return Some(String::new()) };
    if call.withdraw.is_empty() {
        return Some(state);
    }
    let Ok(approval) = call.withdraw.parse() else { return Some(false.to_string()) };
    let reason = if call.reason.is_empty() { WITHDRAWN } else { &call.reason };
    withdraw(group, id.session, approval, reason).await.map(|is_withdrawn| is_withdrawn.to_string())
}

/// The state of the conversation of a task, unless that has been taken from its worker.
fn state_for(view: &impl Read, id: TaskId) -> Option<String> {
    view.step(id.session, id.step)
        .filter(|row| row.status == StepStatus::Ready && row.dispatch == id.dispatch)?;
    let session = view.session(id.session)?;
    let row = read_conversation(view, &session.tenant, session.conversation()?);
    match row.and_then(|row| read_notes(view, row.id).state) {
        Some(state) => String::from_utf8(view.content(&state)?.into()).ok(),
        None => Some("{}".to_owned()),
    }
}

/// Lets the session `by` reject an approval of another turn of its conversation, or of a descendant of that.
///
/// Returns whether it has done so, now or before: not if a person has decided first. `None` if that is unknown.
pub async fn withdraw(group: &Group, by: SessionId, id: ApprovalId, reason: &str) -> Option<bool> {
    let reason = &reason[..reason.floor_char_boundary(limits::MESSAGE_BYTES_MAX)];
    let approval = Approval::withdrawal(by, id.question, reason.to_owned());
    let is_neighbour = {
        let view = group.latest();
        let turn =
            view.session(id.session).map(|row| row.superiors(&view).pop().map_or(row, |(_, root)| root));
        let sessions = view.session(by).zip(turn);
        view.check().ok()?;
        sessions.is_some_and(|(own, other)| {
            own.conversation().is_some()
                && (&own.tenant, own.conversation()) == (&other.tenant, other.conversation())
        })
    };
    if !is_neighbour || by == id.session {
        return Some(false);
    }
    let author = approval.by.clone();
    let command = Command::Approve { session: id.session, step: Some(id.step), approval };
    let (outcome, _) = Box::pin(group.propose_here(command)).await.ok()?;
    let is_withdrawn = !matches!(outcome, Outcome::Refused(_)) || {
        let view = group.latest();
        let decider = decider(&view, id);
        view.check().ok()?;
        decider == Some(author)
    };
    until_durable(group, id.session).await.then_some(is_withdrawn)
}

fn decider(view: &impl Read, id: ApprovalId) -> Option<String> {
    let next = view.session(id.session)?.next_seq.0;
    let newest =
        (next.saturating_sub(LOOKBACK)..next).rev().filter_map(|seq| view.event(id.session, Seq(seq)));
    newest.filter(|event| event.step == Some(id.step)).find_map(|event| match event.data {
        EventData::ApprovalDecided { by, question, .. } if question == id.question => Some(by),
        _ => None,
    })
}
