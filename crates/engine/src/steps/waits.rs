//! A task that waits for several things: opens its new waits, starts its children, and saves their results.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use ids::{SessionId, Timestamp, TraceContext};
use machine::{
    Failure, FailureClass, NewWait, OpenWait, Opening, Parent, Part, Read as _, Resolution, SavedResult,
    SessionRow, StepDetail, TaskWait, WaitKind, limits,
};
use offload::offload;
use proto::api::{Awaited, ChildCall, awaited::Event};
use serde_json::json;
use workflow::Use;

use super::child::{self, Origin, complete_input};
use crate::{
    catalog::{self, Callee},
    job::{Job, StepRows},
    outbound,
    outcome::{failed, permanent},
    trials::{self, Arrival},
};

/// Number of waits that are opened at once, so that they share commits.
const OPENINGS_MAX: usize = 64;

/// The name of a wait, and its child.
pub(super) type EndedChild = (String, SessionId, Arc<SessionRow>);

/// What the new waits of a task need to know about it.
struct Opener {
    origin: Origin,
    trace: TraceContext,
    started_at: Timestamp,
}

/// Lets a task wait for what its worker has listed. Returns like [`Job::propose`].
pub(super) async fn wait_for_any(job: &Job, started_at: Timestamp, waits: &[Awaited]) -> Option<bool> {
    let resolution = match open_waits(job, started_at, waits).await {
        Ok(Some(resolution)) => resolution,
        Ok(None) => {
            // The task goes on at once, unless that has become unnecessary.
            if !job.is_gone() {
                job.redispatch().await;
            }
            return Some(true);
        }
        Err(failure) => failed(failure),
    };
    job.propose(started_at, resolution, None).await
}

/// Returns the resolution with which the task then waits; `None` if it has a result already, or is gone.
async fn open_waits(
    job: &Job,
    started_at: Timestamp,
    waits: &[Awaited],
) -> Result<Option<Resolution>, Failure> {
    let names = check(waits)?;
    let read = job.read(|rows| {
        // The copy of a session has none of the original's children.
        let is_usable = |wait: &OpenWait| match wait.kind {
            WaitKind::Child(child) => wait.answered.is_none() && own_child(job, rows, child).is_some(),
            _ => true,
        };
        let open = rows.row.waits.iter().map(|wait| (wait.name.clone(), is_usable(wait)));
        Ok((
            open.collect::<Vec<_>>(),
            Opener { origin: Origin::read(rows, job.work.step)?, trace: job.trace(rows), started_at },
        ))
    })?;
    let Some((open, opener)) = read else { return Ok(None) };
    let mut in_trial = None;
    if opener.origin.is_trial {
        match Box::pin(trials::arrival(job, waits)).await? {
            Some(Arrival::Waits(instead)) => in_trial = Some(instead),
            Some(Arrival::Result(result)) => return save(job, started_at, vec![result]).await.map(|()| None),
            None => return Ok(None),
        }
    }
    let waits = in_trial.as_deref().unwrap_or(waits);
    if let ([Awaited { name, for_ms, event }], []) = (waits, &open[..])
        && let None | Some(Event::Signal(_)) = event
    {
        // That takes one command and one event less.
        let signal = if let Some(Event::Signal(signal)) = event { Some(signal.clone()) } else { None };
        return Ok(Some(Resolution::Suspended(TaskWait { name: name.clone(), signal, for_ms: *for_ms })));
    }
    let usable: HashMap<&str, bool> =
        open.iter().map(|(name, is_usable)| (name.as_str(), *is_usable)).collect();
    let new = waits.iter().filter(|wait| usable.get(wait.name.as_str()) != Some(&true));
    let openings: Vec<_> = new.map(|wait| open_wait(job, &opener, wait)).collect();
    let opened: Vec<_> = stream::iter(openings).buffered(OPENINGS_MAX).collect().await;
    let refused: Vec<SavedResult> =
        opened.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?;
    if !refused.is_empty() {
        save(job, started_at, refused).await?;
        return Ok(None);
    }
    let closed = open.into_iter().map(|(name, _)| name).filter(|name| !names.contains(name.as_str()));
    Ok(Some(Resolution::Waiting { closed: closed.collect() }))
}

