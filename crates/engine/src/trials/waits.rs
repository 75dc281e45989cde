//! What ends the waits of a handler in a trial, for which no signal comes, nobody decides, and no time has to pass.

use machine::{Failure, Finding, SavedResult, StepDetail, Trial, limits};
use proto::api::{Awaited, Question, awaited::Event, saved_result};
use serde_json::json;
use workers::trials::{NOT_RECORDED, Place, Recording, Source, not_recorded};

use super::note;
use crate::{
    job::{Job, StepRows},
    outcome::permanent,
    values::Error,
};

/// How many more results than its original a task may have, before time no longer passes for it. A handler that waits
/// for a signal in a loop would otherwise never end.
const FURTHER_RESULTS_MAX: usize = 1_000;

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
        choose(rows, (trial, &place), waits)
    })?;
    let Some((arrival, finding)) = found else { return Ok(None) };
    let name = finding.as_ref().map(|finding| finding.name.clone()).unwrap_or_default();
    note(job, finding).await;
    arrival.map(Some).ok_or_else(|| permanent(NOT_RECORDED, not_recorded(&name)))
}

fn choose(
    rows: &StepRows<'_>,
    (trial, place): (&Trial, &Place),
    waits: &[Awaited],
) -> Result<(Option<Arrival>, Option<Finding>), Error> {
    let (recording, task) = (Recording::of(rows.view, rows.session), (place, rows.row.renewals));
    let is_child = |wait: &&Awaited| matches!(wait.event, Some(Event::Child(_)));
    let children = || waits.iter().filter(is_child).cloned();
    let elapse = |wait: &Awaited| {
        let timer = Awaited { name: wait.name.clone(), for_ms: 1, event: None };
        Some(Arrival::Waits(children().chain([timer]).collect()))
    };
    let recorded = waits.iter().filter_map(|wait| Some((recorded(rows, (&recording, task), wait)?, wait)));
    if let Some((source, wait)) = recorded.min_by_key(|(source, _)| source.seq) {
        let result =
            source.result(rows.view, limits::LARGE_VALUE_BYTES_MAX).ok_or(Error::Missing(source.seq))?;
        let Some(saved_result::Result::OutputJson(json)) = result.result else {
            return Ok((elapse(wait), None));
        };
        return Ok((Some(result_of(wait, json)), None));
    }
    for wait in waits {
        if let Some(Event::Question(question)) = &wait.event {
            let kind = if trial.live.is_empty() { Finding::ASSUMED } else { Finding::MISSING };
            let finding = Finding::new(kind, &question.prompt, &question.value_json);
            return Ok((Some(result_of(wait, decision(question, trial.live.is_empty()))), Some(finding)));
        }
    }
    if children().next().is_some() {
        return Ok((Some(Arrival::Waits(children().collect())), None));
    }
    let results = if let StepDetail::Saved { results, .. } = rows.row.detail { results as usize } else { 0 };
    let first = waits.iter().filter(|wait| wait.for_ms > 0).min_by_key(|wait| wait.for_ms);
    if let Some(wait) = first.filter(|_| results < recording.count + FURTHER_RESULTS_MAX) {
        return Ok((elapse(wait), None));
    }
    let name = waits.first().map_or("", |wait| match &wait.event {
        Some(Event::Signal(signal)) => signal,
        _ => &wait.name,
    });
    Ok((None, Some(Finding::new(Finding::MISSING, name, ""))))
}

/// How the original's wait has ended, if it had this one.
fn recorded<'a>(
    rows: &StepRows<'_>,
    (recording, task): (&'a Recording, (&Place, u32)),
    wait: &Awaited,
) -> Option<&'a Source> {
    let by_name = recording.wait(task, &wait.name);
    let result = by_name.and_then(|source| source.result(rows.view, limits::MESSAGE_BYTES_MAX)?.result);
    let has_elapsed = matches!(result, Some(saved_result::Result::Elapsed(_)));
    let timeout = by_name.filter(|_| has_elapsed && wait.for_ms > 0);
    match &wait.event {
        Some(Event::Signal(_)) if !has_elapsed => by_name,
        Some(Event::Question(question)) => {
            let asked = (question.prompt.as_str(), value(question).as_bytes());
            recording.decision(task, &wait.name, asked).or(timeout)
        }
        Some(Event::Signal(_)) | None => timeout,
        // The child of a trial may be quicker.
        Some(Event::Child(_)) => None,
    }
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
    Arrival::Result(SavedResult { name: wait.name.clone(), result, part: None })
}
