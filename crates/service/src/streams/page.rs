//! Reads what the events of a session mean for its stream.

use std::{collections::VecDeque, sync::Arc};

use api::{ApiError, Result, error, events::EVENTS_PAGE_MAX};
use engine::values::Values;
use ids::{Digest, Dispatch, Seq, SessionId, StepId};
use machine::{Definition, EventData, Key, Read, Row, SessionStatus};
use providers::Turn;
use workflow::{Format, Spec, Task};

use super::{
    Streams,
    transcript::{Closing, End},
};
use crate::session_store::owned;

/// Size of its answers at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// Consecutive events.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) closings: VecDeque<Closing>,
    /// The last event; `None` if there is none.
    pub(super) last: Option<(Seq, Digest)>,
    /// Set if the session has ended, and has no further events.
    pub(super) status: Option<SessionStatus>,
}

impl Streams {
    pub(super) fn stream_page(
        &self,
        rows: &impl Read,
        (tenant, id): (&str, SessionId),
        from: Seq,
    ) -> Result<Page> {
        let (row, definition) = owned(rows, tenant, id)?;
        let (mut page, mut next, mut bytes) = (Page::default(), from, 0);
        while next < row.next_seq && next.0 - from.0 < EVENTS_PAGE_MAX as u64 && bytes < PAGE_BYTES {
            let Some(Row::Event(event, digest)) = rows.get(&Key::Event(id, next)) else {
                return Err(ApiError::not_found(format!("event {next} of session {id} any more")));
            };
            if let Some(step) = event.step
                && let Some((dispatch, is_agent, end)) = self.ending(rows, &definition, step, &event.data)?
            {
                if let End::Completed(Some(text)) | End::Turn(_, text) = &end {
                    bytes += text.len();
                }
                let path = Values::new(rows, id, &definition).path(step);
                page.closings.push_back(Closing { seq: next, digest, step, path, dispatch, is_agent, end });
            }
            page.last = Some((next, digest));
            next = Seq(next.0 + 1);
        }
        page.status = (row.status.is_ended() && next >= row.next_seq).then_some(row.status);
        Ok(page)
    }

    /// If an event ends a dispatch of an agent or a task: which one, whether it is an agent's, and how it has ended.
    fn ending(
        &self,
        rows: &impl Read,
        definition: &Arc<Definition>,
        step: StepId,
        data: &EventData,
    ) -> Result<Option<(Option<Dispatch>, bool, End)>> {
        let spec = self.specs.get(definition, step.node);
        let format = match spec.as_deref() {
            Ok(Spec { task: Task::Agent(agent), .. }) => Some(&agent.output),
            Ok(Spec { task: Task::External(_), .. }) => None,
            _ => return Ok(None),
        };
        let unreadable =
            || ApiError::new(error::INTERNAL, format!("the answer of step {step} cannot be read"));
        let redactor = &self.redactor;
        let (dispatch, end) = match data {
            EventData::StepCompleted { dispatch, output, .. } => {
                let answer = format.zip(output.as_ref()).map(|(format, output)| {
                    let text = rows.content(output).map(|json| answer_text(format, &json));
                    text.map(|text| redactor.redact(&text)).ok_or_else(unreadable)
                });
                (Some(*dispatch), End::Completed(answer.transpose()?))
            }
            EventData::ToolsCalled { dispatch, turn, answer, .. } => {
                let answer = rows.content(answer).and_then(|json| serde_json::from_slice::<Turn>(&json).ok());
                (Some(*dispatch), End::Turn(*turn, redactor.redact(&answer.ok_or_else(unreadable)?.text)))
            }
            EventData::StepFailed { dispatch, .. } | EventData::StepDeferred { dispatch, .. } => {
                (Some(*dispatch), End::Discarded("failed"))
            }
            EventData::StepRedispatched { dispatch } => {
                (Some(Dispatch(dispatch.0.saturating_sub(1))), End::Discarded("restarted"))
            }
            EventData::TaskSuspended { .. }
            | EventData::TaskWaiting { .. }
            | EventData::TaskRenewed { .. } => (None, End::Paused),
            _ => return Ok(None),
        };
        Ok(Some((dispatch, format.is_some(), end)))
    }
}

/// The text of an agent's output: the string itself for text and code, the content of a message, and else its JSON.
fn answer_text(format: &Format, json: &[u8]) -> String {
    if matches!(format, Format::Message | Format::Vectors) {
        let content = workflow::payload::field(json, "content");
        return content.and_then(|content| serde_json::from_slice(&json[content]).ok()).unwrap_or_default();
    }
    let is_string = matches!(format, Format::Text | Format::Code);
    let string = is_string.then(|| serde_json::from_slice::<String>(json).ok()).flatten();
    string.unwrap_or_else(|| String::from_utf8_lossy(json).into_owned())
}
