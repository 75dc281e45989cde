//! Reads what the events of a session mean for its stream.

use std::{collections::VecDeque, sync::Arc};

use api::{ApiError, Result, error, events::EVENTS_PAGE_MAX, stream::StreamItem};
use engine::values::Values;
use ids::{Digest, Dispatch, Seq, SessionId, StepId};
use machine::{Definition, Event, EventData, Feature, Key, Read, Row, SessionStatus};
use providers::Turn;
use workflow::{Format, Spec, Task};

use super::{
    Streams,
    cursor::{Cursor, Mark},
    facts::Facts,
    open_approvals::OpenApprovals,
    transcript::{Closing, End, Entry},
};
use crate::session_store::owned;

/// Size of its texts at which a page ends.
const PAGE_BYTES: usize = 1 << 20;
/// How many events are searched for the pause because of which a task was taken from its worker.
const PAUSE_DISTANCE_MAX: u64 = 64;

/// Consecutive events.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub(super) entries: VecDeque<(Mark, Entry)>,
    /// The last event; `None` if there is none.
    pub(super) last: Option<Mark>,
    /// Set if the session has ended, and has no further events.
    pub(super) status: Option<SessionStatus>,
    /// The code of its error, if it has failed.
    pub(super) error: Option<String>,
}

impl Streams {
    /// Reads the events from a cursor on, and moves `approvals` from there to their end.
    pub(super) fn stream_page(
        &self,
        rows: &impl Read,
        (tenant, id): (&str, SessionId),
        cursor: &Cursor,
        approvals: &mut OpenApprovals,
    ) -> Result<Page> {
        let (row, definition) = owned(rows, tenant, id)?;
        let from = cursor.unfinished();
        let values = Values::new(rows, id, &definition);
        let facts = Facts { rows, id, definition: &definition, redactor: &self.redactor };
        // A node of release 0.4 could not resume a stream between two items of one event.
        let has_facts = from < row.next_seq && rows.shard().has(Feature::PartItems);
        let (mut page, mut next, mut bytes) = (Page::default(), from, 0);
        while next < row.next_seq && next.0 - from.0 < EVENTS_PAGE_MAX as u64 && bytes < PAGE_BYTES {
            let (event, digest) = read_event(rows, id, next)?;
            let (mut entries, oldest_before) = (Vec::new(), approvals.oldest());
            if let Some(step) = event.step
                && let Some((dispatch, is_agent, end)) = self.ending(rows, &definition, step, &event.data)?
            {
                let is_paused = !is_agent && row.tree.is_some() && is_taken_for_pause(rows, id, &event);
                let (path, end) = (values.path(step), if is_paused { End::Paused } else { end });
                entries.push(Entry::Closing(Closing { step, path, dispatch, is_agent, end }));
            }
            if has_facts {
                entries.extend(approvals.pass(&values, &event).into_iter().map(Box::new).map(Entry::Fact));
                entries.append(&mut facts.of(&event)?);
            }
            let last = Mark { seq: next, digest, taken: 0, oldest_approval: approvals.oldest() };
            let (count, skipped) = (entries.len(), if next == from { cursor.taken } else { 0 });
            for (taken, entry) in (1..).zip(entries).skip(skipped) {
                let within = Mark { taken, oldest_approval: oldest_before, ..last };
                bytes += entry_len(&entry);
                page.entries.push_back((if taken == count { last } else { within }, entry));
            }
            page.last = Some(last);
            next = Seq(next.0 + 1);
        }
        approvals.next = next;
        page.status = (row.status.is_ended() && next >= row.next_seq).then_some(row.status);
        let error = row.error.as_ref().filter(|_| page.status == Some(SessionStatus::Failed));
        page.error = error.map(|error| error.failure.code.clone());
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

pub(super) fn read_event(rows: &impl Read, id: SessionId, seq: Seq) -> Result<(Arc<Event>, Digest)> {
    match rows.get(&Key::Event(id, seq)) {
        Some(Row::Event(event, digest)) => Ok((event, digest)),
        _ => Err(ApiError::not_found(format!("event {seq} of session {id} any more"))),
    }
}

/// Whether a budget has taken a task from its worker, right after a save. Its output then counts, as before a wait.
///
/// The pause follows in the same command, or has begun shortly before: other tasks work until their next save.
pub(super) fn is_taken_for_pause(rows: &impl Read, id: SessionId, event: &Event) -> bool {
    let pauses = |seq| match rows.event(id, Seq(seq))?.data {
        EventData::SessionPaused { .. } => Some(true),
        EventData::SessionResumed { .. } => Some(false),
        _ => None,
    };
    let earlier = event.seq.0.saturating_sub(PAUSE_DISTANCE_MAX)..event.seq.0;
    matches!(event.data, EventData::StepRedispatched { .. })
        && (pauses(event.seq.0 + 1) == Some(true) || earlier.rev().find_map(pauses) == Some(true))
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
