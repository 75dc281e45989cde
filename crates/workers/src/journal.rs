//! What the workers of a task have saved: a chain of events, in which each leads to the one before it.
//!
//! It is read from its end, so the cost of a page does not depend on how long the chain is.

use ids::{Digest, Seq, SessionId, StepId};
use machine::{EventData, FailureClass, Key, Part, Read, Row, SavedResult, Value, limits};
use offload::offload;
use prost::Message as _;
use proto::api::{self, saved_result::Result as Saved};
use serde_json::json;

use crate::conversation::Pin;

/// What a result takes in a message beside its texts, at most.
const RESULT_BYTES: usize = 32;

/// The event with this number is missing, or its value is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Missing(pub Seq);

/// Consecutive results, and where they are in the journal.
#[derive(Debug, Default)]
pub struct Page {
    /// Oldest first.
    pub results: Vec<api::SavedResult>,
    /// Without its key.
    pub journal: api::Journal,
}

/// Which results a page has.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// The event at which the journal ends.
    pub last: Seq,
    /// The number of results up to there.
    pub count: u32,
    /// The number of the oldest results, which are left out.
    pub known: u32,
    /// Maximum size of all results.
    pub bytes_max: usize,
    /// Whether the newest result is included whatever its size.
    pub needs_one: bool,
}

/// An event of a journal.
#[derive(Debug)]
pub struct Link {
    /// Its hash, which covers everything before it in the session.
    pub digest: Digest,
    /// The event before it.
    pub previous: Option<Seq>,
    /// Whether the task started over with it.
    pub is_renewal: bool,
    result: Option<(String, Stored)>,
    /// What a worker is told of the result, so that it notices code which would repeat a call.
    kind: Option<&'static str>,
}

/// A result whose value has not been read.
#[derive(Debug)]
enum Stored {
    Output(Value),
    /// The first result of a turn, its history, and its task.
    Opening(Value, Box<Pin>, StepId),
    /// With the data of the failure.
    Failure(api::TaskFailure, Option<Value>),
    /// The other fields of a person's decision as a JSON object, its value, and what was shown if that is another.
    Decision(String, Value, Option<Value>),
    Elapsed,
}

impl Link {
    /// Reads an event of a journal.
    ///
    /// # Errors
    ///
    /// It is missing, or of another kind.
    pub fn read(view: &impl Read, session: SessionId, seq: Seq) -> Result<Self, Missing> {
        let Some(Row::Event(event, digest)) = view.get(&Key::Event(session, seq)) else {
            return Err(Missing(seq));
        };
        let mut kind = None;
        let (previous, result) = match &event.data {
            EventData::ResultSaved { previous, saved: SavedResult { name, result, part } } => {
                kind = part.as_deref().and_then(kind_of);
                let stored = match result {
                    Ok(output) => match Pin::of(part.as_deref()).zip(event.step) {
                        Some((pin, step)) => Stored::Opening(output.clone(), Box::new(pin), step),
                        None => Stored::Output(output.clone()),
                    },
                    Err(failure) => Stored::Failure(
                        api::TaskFailure {
                            permanent: failure.class != FailureClass::Transient,
                            code: failure.code.clone(),
                            message: failure.message.clone(),
                        },
                        part.as_ref().and_then(|part| part.failure_data.clone()),
                    ),
                };
                (*previous, Some((name.clone(), stored)))
            }
            EventData::TaskResumed { previous, name, signal } => {
                let stored = match *signal {
                    Some(signal) => answer(view, session, signal).ok_or(Missing(signal))?,
                    None => Stored::Elapsed,
                };
                kind = matches!(stored, Stored::Output(_)).then_some("signal");
                (Some(*previous), Some((name.clone(), stored)))
            }
            // The wait has not ended, or its end is the event after this one.
            EventData::TaskSuspended { previous, .. } | EventData::TaskWaiting { previous, .. } => {
                (*previous, None)
            }
            EventData::TaskRenewed { .. } => (None, None),
            _ => return Err(Missing(seq)),
        };
        Ok(Self {
            digest,
            previous,
            is_renewal: matches!(event.data, EventData::TaskRenewed { .. }),
            result,
            kind,
        })
    }
}

fn kind_of(part: &Part) -> Option<&'static str> {
    match part.kind.as_str() {
        Part::TOOL => Some(Part::TOOL),
        kind => (kind == Part::MODEL || part.report.is_some()).then_some(Part::MODEL),
    }
}

