//! What the leader does for each kind of step: one file per kind, and `control` for those that run blocks.

mod agent;
mod call;
pub(crate) mod child;
mod control;
mod conversation;
mod memory;
mod messages;
mod model;
mod relay;
mod task;
mod transcript;
mod value;
mod waits;

use std::{mem::take, sync::Arc};

use bytes::Bytes;
use ids::{TRACE_LABEL, TraceContext};
use machine::{Definition, Failure, FailureClass, NodeKind, Report, Resolution, StepDetail};
use workers::{Assignment, Rank};
use workflow::{Spec, Task, Use};

use self::model::ModelCall;
pub(crate) use self::{agent::output, memory::texts as memory_texts};
use crate::{
    permits::Permit,
    values::{self, saved::Journal},
    work::{Job, StepRows},
};

/// What to do for a step, read from one view.
pub(crate) enum Plan {
    /// The outcome is known.
    Resolved(Resolution),
    /// The outcome is known, and a model was paid for it.
    Billed(Resolution, Box<Report>),
    /// Call a model.
    CallModel(Box<ModelCall>),
    /// Assign it to a worker.
    Assign(Box<Assignment>, Rank),
    /// The work is no longer needed.
    Gone,
}

impl From<Option<Resolution>> for Plan {
    fn from(resolution: Option<Resolution>) -> Self {
        resolution.map_or(Self::Gone, Self::Resolved)
    }
}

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
}

impl Job {
    /// Decides what to do for the step.
    pub(crate) async fn plan(&self, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
        let mut info = self.step_info()?;
        if let Some(ended) = info.as_mut().map(|info| take(&mut info.ended)).filter(|ended| !ended.is_empty())
        {
            Box::pin(self.save_children(ended)).await?;
            info = self.step_info()?;
        }
        match info {
            Some(info) => self.plan_with(info, permit).await,
            None => Ok(Plan::Gone),
        }
    }

    fn step_info(&self) -> Result<Option<StepInfo>, Failure> {
        let step = self.work.step;
        self.read(|rows| {
            let spec = self.context.services.specs.get(rows.definition, step.node);
            let text = match spec.as_deref() {
                Ok(Spec {
                    task: Task::External(text) | Task::Value(text) | Task::Child { input: text, .. },
                    ..
                }) => Some(text),
                _ => None,
            };
            let task = || {
                let (tenant, path) = (rows.session.tenant.clone(), rows.values.path(step));
                let admission = &rows.session.admission;
                let rank = Rank {
                    priority: admission.priority,
                    key: admission.fairness_key.as_str().into(),
                    weight: admission.fairness_weight.unwrap_or(1),
                };
                let journal = rows.values.journal(rows.row.detail)?;
                let idempotency_key = rows.values.task_key(rows.session, step, journal.renewal.as_ref())?;
                Ok::<_, values::Error>(TaskInfo { tenant, path, idempotency_key, journal, rank })
            };
            Ok(StepInfo {
                stored: text.and_then(|text| rows.values.stored(step.scope, text)),
                task: self.work.external.then(task).transpose()?,
                spec,
                definition: Arc::clone(rows.definition),
                detail: rows.row.detail,
                trace: self.trace(rows),
                ended: self.ended_children(rows),
            })
        })
    }

    fn trace(&self, rows: &StepRows<'_>) -> TraceContext {
        let parent = rows.session.labels.iter().find(|(key, _)| key == TRACE_LABEL);
        TraceContext::of_session(self.work.session, parent.and_then(|(_, trace)| trace.parse().ok()))
    }

    async fn plan_with(&self, info: StepInfo, permit: &mut Permit<'_>) -> Result<Plan, Failure> {
        let (StepInfo { spec, definition, detail, stored, task, trace, .. }, step) = (info, self.work.step);
        let spec =
            spec.map_err(|error| Failure::new(FailureClass::Permanent, "invalid_spec", error.to_string()))?;
        let node = &definition.nodes[usize::from(step.node)];

        if let (Some(when), StepDetail::None) = (&spec.when, detail) {
            let Some(is_true) = self.is_true(when).await? else { return Ok(Plan::Gone) };
            if !is_true {
                return Ok(Plan::Resolved(Resolution::Skipped));
            }
        }
        if let (NodeKind::Task { queue }, Some(task)) = (&node.kind, &task) {
            self.check_policy(&task.tenant, || Use::Queue(queue.clone()))?;
        }
        Ok(match &spec.task {
            Task::Agent(agent) => {
                let call = Box::pin(self.prepare_call(agent, node.timeout_ms, trace, permit)).await?;
                call.map_or(Plan::Gone, Plan::CallModel)
            }
            Task::External(text) => {
                // A task that has saved parts finishes what it began.
                if detail == StepDetail::None
                    && let Some(plan) = self.reuse_call()?
                {
                    return Ok(plan);
                }
                let renewal = task.as_ref().and_then(|task| task.journal.renewal.as_ref());
                let stored = renewal.map(|(_, input)| input.clone()).or(stored);
                let Some(input) = self.value(text, stored).await? else { return Ok(Plan::Gone) };
                let assignment = self.assignment(node, input, task, trace, spec.resources)?;
                assignment.map_or(Plan::Gone, |(assignment, rank)| Plan::Assign(assignment, rank))
            }
            Task::Value(text) => self.complete_with(text, stored).await?.into(),
            Task::Template(template) => Box::pin(self.fill(template.clone())).await?.into(),
            Task::Branch(conditions) => self.choose(conditions).await?.into(),
            Task::Map(text) => self.expand(&node.name, text, None).await?.into(),
            Task::Batches { items, size } => self.expand(&node.name, items, Some(*size)).await?.into(),
            Task::Loop(until) => self.repeat(until, detail).await?.into(),
            // On the heap, as only few steps need the space.
            Task::Memory(memory) => Box::pin(self.use_memory(memory, permit)).await?,
            Task::Child { workflow, input } => {
                Box::pin(self.run_child((workflow, input), stored, trace, permit)).await?
            }
            Task::Http(call) => Box::pin(self.send_http(call, permit)).await?,
            Task::Mcp(call) => Box::pin(self.call_mcp(call, permit)).await?,
            Task::Nothing => Plan::Resolved(Resolution::Entered),
        })
    }
}
