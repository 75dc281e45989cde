//! Runs one piece of work: reads, evaluates, calls a model or worker, and proposes the outcome.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use consensus::{Group, ProposeError};
use ids::{ScopeId, Timestamp, TraceContext};
use machine::{
    Command, Definition, Durability, Failure, FailureClass, Feature, Outcome, Pause, Read as _, Refusal,
    Report, Resolution, ResolveStep, SessionRow, StepDetail, StepRow, StepStatus, Work, limits,
};
use parking_lot::Mutex;
use tokio::sync::SemaphorePermit;
use tracing::Instrument as _;
use workers::{Placement, until_durable};
use workflow::Task;

use crate::{
    Services,
    bill::Bill,
    evaluation::Evaluation,
    guard::Inherited,
    permits::{Permit, Permits},
    reservations::Reservations,
    spend::Verdict,
    steps::Plan,
    values::{self, Values},
};

/// Pause before an outcome is proposed again.
const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a step's rows could not be read.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// What all jobs of a shard share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) group: Group,
    pub(crate) services: Services,
    pub(crate) inherited: Inherited,
    pub(crate) permits: Permits,
    pub(crate) reservations: Reservations,
    /// Each job that runs on this node has a copy, so that they are counted without a walk under their lock.
    pub(crate) running: Arc<()>,
}

impl Context {
    pub(crate) fn new(group: Group, services: Services) -> Self {
        Self {
            group,
            services,
            inherited: Inherited::default(),
            permits: Permits::new(),
            reservations: Reservations::default(),
            running: Arc::default(),
        }
    }

    pub(crate) fn running_count(&self) -> usize {
        Arc::strong_count(&self.running) - 1
    }
}

pub(crate) struct Job {
    pub(crate) context: Arc<Context>,
    pub(crate) work: Work,
    /// Whether the step's rows could not be read, so that its work is still needed.
    unreadable: AtomicBool,
    /// The slot that stands for the memory of a large outcome, until that has been proposed.
    slot: OnceLock<SemaphorePermit<'static>>,
    /// The arguments of a tool as a person has approved them. Once set, the step's texts see these as `arguments`.
    pub(crate) arguments: OnceLock<Bytes>,
    pub(crate) bill: Mutex<Bill>,
}

/// The rows of a step in one view.
pub(crate) struct StepRows<'a> {
    pub(crate) view: &'a storage::Latest<'a>,
    pub(crate) session: &'a SessionRow,
    pub(crate) definition: &'a Arc<Definition>,
    pub(crate) row: &'a StepRow,
    pub(crate) values: Values<'a, storage::Latest<'a>>,
}

impl Job {
    pub(crate) fn new(context: Arc<Context>, work: Work) -> Self {
        Self {
            context,
            work,
            unreadable: AtomicBool::new(false),
            slot: OnceLock::new(),
            arguments: OnceLock::new(),
            bill: Mutex::default(),
        }
    }

    pub(crate) async fn run(
        &self,
        started_at: Timestamp,
        placement: Option<Placement>,
        mut permit: Permit<'_>,
    ) {
        let slot = match placement {
            Some(Placement::Adopted(lease)) => {
                drop(permit);
                // The step's recall may have come before this job, and then nothing else would end the lease.
                if self.is_gone() {
                    // Or its own result has ended the step. A revoked worker forgets that, so it must be durable.
                    if until_durable(&self.context.group, self.work.session).await {
                        lease.revoke();
                    }
                    return;
                }
                return self.await_outcome(lease, started_at, self.timeout_ms()).await;
            }
            Some(Placement::Slot(slot)) => Some(slot),
            None => None,
        };
        let plan = loop {
            let plan = match self.plan(&mut permit).await {
                Ok(plan) => plan,
                Err(failure) => Plan::Resolved(self.failed(self.with_path(failure))),
            };
            // A read error says nothing about the step. Without a retry, nothing would run it again.
            if !matches!(plan, Plan::Gone) || !self.unreadable.swap(false, Ordering::Relaxed) {
                break plan;
            }
            // Steps that can be read must not wait for this one.
            permit.released(pin!(tokio::time::sleep(UNREADABLE_PAUSE))).await;
        };
        let (resolution, report) = match plan {
            Plan::Gone => return,
            Plan::Resolved(resolution) => {
                if self.work.external {
                    self.context.services.workers.matching.forget(self.work.into());
                }
                (resolution, None)
            }
            Plan::Billed(resolution, report) => (resolution, Some(report)),
            Plan::CallModel(call) => {
                let verdict = if call.claim.has_budgets() {
                    permit.released_if_pending(Box::pin(self.reserve(&call.claim)).as_mut()).await
                } else {
                    Verdict::Allowed
                };
                match verdict {
                    Verdict::Withdrawn => return,
                    Verdict::Stopped(failure) => (self.failed(failure), None),
                    Verdict::Allowed => {
                        let span = self.span(call.trace);
                        // On the heap, as only few steps need the space.
                        Box::pin(self.ask_model(call, &mut permit)).instrument(span).await
                    }
                }
            }
            Plan::Assign(assignment, rank) => {
                // Work that waits for a worker does not occupy a permit.
                drop(permit);
                return self.assign(slot, assignment, rank).await;
            }
        };
        self.propose(started_at, resolution, report).await;
    }