/// Opens a wait. Returns its result instead if it is for a child that cannot start.
async fn open_wait(job: &Job, opener: &Opener, awaited: &Awaited) -> Result<Option<SavedResult>, Failure> {
    let Awaited { name, for_ms, event } = awaited;
    let mut wait = NewWait {
        name: name.clone(),
        kind: WaitKind::Timer,
        for_ms: *for_ms,
        title: String::new(),
        value: None,
        role: None,
    };
    match event {
        None => {}
        Some(Event::Signal(signal)) => wait.kind = WaitKind::Signal(signal.clone()),
        Some(Event::Question(question)) => {
            let value = Some(json_value(name, &question.value_json)?);
            let role = Some(question.role.clone()).filter(|role| !role.is_empty());
            if role.is_some() && !job.context.group.latest().shard().has(machine::Feature::Updates) {
                let message =
                    "a question to a role needs a higher feature level: run `orchestra cluster finalize`";
                return Err(permanent("not_supported", message.to_owned()));
            }
            wait = NewWait { kind: WaitKind::Question, title: question.prompt.clone(), value, role, ..wait };
        }
        Some(Event::Child(call)) => {
            let input = json_value(name, &call.input_json)?;
            return match open_child(job, opener, wait, call, input).await {
                // A quota may have room at the next attempt.
                Err(failure) if failure.class == FailureClass::Permanent => {
                    Ok(Some(child_result(name, Err(failure), None)))
                }
                opened => opened.map(|()| None),
            };
        }
    }
    job.propose(opener.started_at, Resolution::Opened(Box::new(Opening { wait, child: None })), None).await;
    Ok(None)
}

async fn open_child(
    job: &Job,
    opener: &Opener,
    wait: NewWait,
    call: &ChildCall,
    input: Bytes,
) -> Result<(), Failure> {
    let Opener { origin, trace, started_at } = opener;
    let workflow = if call.queue.is_empty() { &call.workflow } else { &call.queue };
    let Callee { definition, declared, version } = find_callee(job, &origin.tenant, call).await?;
    origin.check(workflow, &declared)?;
    let input = complete_input(workflow, &declared.inputs, input)?;
    let (_, mut child) = child::child_start(
        job,
        (workflow, version, &definition),
        (input, origin.branch(&wait.name, workflow)),
        *trace,
    );
    origin.add_budget(job, (&declared, &definition), &mut child).await?;
    let id = child.session;
    let wait = NewWait { kind: WaitKind::Child(id), title: workflow.clone(), ..wait };
    let resolution = Resolution::Opened(Box::new(Opening { wait, child: Some(child) }));
    child::propose_child(job, origin, (id, &definition), *started_at, resolution).await
}

async fn find_callee(job: &Job, tenant: &str, call: &ChildCall) -> Result<Callee, Failure> {
    let ChildCall { workflow, queue, .. } = call;
    if queue.is_empty() {
        outbound::check_policy(job, tenant, &Use::Workflow(workflow.clone()))?;
        return catalog::find_workflow(job, tenant, workflow).await;
    }
    outbound::check_policy(job, tenant, &Use::Queue(queue.clone()))?;
    let definition = job.context.services.specs.compile("task", &workflow::task(queue)).map_err(|_| {
        permanent("invalid_queue", format!("{queue:?} is no name of a queue: use letters, digits, _ and -"))
    })?;
    Ok(Callee { definition, declared: Arc::default(), version: 0 })
}

fn own_child(job: &Job, rows: &StepRows<'_>, child: SessionId) -> Option<Arc<SessionRow>> {
    let parent = Some(Parent { session: job.work.session, step: job.work.step });
    rows.view.session(child).filter(|row| row.parent() == parent)
}

/// The children of a task that have ended, and whose results it lacks: those that have completed first, so that a
/// retry of the session finds the failures at the end, and then in the order of their ends.
pub(super) fn ended_children(job: &Job, rows: &StepRows<'_>) -> Vec<EndedChild> {
    let ended = rows.row.waits.iter().filter_map(|wait| {
        let id = wait.awaited_child()?;
        let child = own_child(job, rows, id).filter(|child| child.status.is_ended())?;
        (child.error.is_none() || !wait.rejoins).then(|| (wait.name.clone(), id, child))
    });
    let mut ended: Vec<_> = ended.collect();
    ended.sort_by_key(|(_, _, child)| (child.error.is_some(), child.ended_at));
    ended
}

