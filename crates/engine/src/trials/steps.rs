//! What becomes of a step of a trial that would act outside, or wait.

use bytes::Bytes;
use ids::StepId;
use machine::{
    Definition, EventData, Failure, Finding, NodeKind, OutputRef, Read, Resolution, Trial, Wait, limits,
};
use serde_json::{Value, json};
use workers::trials::{NOT_RECORDED, Place, Recording, Source, json_hash, not_recorded};
use workflow::{MemoryOperation, Spec, Task};

use super::note;
use crate::{
    job::{Job, StepRows},
    listings::listed_tools,
    outcome::{Plan, failed, permanent},
    values::{Error, Values},
};

const NULL: Bytes = Bytes::from_static(b"null");

/// The outcome of a step, or `None` if it does its usual work; and what is to be said about that.
type Verdict = (Option<Resolution>, Option<Finding>);

/// The outcome of a step of a trial; `None` if it does its usual work.
pub(crate) async fn plan(job: &Job, spec: &Spec) -> Result<Option<Plan>, Failure> {
    let Some((resolution, finding)) = job.read(|rows| decide(job, rows, spec))? else {
        return Ok(Some(Plan::Gone));
    };
    note(job, finding).await;
    Ok(resolution.map(Plan::Resolved))
}

fn decide(job: &Job, rows: &StepRows<'_>, spec: &Spec) -> Result<Verdict, Error> {
    let (step, Some(trial)) = (job.work.step, rows.session.trial()) else { return Ok((None, None)) };
    let node = &rows.definition.nodes[usize::from(step.node)];
    match &node.kind {
        NodeKind::Work
        | NodeKind::Agent { .. }
        | NodeKind::Child
        | NodeKind::Branch { .. }
        | NodeKind::Fork { .. }
        | NodeKind::Map { .. }
        | NodeKind::Loop { .. } => return Ok((None, None)),
        NodeKind::Task { queue } if trial.runs_queue(queue) => return Ok((None, None)),
        NodeKind::Wait(Wait::Timer { .. }) => return Ok((Some(Resolution::Completed(NULL)), None)),
        NodeKind::Task { .. } | NodeKind::Call | NodeKind::Memory | NodeKind::Wait(_) => {}
    }
    let place = Place::in_trial(rows.view, job.work.session, step);
    let place = place.ok_or(Error::Missing(rows.session.next_seq))?;
    let is_wait = matches!(node.kind, NodeKind::Wait(_));
    if !is_wait && (trial.is_live(&place.name) || trial.is_live(place.title())) {
        return Ok((None, None));
    }
    let recording = Recording::of(rows.view, rows.session);
    let own = Own { rows, trial, step, place: &place };
    let exact = recording.step(&place);
    match &node.kind {
        NodeKind::Wait(Wait::Approval { .. }) => own.approval(exact),
        NodeKind::Wait(_) => own.replay(exact, false),
        _ => {
            let tools = listed_tools(rows.definition, &node.name);
            if tools.is_empty() { own.effect(&recording, spec) } else { own.listing(exact, &tools) }
        }
    }
}

/// A step of a trial.
struct Own<'a, 'r> {
    rows: &'a StepRows<'r>,
    trial: &'a Trial,
    step: StepId,
    place: &'a Place,
}

impl Own<'_, '_> {
    fn finding(&self, kind: &str) -> Option<Finding> {
        let arguments = self.place.call.as_ref().map_or("", |call| &call.shown);
        Some(Finding::new(kind, self.place.title(), arguments))
    }

    /// Reads the values of a source's session.
    fn with_original<T>(
        &self,
        source: &Source,
        read: impl FnOnce(&Values<'_, storage::Latest<'_>>, &Definition) -> T,
    ) -> Result<T, Error> {
        let view = self.rows.view;
        let definition = view.session(source.session).and_then(|row| view.definition(row.definition));
        let definition = definition.ok_or(Error::Missing(source.seq))?;
        Ok(read(&Values::new(view, source.session, &definition), &definition))
    }

    /// The recorded outcome, or else the failure of a call that is not made.
    fn replay(&self, source: Option<&Source>, differs: bool) -> Result<Verdict, Error> {
        let Some(source) = source else {
            let failure = permanent(NOT_RECORDED, not_recorded(self.place.title()));
            return Ok((Some(failed(failure)), self.finding(Finding::MISSING)));
        };
        let view = self.rows.view;
        let resolution = match view.event(source.session, source.seq).ok_or(Error::Missing(source.seq))?.data
        {
            // Its attempts have been made.
            EventData::StepFailed { failure, .. } => failed(permanent(&failure.code, failure.message)),
            _ => {
                let output = view.step(source.session, source.step).ok_or(Error::Missing(source.seq))?.output;
                Resolution::Completed(self.with_original(source, |values, _| whole(values, output))??)
            }
        };
        Ok((Some(resolution), self.finding(Finding::DIFFERS).filter(|_| differs)))
    }

