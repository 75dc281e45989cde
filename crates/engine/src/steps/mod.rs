//! What the leader does for each kind of step: one file per kind, and `control` for those that run blocks. An agent
//! has the folder `model_call/`.

mod call;
mod child;
mod control;
mod memory;
pub(crate) mod task;
mod turn;
mod value;
mod waits;

use std::{mem::take, sync::Arc};

use bytes::Bytes;
use ids::TraceContext;
use machine::{Definition, Failure, FailureClass, KeyBudget, NodeKind, Resolution, StepDetail};
use workers::Rank;
use workflow::{Spec, Task, Use};

pub(crate) use self::memory::memory_texts;
pub use self::memory::{best_that_fit, read_record};
use crate::{
    job::Job,
    key_budgets::{self, Refused},
    model_call, outbound,
    outcome::{Plan, failed},
    permits::Permit,
    texts, trials,
    values::{self, saved::Journal},
};

/// What planning needs to know about any step.
struct StepInfo {
    spec: Result<Arc<Spec>, serde_json::Error>,
    definition: Arc<Definition>,
    detail: StepDetail,
    /// The stored value that the step's expression names, if it names exactly one.
    stored: Option<Bytes>,
    /// Set if a worker does the work.
    task: Option<TaskInfo>,
    trace: TraceContext,
    /// The children whose results a task still lacks.
    ended: Vec<waits::EndedChild>,
    /// Whether its session is a trial.
    is_trial: bool,
}

/// What a worker needs to know about its task, beside the input.
struct TaskInfo {
    tenant: String,
    /// Path of the step.
    path: String,
    idempotency_key: String,
    /// What earlier workers have saved.
    journal: Journal,
    rank: Rank,
    /// The version of workers that the session is pinned to; empty for none.
    version: String,
    /// Set if it has yet to begin its turn in a conversation.
    turn: Option<workflow::ConversationSettings>,
    /// Its last failure, if it is in a conversation. Its history may be another one since.
    turn_failed: Option<ids::Seq>,
    budgets: Vec<KeyBudget>,
    /// Whether its handler is what a trial tries.
    is_tried: bool,
}

/// Does the leader's part of the step, and returns what is left to do.
pub(crate) async fn plan(job: &Job, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
    let mut info = step_info(job)?;
    if let Some(ended) = info.as_mut().map(|info| take(&mut info.ended)).filter(|ended| !ended.is_empty()) {
        Box::pin(waits::save_children(job, ended)).await?;
        info = step_info(job)?;
    }
    match info {
        Some(info) => plan_with(job, info, permit).await,
        None => Ok(Plan::Gone),
    }
}

fn step_info(job: &Job) -> Result<Option<StepInfo>, Failure> {
    let step = job.work.step;
    job.read(|rows| {
        let spec = job.context.services.specs.get(rows.definition, step.node);
        let text = spec.as_ref().ok().and_then(|spec| passed_on(&spec.task));
        let task = || {
            let (tenant, path) = (rows.session.tenant.clone(), rows.values.path(step));
            let rank = Rank::of(&rows.session.admission);
            let queue = match &rows.definition.nodes[usize::from(step.node)].kind {
                NodeKind::Task { queue } => queue.as_str(),
                _ => "",
            };
            let version = rows.session.version_for(queue).to_owned();
            let is_tried = rows.session.trial().is_some_and(|trial| trial.runs_queue(queue));
            let journal = rows.values.journal(rows.row.detail)?;
            let idempotency_key = rows.values.task_key(rows.session, step, journal.renewal.as_ref())?;
            let turn = spec.as_ref().ok().and_then(|spec| turn::to_begin(rows, spec));
            let budgets = rows.session.admission.budgets.clone();
            Ok::<_, values::Error>(TaskInfo {
                tenant,
                path,
                idempotency_key,
                journal,
                turn,
                turn_failed: rows.session.conversation().and(rows.row.failed),
                rank,
                version,
                budgets,
                is_tried,
            })
        };
        Ok(StepInfo {
            stored: text.and_then(|text| rows.values.stored(step.scope, text)),
            task: job.work.external.then(task).transpose()?,
            spec,
            definition: Arc::clone(rows.definition),
            detail: rows.row.detail,
            trace: job.trace(rows),
            ended: waits::ended_children(job, rows),
            is_trial: rows.session.trial().is_some(),
        })
    })
}

