//! What ends the waits of a handler in a trial, for which no signal comes, nobody decides, and no time has to pass.

use machine::{Failure, Finding, Part, SavedResult, Trial, limits};
use proto::api::{Awaited, Question, awaited::Event, saved_result};
use serde_json::json;
use workers::{
    conversation::results,
    trials::{NOT_RECORDED, Place, Recording, Source, not_recorded, question_hash},
};

use super::note;
use crate::{
    job::{Job, StepRows},
    outcome::permanent,
    values::Error,
};

/// How many events a trial may have beyond twice its original's, before nothing more is made up for it. A handler that
/// sleeps, renews itself or asks in a loop would otherwise call models without end.
const FURTHER_EVENTS_MAX: u64 = 300;

/// What happens to a task that waits.
pub(crate) enum Arrival {
    /// It gets this result.
    Result(SavedResult),
    /// It waits for these instead: its children, and a timer that is over at once.
    Waits(Vec<Awaited>),
}

/// What happens to a task of a trial that waits for these; `None` if it is no longer needed.
pub(crate) async fn arrival(job: &Job, waits: &[Awaited]) -> Result<Option<Arrival>, Failure> {
    let found = job.read(|rows| {
        let place = Place::in_trial(rows.view, job.work.session, job.work.step);
        let (place, trial) = place.zip(rows.session.trial()).ok_or(Error::Missing(rows.session.next_seq))?;
        let recording = Recording::of(rows.view, rows.session);
        let asks = waits.iter().any(is_question);
        let saved =
            if asks { results(rows.view, job.work.session, job.work.step, &[""]) } else { Vec::new() };
        Waiter { rows, trial, recording: &recording, task: (&place, rows.row.renewals), saved }.choose(waits)
    })?;
    let Some((arrival, finding)) = found else { return Ok(None) };
    let name = finding.as_ref().map(|finding| finding.name.clone()).unwrap_or_default();
    note(job, finding).await;
    arrival.map(Some).ok_or_else(|| permanent(NOT_RECORDED, not_recorded(&name)))
}

/// A task of a trial that waits.
struct Waiter<'a, 'r> {
    rows: &'a StepRows<'r>,
    trial: &'a Trial,
    recording: &'a Recording,
    task: (&'a Place, u32),
    /// Its results without a kind, among which are the decisions that it has got.
    saved: Vec<SavedResult>,
}

impl Waiter<'_, '_> {
    fn choose(&self, waits: &[Awaited]) -> Result<(Option<Arrival>, Option<Finding>), Error> {
        // Waits end in the original's order, so that no signal overtakes a child or a question that it has followed.
        let ends = waits.iter().filter_map(|wait| {
            let source = self.recorded(wait);
            Some((source.or_else(|| self.counterpart(wait))?.seq, wait, source))
        });
        let first = ends.min_by_key(|(seq, ..)| *seq);
        if let Some((_, wait, Some(source))) = first {
            let result = source.result(self.rows.view, limits::LARGE_VALUE_BYTES_MAX);
            let arrival = match result.ok_or(Error::Missing(source.seq))?.result {
                Some(saved_result::Result::OutputJson(json)) => result_of(wait, json),
                _ => elapse(waits, wait),
            };
            return Ok((Some(arrival), None));
        }
        let next = first
            .map(|(_, wait, _)| wait)
            .or_else(|| waits.iter().find(|wait| is_question(wait)))
            .or_else(|| waits.iter().find(|wait| is_child(wait)))
            .or_else(|| waits.iter().filter(|wait| wait.for_ms > 0).min_by_key(|wait| wait.for_ms));
        let Some(wait) = next.or_else(|| waits.first()) else { return Ok((None, None)) };
        let has_room = self.rows.session.next_seq.0 < 2 * self.recording.events + FURTHER_EVENTS_MAX;
        let missing = |name: &str| (None, Some(Finding::new(Finding::MISSING, name, "")));
        Ok(match &wait.event {
            Some(Event::Child(_)) => (Some(Arrival::Waits(children(waits))), None),
            Some(Event::Question(question)) if has_room => {
                let is_approved = self.trial.live.is_empty();
                let kind = if is_approved { Finding::ASSUMED } else { Finding::MISSING };
                let finding = Finding::new(kind, &question.prompt, &question.value_json);
                (Some(result_of(wait, decision(question, is_approved))), Some(finding))
            }
            _ if has_room && wait.for_ms > 0 => (Some(elapse(waits, wait)), None),
            Some(Event::Signal(signal)) => missing(signal),
            Some(Event::Question(_)) | None => missing(&wait.name),
        })
    }