    /// A task, a request or a use of memory.
    fn effect(&self, recording: &Recording, spec: &Spec) -> Result<Verdict, Error> {
        let exact = recording.step(self.place);
        let differs = match exact {
            // Those are told apart by their arguments.
            Some(source) if !self.place.is_in_own_call => {
                let own = request(&self.rows.values, self.step, spec);
                let recorded = self.with_original(source, |values, definition| {
                    let node = definition.nodes.get(usize::from(source.step.node))?;
                    request(values, source.step, &Spec::parse(&node.spec).ok()?)
                })?;
                own.is_none() || own != recorded
            }
            _ => false,
        };
        let operation = if let Task::Memory(memory) = &spec.task { Some(&memory.operation) } else { None };
        let similar = || recording.similar_step(self.place).filter(|_| self.trial.matches_by_name);
        match (exact, operation) {
            (Some(_), _) if !differs => self.replay(exact, false),
            (_, Some(MemoryOperation::Read(_) | MemoryOperation::Search { .. })) => {
                Ok((None, self.finding(Finding::READ)))
            }
            // Its output says nothing that the rest would need.
            (None, Some(MemoryOperation::Write { .. } | MemoryOperation::Delete(_))) => {
                let output = json!({"key": ""}).to_string().into();
                Ok((Some(Resolution::Completed(output)), self.finding(Finding::MISSING)))
            }
            _ => self.replay(exact.or_else(similar), true),
        }
    }

    /// A worker is asked for its tools only if the recorded list lacks one.
    fn listing(&self, source: Option<&Source>, tools: &[String]) -> Result<Verdict, Error> {
        let Some(Resolution::Completed(stored)) = self.replay(source, false)?.0 else {
            return Ok((None, None));
        };
        let list: Value = serde_json::from_slice(&self.rows.values.content(&stored)?).unwrap_or_default();
        let has_all = tools.iter().all(|tool| tools::mcp::describe(&list, tool).is_ok());
        Ok((has_all.then_some(Resolution::Completed(stored)), None))
    }

    /// The recorded decision holds for the same value. Any other passes, unless something might run because of that.
    fn approval(&self, source: Option<&Source>) -> Result<Verdict, Error> {
        let values = &self.rows.values;
        let value = whole(values, values.to_approve(self.step))?;
        if let Some(source) = source {
            let shown =
                self.with_original(source, |values, _| whole(values, values.to_approve(source.step)))??;
            if json_hash(&shown) == json_hash(&value) {
                return Ok(match self.replay(Some(source), false)? {
                    // With its fields in another order, it would pass for an edit.
                    (Some(Resolution::Completed(output)), _) if output == shown => {
                        (Some(Resolution::Completed(value)), None)
                    }
                    verdict => verdict,
                });
            }
        }
        if !self.trial.live.is_empty() {
            return self.replay(None, false);
        }
        Ok((Some(Resolution::Completed(value)), self.finding(Finding::ASSUMED)))
    }
}

/// An output as one stored value, which may be a manifest.
fn whole<R: Read>(values: &Values<'_, R>, output: OutputRef) -> Result<Bytes, Error> {
    values.stored_output(output).map_or_else(|| values.text(output).map(Bytes::from), Ok)
}

/// A hash of all that the request of a step follows from; `None` if that is too large. Requests are not stored.
fn request<R: Read>(values: &Values<'_, R>, step: StepId, spec: &Spec) -> Option<u128> {
    let mut task = json!(spec.task);
    let texts: Vec<String> = workflow::texts_of(&mut task).into_iter().map(|text| text.clone()).collect();
    let values = values.within(limits::VALUE_BYTES_MAX);
    let variables = values.variables(step.scope, texts.iter().map(String::as_str)).ok()?;
    let mut variables: Value = serde_json::from_slice(&variables).ok()?;
    // The first is another in every session, and an ended loop has the second only for its last iteration.
    variables.as_object_mut()?.retain(|name, _| name != "session" && name != "last");
    Some(json_hash(json!([task, variables]).to_string().as_bytes()))
}