    /// Waits until another cluster has the state from which the step's effects follow, if the session needs that. Steps
    /// that only compute a value have none.
    pub(crate) async fn until_durable(&self) {
        let needed = |rows: &StepRows<'_>| {
            if rows.session.durability == Durability::Local {
                return Ok(None);
            }
            let spec = self.context.services.specs.get(rows.definition, self.work.step.node);
            let has_effects = matches!(
                spec.as_ref().map(|spec| &spec.task),
                Ok(Task::Agent(_) | Task::External(_) | Task::Memory(_) | Task::Http(_) | Task::Mcp(_))
            );
            Ok(has_effects.then_some(rows.session.updated_at))
        };
        while self.context.group.has_copies() {
            match self.read(needed) {
                Ok(Some(Some(at))) if self.context.group.until_copied(at).await.may_proceed() => return,
                // Losing leadership ends the wait.
                Ok(Some(Some(_))) => tokio::time::sleep(REPROPOSE_PAUSE).await,
                Ok(None) if self.unreadable.swap(false, Ordering::Relaxed) => {
                    tokio::time::sleep(UNREADABLE_PAUSE).await;
                }
                _ => return,
            }
        }
    }

    pub(crate) fn failed(&self, failure: Failure) -> Resolution {
        self.failed_with_pause(failure, Pause::default())
    }

    pub(crate) fn failed_with_pause(&self, failure: Failure, pause: Pause) -> Resolution {
        // Replicas on an older release would ignore the delay.
        let supported = self.context.group.latest().shard().has(Feature::RetryPauses);
        let pause = if supported { pause } else { Pause::default() };
        Resolution::Failed { failure, random: rand::random_range(0..=1000), pause }
    }

    /// Whether the step certainly no longer needs this work.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.read(|_| Ok(())), Ok(None)) && !self.unreadable.load(Ordering::Relaxed)
    }

    /// Reads the step's rows in one view; `None` if its work is no longer needed, or if `unreadable` is set now.
    pub(crate) fn read<T>(
        &self,
        read: impl FnOnce(&StepRows<'_>) -> Result<T, values::Error>,
    ) -> Result<Option<T>, Failure> {
        // The latest rows, not a snapshot: if one changes after planning, the outcome is refused.
        let view = self.context.group.latest();
        let found = self.read_rows(&view, read);
        // Rows that cannot be read look like missing ones.
        if let Err(error) = view.check() {
            let Work { session, step, .. } = self.work;
            tracing::error!(%session, %step, %error, "cannot read a step; retrying");
            self.unreadable.store(true, Ordering::Relaxed);
            values::forget_conversations();
            return Ok(None);
        }
        found.map_err(|error| Failure::new(FailureClass::Permanent, "value_unavailable", error.to_string()))
    }

    fn read_rows<T>(
        &self,
        view: &storage::Latest<'_>,
        read: impl FnOnce(&StepRows<'_>) -> Result<T, values::Error>,
    ) -> Result<Option<T>, values::Error> {
        let Work { session: id, step, dispatch, .. } = self.work;
        let Some(session) = view.session(id).filter(|session| !session.status.is_ended()) else {
            return Ok(None);
        };
        let (Some(definition), Some(row)) = (view.definition(session.definition), view.step(id, step)) else {
            return Ok(None);
        };
        if row.status != StepStatus::Ready || row.dispatch != dispatch {
            return Ok(None);
        }
        let values = Values::new(view, id, &definition).with_arguments(self.arguments.get());
        read(&StepRows { view, session: &session, definition: &definition, row: &row, values }).map(Some)
    }

    pub(crate) fn evaluation(&self) -> Evaluation<'_> {
        let Work { session, step, .. } = self.work;
        Evaluation {
            evaluator: &self.context.services.evaluator,
            guard: &self.context.services.guard,
            inherited: &self.context.inherited,
            session,
            step,
        }
    }

    /// Adds the step's path to a failure's message.
    fn with_path(&self, failure: Failure) -> Failure {
        match self.read(|rows| Ok(rows.values.path(self.work.step))) {
            Ok(Some(path)) => {
                Failure::new(failure.class, &failure.code, format!("step {path}: {}", failure.message))
            }
            _ => failure,
        }
    }

    /// The scope of the step; for the condition of a loop, that of the iteration which has ended.
    pub(crate) fn scope_of_texts(&self, rows: &StepRows<'_>) -> ScopeId {
        if let StepDetail::Iteration { scope, .. } = rows.row.detail { scope } else { self.work.step.scope }
    }

    /// Keeps the slot of a large outcome until the job ends.
    pub(crate) fn keep_slot(&self, slot: Option<SemaphorePermit<'static>>) {
        if let Some(slot) = slot {
            self.slot.get_or_init(|| slot);
        }
    }

    /// Checks the size of a value against the limit of the shard's feature level.
    pub(crate) fn check_value_len(&self, what: &str, len: usize) -> Result<(), Failure> {
        if len <= limits::VALUE_BYTES_MAX {
            return Ok(());
        }
        check_len(what, len, self.context.group.latest().shard().value_bytes_max())
    }

    /// The tracing span of the work, with its session, step and trace.
    fn span(&self, trace: TraceContext) -> tracing::Span {
        let (session, step) = (self.work.session, self.work.step);
        tracing::error_span!("work", %session, %step, trace_id = format_args!("{:032x}", trace.trace))
    }

    /// Proposes an outcome until the result is known. On this node only: if another one leads, the work has already
    /// been re-sent.
    ///
    /// Returns whether the outcome was accepted, or `None` if the node is stopping. Losing leadership aborts
    /// the task.
    pub(crate) async fn propose(
        &self,
        started_at: Timestamp,
        resolution: Resolution,
        mut report: Option<Box<Report>>,
    ) -> Option<bool> {
        if let Some(report) = &mut report {
            self.hand_bill_to(report);
        }
        // The shard would refuse it too, but only once it is in the log.
        let len = if let Resolution::Completed(value) = &resolution { machine::value_len(value) } else { 0 };
        let resolution = match self.check_value_len("the output", len) {
            Ok(()) => resolution,
            Err(failure) => self.failed(self.with_path(failure)),
        };
        let mut resolve = ResolveStep {
            session: self.work.session,
            step: self.work.step,
            dispatch: self.work.dispatch,
            started_at,
            resolution,
            report,
        };
        loop {
            let proposed = self.context.group.propose_here(Command::ResolveStep(resolve.clone()));
            let proposed =
                if resolve.report.is_some() { self.follow(proposed).await } else { proposed.await };
            match proposed.map(|(outcome, _)| outcome) {
                Ok(Outcome::Refused(Refusal::TooLarge { what, limit })) => {
                    let message = format!("{what} exceeds the limit of {limit}");
                    let failure = Failure::new(FailureClass::Permanent, "output_too_large", message);
                    resolve.resolution = self.failed(failure);
                }
                // The step is still ready, and nothing else would end its attempt or record what that has cost.
                Ok(Outcome::Refused(Refusal::MissingChunk(_))) => {
                    let message = values::Error::MissingChunk.to_string();
                    resolve.resolution =
                        self.failed(Failure::new(FailureClass::Transient, "value_unavailable", message));
                    if let Some(report) = &mut resolve.report {
                        report.transcript = None;
                    }
                }
                Ok(Outcome::Refused(refusal)) => {
                    tracing::debug!(session = %self.work.session, step = %self.work.step, ?refusal, "outcome refused");
                    return Some(false);
                }
                Ok(_) => {
                    // Its further turns and attempts did not run at any earlier leader.
                    self.context.inherited.lock().remove(&(self.work.session, self.work.step));
                    return Some(true);
                }
                Err(ProposeError::Stopped) => return None,
                Err(error) => {
                    tracing::debug!(session = %self.work.session, %error, "cannot propose outcome; retrying");
                    tokio::time::sleep(REPROPOSE_PAUSE).await;
                }
            }
        }
    }
}