/// The expression whose value a step passes on unchanged. A stored value that it names need not be parsed.
fn passed_on(task: &Task) -> Option<&str> {
    match task {
        Task::External(text) | Task::Value(text) | Task::Child { input: text, .. } => Some(text),
        Task::Agent(_)
        | Task::Template(_)
        | Task::Branch(_)
        | Task::Map(_)
        | Task::Batches { .. }
        | Task::Loop(_)
        | Task::Memory(_)
        | Task::Http(_)
        | Task::Mcp(_)
        | Task::Nothing => None,
    }
}

async fn plan_with(job: &Job, info: StepInfo, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
    let (StepInfo { spec, definition, detail, stored, task, trace, is_trial, .. }, step) =
        (info, job.work.step);
    let spec =
        spec.map_err(|error| Failure::new(FailureClass::Permanent, "invalid_spec", error.to_string()))?;
    let node = &definition.nodes[usize::from(step.node)];

    if let (Some(when), StepDetail::None) = (&spec.when, detail) {
        let Some(is_true) = texts::is_true(job, when).await? else { return Ok(Plan::Gone) };
        if !is_true {
            return Ok(Plan::Resolved(Resolution::Skipped));
        }
    }
    if let (NodeKind::Task { queue }, Some(task)) = (&node.kind, &task) {
        outbound::check_policy(job, &task.tenant, &Use::Queue(queue.clone()))?;
    }
    if is_trial && let Some(plan) = Box::pin(trials::plan(job, &spec)).await? {
        return Ok(plan);
    }
    Ok(match &spec.task {
        // On the heap, as only few steps need the space.
        Task::Agent(agent) => Box::pin(model_call::run(job, agent, node.timeout_ms, trace, permit)).await?,
        Task::External(text) => {
            // A task that has saved parts finishes what it began.
            if detail == StepDetail::None
                && let Some(plan) = task::reuse_call(job)?
            {
                return Ok(plan);
            }
            if let Some(TaskInfo { tenant, budgets, .. }) =
                task.as_ref().filter(|task| detail == StepDetail::None && !task.budgets.is_empty())
            {
                let mut checking = Box::pin(key_budgets::check_task(job, tenant, budgets));
                match permit.released_if_pending(checking.as_mut()).await {
                    Some(Refused::Stopped(failure)) => return Ok(Plan::Resolved(failed(failure))),
                    Some(Refused::Withdrawn) => return Ok(Plan::Withdrawn),
                    None => {}
                }
            }
            let mut task = task;
            if let Some(settings) = task.as_ref().and_then(|task| task.turn) {
                Box::pin(turn::begin(job, settings)).await?;
                // Without its first result, the rows could not be read, or the work is no longer needed.
                task = step_info(job)?.and_then(|info| info.task).filter(|task| task.turn.is_none());
            }
            let renewal = task.as_ref().and_then(|task| task.journal.renewal.as_ref());
            let stored = renewal.map(|(_, input)| input.clone()).or(stored);
            let Some(input) = texts::value(job, text, stored).await? else { return Ok(Plan::Gone) };
            let assignment = task::assignment(job, node, input, task, trace, spec.resources)?;
            assignment.map_or(Plan::Gone, |(assignment, rank)| Plan::Assign(assignment, rank))
        }
        Task::Value(text) => value::complete_with(job, text, stored).await?.into(),
        Task::Template(template) => Box::pin(value::fill(job, template.clone())).await?.into(),
        Task::Branch(conditions) => control::choose(job, conditions).await?.into(),
        Task::Map(text) => control::expand(job, &node.name, text, None).await?.into(),
        Task::Batches { items, size } => control::expand(job, &node.name, items, Some(*size)).await?.into(),
        Task::Loop(until) => control::repeat(job, until, detail).await?.into(),
        Task::Memory(memory) => Box::pin(memory::use_memory(job, memory, permit)).await?,
        Task::Child { workflow, input } => {
            Box::pin(child::run_child(job, (workflow, input), stored, trace, permit)).await?
        }
        Task::Http(call) => Box::pin(call::send_http(job, call, permit)).await?,
        Task::Mcp(call) => Box::pin(call::call_mcp(job, call, permit)).await?,
        Task::Nothing => Plan::Resolved(Resolution::Entered),
    })
}
