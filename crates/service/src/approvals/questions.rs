//! The questions that tasks ask people. Clients see each as an approval, whose path is that of its task and its name.

use api::{
    ApiError, Result, Text, error,
    sessions::{PendingStep, Shown},
};
use engine::values::Values;
use ids::{Digest, Seq, SessionId, StepId};
use machine::{Definition, EventData, Key, OutputRef, Read, Refusal, StepRow, StepStatus};
use sha2::{Digest as _, Sha256};
use tokio::task::block_in_place;

use super::shown::read_output;
use crate::show::waits_for;

/// The path under which a question is listed and decided.
pub(crate) fn path(task: &str, name: &str) -> String {
    format!("{task}/{name}")
}

/// The name and the prompt of the question that an event has opened.
pub(crate) fn opened_by(view: &impl Read, id: SessionId, seq: Seq) -> Option<(String, String)> {
    let EventData::WaitOpened(wait) = view.event(id, seq)?.data else { return None };
    Some((wait.name, wait.title))
}

/// Reads the question that an event has opened. Its value is included if it fits into `room`, which it then reduces.
pub(crate) fn read_question(
    view: &impl Read,
    (id, definition): (SessionId, &Definition),
    seq: Seq,
    room: &mut usize,
) -> Result<Shown> {
    let url = || format!("/v1/sessions/{id}/events/{seq}/value");
    let shown = read_output(view, (id, definition), OutputRef::Event(seq), url, room)?;
    // A task may ask twice about the same value, and a decision must not pass for the second question.
    let digest = Sha256::new().chain_update(shown.digest.0.0).chain_update(seq.0.to_be_bytes()).finalize();
    let prompt = opened_by(view, id, seq).map(|(_, prompt)| prompt);
    *room = room.saturating_sub(prompt.as_ref().map_or(0, String::len));
    Ok(Shown { digest: Text(Digest(digest.into())), prompt, ..shown })
}

/// A pending step, followed by its open questions.
pub(crate) fn describe(
    view: &impl Read,
    session: (SessionId, &Definition),
    task: PendingStep,
    row: &StepRow,
    room: &mut usize,
) -> Result<Vec<PendingStep>> {
    let mut all = vec![task];
    for question in row.questions() {
        all.push(PendingStep {
            signal: None,
            approval: true,
            by: super::approvers::show(view, session, (*all[0].number, Some(question.opened))),
            shown: Some(block_in_place(|| read_question(view, session, question.opened, room))?),
            path: path(&all[0].path, &question.name),
            status: Text(StepStatus::Waiting),
            waits_for: waits_for((None, true), question.until),
            last_error: None,
            ..all[0].clone()
        });
    }
    Ok(all)
}

/// The task and the event of the open question that a decision is meant for, if it is meant for one.
pub(super) fn find(
    view: &impl Read,
    (id, definition): (SessionId, &Definition),
    name: Option<&str>,
    digest: Option<Digest>,
) -> Result<Option<(StepId, Seq)>> {
    let (values, mut found) = (Values::new(view, id, definition), Vec::new());
    let (mut has_named, mut approvals) = (false, 0);
    let [from, to] = [id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
    for (key, _) in view.scan(&from, &to, usize::MAX) {
        let Key::Pending(_, step) = key else { continue };
        let Some(row) = view.step(id, step) else { continue };
        approvals +=
            usize::from(name.is_none() && row.status == StepStatus::Waiting && values.is_approval(step));
        for question in row.questions() {
            let task = values.path(step);
            let is_named =
                |name: &str| name == task || name == path(&task, &question.name) || name.parse() == Ok(step);
            if !name.is_none_or(is_named) {
                continue;
            }
            has_named = true;
            if digest.is_none()
                || digest == Some(*read_question(view, (id, definition), question.opened, &mut 0)?.digest)
            {
                found.push((step, question.opened));
            }
        }
    }
    // No approval of a step has the digest of a question.
    let count = found.len() + if digest.is_none() { approvals } else { 0 };
    match found[..] {
        [] if has_named && approvals == 0 => {
            let detail =
                format!("no question that this decision is for has this digest: look at session {id} again");
            Err(ApiError::new(error::APPROVAL_CHANGED, detail))
        }
        [] => Ok(None),
        [question] if count == 1 => Ok(Some(question)),
        _ => Err(Refusal::NotAwaitingApproval { waiting: count.try_into().unwrap_or(u32::MAX) }.into()),
    }
}