/// The resolution with an output, which may be a manifest. [`Job::propose`] knows the limit of a lower feature level.
pub(crate) fn completed(bytes: Bytes) -> Result<Resolution, Failure> {
    check_len("the output", machine::value_len(&bytes), limits::LARGE_VALUE_BYTES_MAX)?;
    Ok(Resolution::Completed(bytes))
}

pub(crate) fn check_len(what: &str, len: usize, limit: usize) -> Result<(), Failure> {
    if len <= limit {
        return Ok(());
    }
    let message = format!("{what} is too large: {len}, the limit is {limit}");
    Err(Failure::new(FailureClass::Permanent, "output_too_large", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_step_is_inherited_until_its_first_outcome() {
        let fixture = Fixture::start().await;
        let (work, inherited) = (fixture.start_task(1).await, &fixture.context.inherited);
        inherited.lock().insert((work.session, work.step));
        let job = Job::new(Arc::clone(&fixture.context), work);
        let failed = job.failed(Failure::new(FailureClass::Transient, "timeout", String::new()));

        assert_eq!(job.propose(Timestamp(0), failed, None).await, Some(true));
        assert!(inherited.lock().is_empty());
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_outcome_that_lacks_a_chunk_fails_its_attempt_and_keeps_its_cost() {
        let (fixture, other) = (Fixture::start().await, Fixture::start().await);
        fixture.finalize().await;
        other.finalize().await;
        let text = format!("{:?}", "x".repeat(2 * limits::VALUE_BYTES_MAX));
        let elsewhere = other.group().store_value(text.into()).await.unwrap();
        let job = Job::new(Arc::clone(&fixture.context), fixture.start_task(1).await);
        let usage = machine::Usage { tokens_in: 7, ..machine::Usage::default() };
        let report = Some(Box::new(Report { usage, ..Report::default() }));

        assert_eq!(job.propose(Timestamp(0), Resolution::Completed(elsewhere), report).await, Some(true));
        assert_eq!(fixture.group().latest().session(job.work.session).unwrap().usage.models, usage);
        fixture.stop().await;
        other.stop().await;
    }
}
