//! Runs a handler again with less history if its model refuses that. Vendors check the whole request each time, so one
//! refused part would fail every later turn.
//!
//! Each refusal defers the task, which uses no attempt. These events and the last exchange decide what a run is given,
//! so all nodes give the same, and a turn that fails leaves nothing behind.

use std::ops::Range;

use ids::{Seq, SessionId, StepId};
use machine::{EventData, Failure, FailureClass, Key, Pause, Read, Resolution, Row, read_exchange};
use offload::offload;
use serde::Deserialize;

use super::omissions::Omissions;

const HISTORY_REFUSED: &str = "history_refused";
/// Number of events from the beginning of a turn within which it runs again. They are read for each later run.
const EVENTS_MAX: u64 = 1_024;

/// What a turn has to know of the question of the exchange before it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Previous {
    omitted: Omissions,
}

/// Where a turn is in its search for a history that the model takes.
pub(super) struct Reruns {
    /// What the present run lacks.
    pub(super) omissions: Omissions,
    /// Whether another run follows if this one is refused.
    pub(super) has_next: bool,
}

impl Reruns {
    /// For a task that began its turn at the event `since`. `None` if its conversation has no such history.
    pub(super) fn read(
        view: &impl Read,
        (session, step, since): (SessionId, StepId, u64),
        (conversation, history): (u64, Range<u64>),
    ) -> Option<Self> {
        let last = read_exchange(view, conversation, history.clone().next_back()?)?.exchange.question;
        let previous: Previous =
            offload(machine::value_len(&last), || serde_json::from_slice(&view.content(&last)?).ok())?;
        let runs = previous.omitted.runs(history);
        let limit = since.saturating_add(EVENTS_MAX);
        let end = view.step(session, step).and_then(|row| row.failed).map_or(0, |seq| limit.min(seq.0 + 1));
        let number = refusals(view, (session, step), since..end).min(runs.len() - 1);
        let has_next = number + 1 < runs.len() && view.session(session)?.next_seq.0 < limit;
        Some(Self { omissions: runs.into_iter().nth(number)?, has_next })
    }
}

/// The resolution that has the handler run again after this refusal.
pub(super) fn deferral(refusal: &Failure, random: u16) -> Resolution {
    let message = format!("the turn runs again with another part of its history: {}", refusal.message);
    let failure = Failure::new(FailureClass::Transient, HISTORY_REFUSED, message);
    Resolution::Failed { failure, random, pause: Pause { wait_ms: 0, untried: true } }
}

fn refusals(view: &impl Read, (session, step): (SessionId, StepId), events: Range<u64>) -> usize {
    if events.is_empty() {
        return 0;
    }
    let [from, to] = [events.start, events.end].map(|seq| Key::Event(session, Seq(seq)));
    let rows = view.scan(&from, &to, usize::try_from(events.end - events.start).unwrap_or_default());
    let is_refusal = |row: &Row| {
        let Row::Event(event, _) = row else { return false };
        event.step == Some(step)
            && matches!(&event.data, EventData::StepDeferred { failure, .. } if failure.code == HISTORY_REFUSED)
    };
    rows.iter().filter(|(_, row)| is_refusal(row)).count()
}
