//! Results that workers report for their tasks.

use std::sync::Arc;

use bytes::Bytes;
use consensus::{
    Group,
    mutants::{self, Mutant},
};
use machine::{
    Command, Failure, FailureClass, Outcome, Pause, Read as _, Refusal, Resolution, ResolveStep, StepStatus,
    limits,
};
use offload::offload;
use proto::{
    api::TaskWait,
    peer::{self, Empty, answer},
};
use tokio::sync::oneshot;

use super::{Ended, Matching, nodes::release_early};
use crate::{Delivery, TaskId, TaskResult, until_durable};

/// Who receives the result of a task.
enum Receiver {
    /// Not available here now; the sender must report the result again.
    Unavailable,
    /// The task belongs to another tenant.
    OtherTenant,
    /// No job waits for the result.
    NoJob,
    Job(WaitingJob),
}

/// The job that waits for the result of a task.
pub(crate) struct WaitingJob(oneshot::Sender<Ended>);

impl WaitingJob {
    pub(crate) fn finish(self, delivery: Delivery) {
        // If the job has ended meanwhile, this drops the delivery, which is then repeated.
        let _ = self.0.send(Ended::Finished(delivery));
    }
}

impl Matching {
    fn receiver(self: &Arc<Self>, id: TaskId, tenant: &str) -> Receiver {
        let mut state = self.state.lock();
        if !state.engines.contains_key(&id.session.shard()) {
            return Receiver::Unavailable;
        }
        let key = (id.session, id.step);
        let Some(leased) = state.leased.get_mut(&key).filter(|leased| leased.dispatch == id.dispatch) else {
            return Receiver::NoJob;
        };
        if leased.queue.tenant != tenant {
            return Receiver::OtherTenant;
        }
        // Without a job, it was reported twice, or lost. The sender repeats this report and learns the outcome.
        let Some(job) = leased.ended.take() else { return Receiver::Unavailable };
        state.losses.remove(&key);
        if let Some(queue) = release_early(&mut state, key) {
            self.start_queued(state, &queue);
        }
        Receiver::Job(WaitingJob(job))
    }

    /// Takes the job that waits for a task's result, if this node has one.
    pub(crate) fn waiting_job(self: &Arc<Self>, id: TaskId, tenant: &str) -> Option<WaitingJob> {
        if let Receiver::Job(job) = self.receiver(id, tenant) { Some(job) } else { None }
    }

    /// Handles a result from a worker of another node.
    pub(crate) async fn finished(self: &Arc<Self>, finished: peer::Finished) -> answer::Body {
        let id = finished.id.as_ref().and_then(TaskId::from_message);
        let accepted = match (id, finished.result) {
            (Some(id), Some(result)) => {
                self.finish(id, &finished.tenant, TaskResult::from_message(result)).await
            }
            _ => Some(false),
        };
        let recorded = |accepted| answer::Body::Recorded(peer::Recorded { counts: accepted });
        accepted.map_or(answer::Body::NotLeader(Empty {}), recorded)
    }

    /// Handles a worker's result. Returns whether it was accepted, or `None` if the sender must report it
    /// again.
    pub(crate) async fn finish(
        self: &Arc<Self>,
        id: TaskId,
        tenant: &str,
        result: TaskResult,
    ) -> Option<bool> {
        let Some(group) = self.groups.get(&id.session.shard()) else { return Some(false) };
        match self.receiver(id, tenant) {
            Receiver::Unavailable => None,
            Receiver::OtherTenant => Some(false),
            Receiver::Job(job) => {
                let (delivery, accepted) = Delivery::awaited(result);
                job.finish(delivery);
                accepted.await.ok()
            }
            Receiver::NoJob => Box::pin(self.finish_without_job(group, id, tenant, result)).await,
        }
    }