/// Saves the results of children that have ended.
pub(super) async fn save_children(job: &Job, ended: Vec<EndedChild>) -> Result<(), Failure> {
    let (mut results, mut bytes, now) = (Vec::new(), 0, job.context.services.clock.wall());
    for (name, id, child) in ended {
        // A job of its own, so that the memory of a large output counts only until that is saved.
        let reader = Job::new(Arc::clone(&job.context), job.work);
        if let Some(error) = &child.error {
            let Failure { code, message, .. } = &error.failure;
            let (session, status) = (id.to_string(), child.status.name());
            let data =
                json!({"session": session, "status": status, "code": code, "message": message}).to_string();
            let message = format!("child {id} of workflow {} ended with {code}: {message}", child.workflow);
            bytes += data.len() + message.len();
            results.push(child_result(&name, Err(permanent("child_failed", message)), Some(data.into())));
        } else {
            // If it cannot be read now, the task is woken again when it waits for this child.
            let Some(output) = child::child_output(&reader, id).await? else { continue };
            bytes += output.len();
            results.push(child_result(&name, Ok(output), None));
        }
        if bytes > limits::VALUE_BYTES_MAX {
            bytes = 0;
            save(job, now, std::mem::take(&mut results)).await?;
        }
    }
    save(job, now, results).await
}

pub(super) async fn save(job: &Job, started_at: Timestamp, results: Vec<SavedResult>) -> Result<(), Failure> {
    let count = |rows: &StepRows<'_>| match rows.row.detail {
        StepDetail::Saved { results, .. } => Ok(results),
        _ => Ok(0),
    };
    if let Some(after) = job.read(count)?.filter(|_| !results.is_empty()) {
        job.propose(started_at, Resolution::Saved { after, results }, None).await;
    }
    Ok(())
}

fn child_result(name: &str, result: Result<Bytes, Failure>, failure_data: Option<Bytes>) -> SavedResult {
    let part = Part { kind: Part::CHILD.into(), failure_data, ..Part::default() };
    SavedResult { name: name.into(), result, part: Some(part.into()) }
}

fn json_value(wait: &str, json: &str) -> Result<Bytes, Failure> {
    let json = if json.is_empty() { "null" } else { json };
    let value = offload(json.len(), || workflow::payload::normalize(Bytes::copy_from_slice(json.as_bytes())));
    value.map_err(|error| invalid(format!("the value of the wait {wait:?} is not JSON: {error}")))
}

/// Checks what a worker has listed, and returns the names.
fn check(waits: &[Awaited]) -> Result<HashSet<&str>, Failure> {
    let (waits_max, name_max, prompt_max) =
        (limits::WAITS_MAX, limits::NAME_BYTES_MAX, limits::MESSAGE_BYTES_MAX);
    if !(1..=waits_max).contains(&waits.len()) {
        return Err(invalid(format!(
            "a task waits for 1 to {waits_max} things at once, not {}",
            waits.len()
        )));
    }
    let (is_name, mut names) = (|name: &str| (1..=name_max).contains(&name.len()), HashSet::new());
    for Awaited { name, for_ms, event } in waits {
        let problem = match event {
            _ if !is_name(name) || !names.insert(name.as_str()) => {
                format!("needs a name of its own, of 1 to {name_max} bytes")
            }
            None if *for_ms == 0 => "has neither an event nor a time".to_owned(),
            Some(Event::Signal(signal)) if !is_name(signal) => {
                format!("needs a signal of 1 to {name_max} bytes")
            }
            Some(Event::Question(question)) if question.prompt.len() > prompt_max => {
                format!("has a prompt of more than {prompt_max} bytes: put the details into its value")
            }
            Some(Event::Question(question)) if question.role.len() > name_max => {
                format!("has a role of more than {name_max} bytes")
            }
            Some(Event::Child(ChildCall { workflow, queue, .. }))
                if workflow.is_empty() == queue.is_empty() || workflow.len().max(queue.len()) > name_max =>
            {
                format!("needs either a workflow or a queue, of at most {name_max} bytes")
            }
            _ => continue,
        };
        return Err(invalid(format!("the wait {:?} {problem}", machine::excerpt(name, name_max))));
    }
    Ok(names)
}

fn invalid(message: String) -> Failure {
    permanent("invalid_wait", message)
}
