//! Refuses a decision without a digest that may be meant for an earlier approval, or may repeat an earlier decision.

use api::{ApiError, Result, error};
use engine::values::Values;
use ids::{Seq, SessionId, StepId};
use machine::{Decision, Definition, Event, EventData, Read, WaitKind};

use super::questions;

/// Number of events that are read for one decision. In a longer session, only the first approval needs no digest.
const EVENTS_MAX: u64 = 10_000;

/// Checks that `name`, or the lack of one, cannot stand for another approval than `target`: a waiting step, or the
/// question that a task has opened with an event. Reads the session's events, the latest first.
pub(super) fn check_identified(
    view: &impl Read,
    (id, definition): (SessionId, &Definition),
    name: Option<&str>,
    target: (StepId, Option<Seq>),
    decision: &Decision,
) -> Result<()> {
    let values = Values::new(view, id, definition);
    let is_rejection = matches!(decision, Decision::Reject { .. });
    let earlier = |seq: u64| {
        let Event { seq, step: Some(step), data, .. } = view.event(id, Seq(seq))? else { return None };
        // A rejection releases nothing, so only its repetition does harm.
        let question = match data {
            EventData::ApprovalDecided { decision, question, .. } if is_rejection && decision == "reject" => {
                question
            }
            _ if is_rejection => return None,
            EventData::WaitStarted { .. } if values.is_approval(step) && target.0 != step => None,
            EventData::WaitOpened(wait) if wait.kind == WaitKind::Question && target.1 != Some(seq) => {
                Some(seq)
            }
            _ => return None,
        };
        let task = values.path(step);
        let asked = question.and_then(|seq| questions::opened_by(view, id, seq));
        let path = asked.map_or_else(|| task.clone(), |(name, _)| questions::path(&task, &name));
        name.is_none_or(|name| name == path || name == task || name.parse() == Ok(step)).then_some(path)
    };
    let Some(row) = view.session(id) else { return Ok(()) };
    let events = row.next_seq.0;
    let is_first = row.first_approval.is_some_and(|(first, _)| (first, None) == target);
    let found =
        (events.saturating_sub(EVENTS_MAX)..events).rev().find_map(earlier).map(|path| format!(" at {path}"));
    let Some(location) = found.or_else(|| (events > EVENTS_MAX && !is_first).then(String::new)) else {
        return Ok(());
    };
    let detail = format!(
        "this decision could be meant for an earlier approval{location}: look at what waits now with `orchestra inbox`, \
         and name its digest"
    );
    Err(ApiError::new(error::ALREADY_DECIDED, detail))
}