    /// Handles a result that no job waits for. Its dispatch may still be the current one.
    pub(super) async fn finish_without_job(
        &self,
        group: &Group,
        id: TaskId,
        tenant: &str,
        result: TaskResult,
    ) -> Option<bool> {
        if !belongs_to(group, id, tenant)? {
            return Some(false);
        }
        // If the result itself has raised the dispatch, that may have stopped its job before the reply.
        let current = group.latest().step(id.session, id.step).map(|row| row.dispatch);
        let dispatch = current.filter(|_| mutants::is_on(Mutant::StaleDispatch)).unwrap_or(id.dispatch);
        if current > Some(dispatch) {
            return until_durable(group, id.session).await.then_some(false);
        }
        // Only a job can end the wait of a trial, for which no signal would ever come.
        let needs_job = matches!(result, TaskResult::Waits(_)) && crate::trials::is_trial(group, id.session);
        let Some(resolution) = resolution(&result).filter(|_| !needs_job) else {
            // The task gets a job or another dispatch soon, unless it waits already.
            let is_ready = {
                let view = group.latest();
                let row = view.step(id.session, id.step);
                view.check().ok()?;
                row.is_some_and(|row| row.status == StepStatus::Ready && row.dispatch == dispatch)
            };
            return (!is_ready && until_durable(group, id.session).await).then_some(false);
        };
        let resolution = crate::conversation::add_exchange(group, id.session, id.step, resolution)?;
        let resolve = ResolveStep {
            session: id.session,
            step: id.step,
            dispatch,
            started_at: self.clock.wall(),
            resolution,
            report: None,
        };
        let accepted = match group.propose_here(Command::ResolveStep(resolve)).await {
            Ok((Outcome::Refused(Refusal::Stale { .. }), _)) => false,
            Ok((outcome, _)) => {
                self.forget(id);
                let accepted = !matches!(outcome, Outcome::Refused(_));
                self.end_adopted(id, if accepted { Ended::Resolved } else { Ended::HandedBack });
                accepted
            }
            Err(_) => return None,
        };
        until_durable(group, id.session).await.then_some(accepted)
    }

    /// Ends the lease of a task that was adopted while its result was being committed.
    pub(super) fn end_adopted(&self, id: TaskId, how: Ended) {
        let mut state = self.state.lock();
        let leased = state.leased.get_mut(&(id.session, id.step));
        if let Some(leased) = leased.filter(|leased| leased.dispatch == id.dispatch) {
            leased.end(how);
        }
    }
}

/// Whether a task is one of the tenant's; `None` if its session cannot be read.
pub(super) fn belongs_to(group: &Group, id: TaskId, tenant: &str) -> Option<bool> {
    let view = group.latest();
    let session = view.session(id.session);
    view.check().ok()?;
    Some(session.is_some_and(|session| session.tenant == tenant))
}

/// Turns a worker's result into a resolution. `None` for several waits, which the job of the task has to open.
pub fn resolution(result: &TaskResult) -> Option<Resolution> {
    let failed = |class, code: &str, message: String| Resolution::Failed {
        failure: Failure::new(class, code, message),
        random: rand::random_range(0..=1000),
        pause: Pause::default(),
    };
    let checked = |what: &str, json: &Bytes, resolution: fn(Bytes) -> Resolution| {
        // The node of the worker has checked its size.
        match offload(json.len(), || workflow::payload::normalize(json.clone())) {
            Ok(value) => resolution(value),
            Err(error) => {
                failed(FailureClass::Permanent, "malformed_output", format!("{what} is not JSON: {error}"))
            }
        }
    };
    Some(match result {
        TaskResult::WaitsForAny(_) => return None,
        TaskResult::Output(output) => checked("the output", output, Resolution::Completed),
        TaskResult::Renews(input) => checked("the new input", input, Resolution::Renewed),
        TaskResult::Failed { code, message, permanent } => {
            let class = if *permanent { FailureClass::Permanent } else { FailureClass::Transient };
            failed(class, self::code(code), message.clone())
        }
        TaskResult::Waits(TaskWait { signal, for_ms: 0, .. }) if signal.is_empty() => {
            let message = "the task waits for neither a signal nor a time".to_owned();
            failed(FailureClass::Permanent, "invalid_wait", message)
        }
        TaskResult::Waits(TaskWait { name, signal, for_ms }) => {
            let signal = Some(signal).filter(|signal| !signal.is_empty()).cloned();
            Resolution::Suspended(machine::TaskWait { name: name.clone(), signal, for_ms: *for_ms })
        }
    })
}

/// The code of a worker's failure, as it is stored.
pub(super) fn code(given: &str) -> &str {
    let code = &given[..given.floor_char_boundary(limits::NAME_BYTES_MAX)];
    if code.is_empty() { "worker_failed" } else { code }
}