/// The result of a wait that a signal or a decision has ended.
fn answer(view: &impl Read, session: SessionId, seq: Seq) -> Option<Stored> {
    match view.event(session, seq)?.data {
        EventData::ApprovalDecided { decision, value, reason, by, approver, question } => {
            let EventData::WaitOpened(question) = view.event(session, question?)?.data else { return None };
            let (prompt, shown) = (question.title, question.value?);
            let (value, shown) = match decision.as_str() {
                "approve" => (shown, None),
                _ => (value.unwrap_or(Value::from_static(b"null")), Some(shown)),
            };
            // A result has to fit into one message.
            let shown = shown.filter(|shown| {
                machine::value_len(shown) + machine::value_len(&value) <= limits::VALUE_BYTES_MAX
            });
            let by = approver.map_or(by, |approver| approver.subject);
            Some(Stored::Decision(
                json!({"decision": decision, "reason": reason, "by": by, "prompt": prompt}).to_string(),
                value,
                shown,
            ))
        }
        data => data.value().cloned().map(Stored::Output),
    }
}

/// Stands for an event and all before it. After a takeover or a restore, another event may have its number.
pub(crate) fn mark(seq: Seq, digest: Digest) -> String {
    format!("{}-{:.32}", seq.0, digest.to_string())
}

/// The number of the event in a mark.
#[must_use]
pub fn marked_event(mark: &str) -> Option<Seq> {
    mark.split_once('-')?.0.parse().ok().map(Seq)
}

/// Reads the newest results within some bounds.
///
/// # Errors
///
/// An event or a value is missing.
pub fn read(view: &impl Read, session: SessionId, bounds: Bounds) -> Result<Page, Missing> {
    let (mut page, mut next, mut bytes) = (Page::default(), Some(bounds.last), 0);
    page.journal.earlier = bounds.count;
    while page.journal.earlier > 0 {
        let seq = next.ok_or(Missing(bounds.last))?;
        let link = Link::read(view, session, seq)?;
        next = link.previous;
        let Some((name, stored)) = link.result else { continue };
        if page.results.is_empty() {
            page.journal.mark = mark(seq, link.digest);
        }
        let len = match &stored {
            Stored::Output(value) => machine::value_len(value),
            Stored::Failure(failure, data) => failure.encoded_len() + data.as_ref().map_or(0, Value::len),
            Stored::Decision(fields, value, shown) => {
                fields.len() + machine::value_len(value) + shown.as_ref().map_or(0, machine::value_len)
            }
            Stored::Opening(value, pin, _) => machine::value_len(value) + pin.bytes(),
            Stored::Elapsed => 0,
        };
        bytes += RESULT_BYTES + name.len() + len;
        let fits = bytes <= bounds.bytes_max || bounds.needs_one && page.results.is_empty();
        if !fits || page.journal.earlier <= bounds.known {
            page.journal.earlier_mark = mark(seq, link.digest);
            break;
        }
        let text = |value: &Value| {
            offload(len, || String::from_utf8(view.content(value)?.into()).ok()).ok_or(Missing(seq))
        };
        let (result, data) = match stored {
            Stored::Output(value) => (Saved::OutputJson(text(&value)?), None),
            Stored::Failure(failure, data) => (Saved::Failure(failure), data),
            Stored::Decision(fields, value, shown) => {
                let shown = shown.as_ref().map(text).transpose()?;
                let shown = shown.map(|shown| format!(r#""shown":{shown},"#)).unwrap_or_default();
                (Saved::OutputJson(format!(r#"{{"value":{},{shown}{}"#, text(&value)?, &fields[1..])), None)
            }
            Stored::Opening(value, pin, step) => {
                (Saved::OutputJson(pin.add_history(view, (session, step), text(&value)?)), None)
            }
            Stored::Elapsed => (Saved::Elapsed(true), None),
        };
        let failure_json = data.map(|data| String::from_utf8_lossy(&data).into_owned()).unwrap_or_default();
        let part = link.kind.map(|kind| api::Part { kind: kind.to_owned(), ..api::Part::default() });
        page.results.push(api::SavedResult { name, result: Some(result), failure_json, part });
        page.journal.earlier -= 1;
    }
    page.results.reverse();
    Ok(page)
}