    /// How the original's wait has ended, if it had this one.
    fn recorded(&self, wait: &Awaited) -> Option<&Source> {
        let by_name = self.recording.wait(self.task, &wait.name);
        let result =
            by_name.and_then(|source| source.result(self.rows.view, limits::MESSAGE_BYTES_MAX)?.result);
        let has_elapsed = matches!(result, Some(saved_result::Result::Elapsed(_)));
        let timeout = by_name.filter(|_| has_elapsed && wait.for_ms > 0);
        match &wait.event {
            Some(Event::Signal(_)) if !has_elapsed => by_name,
            Some(Event::Question(question)) => self.answer(wait, question, timeout),
            Some(Event::Signal(_)) | None => timeout,
            // The child of a trial may be quicker.
            Some(Event::Child(_)) => None,
        }
    }

    /// The second of equal questions gets the second decision. Their names say little: an added question shifts the
    /// numbers, and adapters name one after the id of its call.
    fn answer<'s>(
        &'s self,
        wait: &Awaited,
        question: &Question,
        timeout: Option<&'s Source>,
    ) -> Option<&'s Source> {
        let hash = question_hash(&question.prompt, value(question).as_bytes());
        let ([decided, undecided], mark) = (self.recording.answers(self.task, &hash), mark(question));
        let earlier = self.saved.iter().filter(|saved| saved.part.as_deref() == Some(&mark)).count();
        timeout
            .filter(|timeout| undecided.iter().any(|other| other.seq == timeout.seq))
            .or_else(|| decided.get(earlier).copied())
            .or_else(|| undecided.first().copied().filter(|_| wait.for_ms > 0))
            .or(timeout)
    }

    /// The end of the original's child or question of the same name, which says only when it is this one's turn.
    fn counterpart(&self, wait: &Awaited) -> Option<&Source> {
        match &wait.event {
            Some(Event::Child(_)) => self.recording.result(self.task, &wait.name),
            Some(Event::Question(_)) => self.recording.wait(self.task, &wait.name),
            Some(Event::Signal(_)) | None => None,
        }
    }
}

fn is_question(wait: &Awaited) -> bool {
    matches!(wait.event, Some(Event::Question(_)))
}

fn is_child(wait: &Awaited) -> bool {
    matches!(wait.event, Some(Event::Child(_)))
}

fn children(waits: &[Awaited]) -> Vec<Awaited> {
    waits.iter().filter(|wait| is_child(wait)).cloned().collect()
}

/// Lets the time of one of the waits be over.
fn elapse(waits: &[Awaited], wait: &Awaited) -> Arrival {
    let mut instead = children(waits);
    instead.push(Awaited { name: wait.name.clone(), for_ms: 1, event: None });
    Arrival::Waits(instead)
}

/// What is saved with a decision, so that an equal question does not get it again.
fn mark(question: &Question) -> Part {
    let hash = question_hash(&question.prompt, value(question).as_bytes());
    Part { input: Some(json!({"question": hash}).to_string().into()), ..Part::default() }
}

fn value(question: &Question) -> &str {
    if question.value_json.is_empty() { "null" } else { &question.value_json }
}

/// The decision about a value that nobody has seen. The SDKs expect `value` first.
fn decision(question: &Question, is_approved: bool) -> String {
    let (decision, reason) =
        if is_approved { ("approve", "") } else { ("reject", "Nobody has decided about this.") };
    let fields =
        json!({"decision": decision, "reason": reason, "by": "the trial", "prompt": question.prompt});
    let value = if is_approved { value(question) } else { "null" };
    format!(r#"{{"value":{value},{}"#, &fields.to_string()[1..])
}

fn result_of(wait: &Awaited, json: String) -> Arrival {
    // A worker has written the value of a question.
    let result = workflow::payload::normalize(json.into()).map_err(|error| {
        permanent("invalid_wait", format!("the value of {:?} is not JSON: {error}", wait.name))
    });
    let part =
        if let Some(Event::Question(question)) = &wait.event { Some(Box::new(mark(question))) } else { None };
    Arrival::Result(SavedResult { name: wait.name.clone(), result, part })
}
