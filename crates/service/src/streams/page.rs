//! Reads what the events of a session mean for its stream.

use std::{collections::VecDeque, sync::Arc};

use api::{ApiError, Result, error, events::EVENTS_PAGE_MAX, stream::StreamItem};
use engine::values::Values;
use ids::{Dispatch, Seq, SessionId, StepId};
use machine::{Definition, Event, EventData, Key, Read, Row, SessionStatus};
use providers::Turn;
use workflow::{Format, Spec, Task};

use super::{
    Streams,
    cursor::{Cursor, Mark},
    facts::Facts,
    transcript::{Closing, End, Entry},
};
use crate::session_store::owned;

/// Size of its texts at which a page ends.
const PAGE_BYTES: usize = 1 << 20;

/// Consecutive events.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) entries: VecDeque<(Mark, Entry)>,
    /// The last event; `None` if there is none.
    pub(super) last: Option<Mark>,
    /// Set if the session has ended, and has no further events.
    pub(super) status: Option<SessionStatus>,
}

impl Streams {
    pub(super) fn stream_page(
        &self,
        rows: &impl Read,
        (tenant, id): (&str, SessionId),
        cursor: &Cursor,
    ) -> Result<Page> {
        let (row, definition) = owned(rows, tenant, id)?;
        let from = cursor.unfinished();
        let facts = Facts { rows, id, definition: &definition, redactor: &self.redactor };
        let (mut page, mut next, mut bytes) = (Page::default(), from, 0);
        while next < row.next_seq && next.0 - from.0 < EVENTS_PAGE_MAX as u64 && bytes < PAGE_BYTES {
            let Some(Row::Event(event, digest)) = rows.get(&Key::Event(id, next)) else {
                return Err(ApiError::not_found(format!("event {next} of session {id} any more")));
            };
            let mut entries = Vec::new();
            if let Some(step) = event.step {
                if let Some((dispatch, is_agent, end)) = self.ending(rows, &definition, step, &event.data)? {
                    let end =
                        if !is_agent && is_taken_for_pause(rows, id, &event) { End::Paused } else { end };
                    let path = Values::new(rows, id, &definition).path(step);
                    entries.push(Entry::Closing(Closing { step, path, dispatch, is_agent, end }));
                }
                entries.append(&mut facts.of(&event, step)?);
            }
            let (count, skipped) = (entries.len(), if next == from { cursor.taken } else { 0 });
            for (index, entry) in entries.into_iter().enumerate().skip(skipped) {
                bytes += entry_len(&entry);
                page.entries.push_back((Mark { seq: next, digest, taken: (index + 1) % count }, entry));
            }
            page.last = Some(Mark { seq: next, digest, taken: 0 });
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

/// Whether a budget has taken a task from its worker, right after a save. Its output then counts, as before a wait.
fn is_taken_for_pause(rows: &impl Read, id: SessionId, event: &Event) -> bool {
    let is_pause = |seq| {
        rows.event(id, Seq(seq)).is_some_and(|event| matches!(event.data, EventData::SessionPaused { .. }))
    };
    matches!(event.data, EventData::StepRedispatched { .. })
        && (is_pause(event.seq.0.saturating_sub(1)) || is_pause(event.seq.0 + 1))
}

/// Roughly the memory that the items of an entry take.
fn entry_len(entry: &Entry) -> usize {
    let texts = match entry {
        Entry::Closing(Closing { end: End::Completed(Some(text)) | End::Turn(_, text), .. })
        | Entry::Answer { text, .. } => text.len(),
        Entry::Closing(_) => 0,
        Entry::Fact(item) => [&item.arguments, &item.result, &item.prompt, &item.value]
            .into_iter()
            .flatten()
            .map(String::len)
            .sum(),
    };
    size_of::<StreamItem>() + texts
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
