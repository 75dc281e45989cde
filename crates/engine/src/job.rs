//! One dispatch of a step on its shard's leader: how it reads its rows, and how it proposes its outcome.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use consensus::{Group, ProposeError};
use headroom::Intake;
use ids::{TRACE_LABEL, Timestamp, TraceContext};
use machine::{
    Command, Definition, Failure, FailureClass, Outcome, Read as _, Refusal, Report, Resolution, ResolveStep,
    SessionRow, StepRow, StepStatus, Work,
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time::Instant};

use crate::{
    backlog::Runnable,
    bill::{self, Bill},
    evaluation::Evaluation,
    guard::Inherited,
    holdings::Holdings,
    outcome::{check_value_len, failed},
    permits::Permits,
    reservations::Reservations,
    rota::{Owned, Turn},
    services::Services,
    values::{self, Values},
};

/// Pause before a command is proposed again.
pub(crate) const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);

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

/// One dispatch of a step. Dropping it records what its calls have used, unless an outcome has.
pub(crate) struct Job {
    pub(crate) context: Arc<Context>,
    pub(crate) work: Work,
    /// Whether the step's rows could not be read, so that its work is still needed.
    unreadable: AtomicBool,
    pub(crate) holdings: Mutex<Holdings>,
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
            bill: Mutex::new(Bill::new(Arc::clone(&context.services.recorder), work)),
            context,
            work,
            unreadable: AtomicBool::new(false),
            holdings: Mutex::default(),
            arguments: OnceLock::new(),
        }
    }

    /// Counts the job in the node's backlog.
    pub(crate) fn runnable(&self) -> Runnable<'_> {
        let session = self.work.session;
        let tenant = || {
            let row = self.context.group.latest().session(session);
            row.map_or_else(Arc::default, |row| row.tenant.as_str().into())
        };
        self.context.services.backlog.runnable(session, tenant)
    }

    /// Whether the step certainly no longer needs this work.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.read(|_| Ok(())), Ok(None)) && !self.unreadable.load(Ordering::Relaxed)
    }

    /// Whether a read has failed since this was last asked.
    pub(crate) fn take_unreadable(&self) -> bool {
        self.unreadable.swap(false, Ordering::Relaxed)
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
            owner: self,
            session,
            step,
        }
    }

    /// Adds the step's path to a failure's message.
    pub(crate) fn with_path(&self, failure: Failure) -> Failure {
        match self.read(|rows| Ok(rows.values.path(self.work.step))) {
            Ok(Some(path)) => {
                Failure::new(failure.class, &failure.code, format!("step {path}: {}", failure.message))
            }
            _ => failure,
        }
    }

    /// Keeps the slot of a large outcome until the job ends.
    pub(crate) fn keep_slot(&self, slot: Option<Turn<'static>>) {
        if let Some(slot) = slot {
            self.holdings.lock().keep_slot(slot);
        }
    }

    /// Counts a value of this size as the job's memory. After `false`, the plan must end without a result.
    pub(crate) fn hold(&self, len: usize) -> bool {
        self.holdings.lock().hold(&self.context.services.step_memory, || self.tenant(), (len, 0))
    }

    /// Like [`Job::hold`], for what a value that was counted takes beyond its text once it is parsed.
    pub(crate) fn hold_parsed(&self, bytes: usize) -> bool {
        self.holdings.lock().hold(&self.context.services.step_memory, || self.tenant(), (0, bytes))
    }

    /// Like [`Job::hold`], for the variables of one evaluation.
    pub(crate) fn hold_briefly(&self, bytes: usize) -> bool {
        self.holdings.lock().cover(&self.context.services.step_memory, || self.tenant(), bytes)
    }

    /// The memory for the result of a call that is ready to be sent. What building it took is returned.
    pub(crate) fn intake(&self, tenant: &str) -> Arc<Intake> {
        let mut holdings = self.holdings.lock();
        holdings.settle();
        holdings.intake(&self.context.services.step_memory, tenant)
    }

    /// Returns the memory of the values that the job has dropped, before it waits.
    pub(crate) fn release(&self) {
        self.holdings.lock().release();
    }

    /// The trace of the step's session.
    pub(crate) fn trace(&self, rows: &StepRows<'_>) -> TraceContext {
        let parent = rows.session.labels.iter().find(|(key, _)| key == TRACE_LABEL);
        TraceContext::of_session(self.work.session, parent.and_then(|(_, trace)| trace.parse().ok()))
    }

    /// The tracing span of the work, with its session, step and trace.
    pub(crate) fn span(&self, trace: TraceContext) -> tracing::Span {
        let (session, step) = (self.work.session, self.work.step);
        tracing::error_span!("work", %session, %step, trace_id = format_args!("{:032x}", trace.trace))
    }

    /// Begins a call, unless the shard is being given away. From then on, that waits for the outcome of the job.
    pub(crate) fn try_begin_call(&self) -> bool {
        let mut bill = self.bill.lock();
        if bill.call.is_none() {
            bill.call = self.context.group.begin_call();
        }
        bill.call.is_some()
    }

    /// Waits until [`Job::try_begin_call`] succeeds.
    pub(crate) async fn begin_call(&self) {
        while !self.try_begin_call() {
            Box::pin(self.context.group.until_calls_may_begin()).await;
        }
    }

    /// Gives the step back to the machine, which raises its dispatch and counts no call as lost.
    pub(crate) async fn redispatch(&self) {
        let (group, Work { session, step, dispatch, .. }) = (&self.context.group, self.work);
        loop {
            // After an error, the dispatch may have been raised already.
            let is_current = {
                let view = group.latest();
                let is_current = view.step(session, step).is_some_and(|row| row.dispatch == dispatch);
                view.check().ok().map(|()| is_current)
            };
            let command = Command::GiveBack(vec![(session, step)]);
            match is_current {
                Some(false) => return,
                Some(true) if Box::pin(group.propose_here(command)).await.is_ok() => return,
                _ => tokio::time::sleep(REPROPOSE_PAUSE).await,
            }
        }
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
            self.bill.lock().hand_to(report);
        }
        // The shard would refuse it too, but only once it is in the log.
        let len = if let Resolution::Completed(value) = &resolution { machine::value_len(value) } else { 0 };
        let resolution = match check_value_len("the output", len) {
            Ok(()) => resolution,
            Err(failure) => failed(self.with_path(failure)),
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
            let proposed_at = Instant::now();
            let proposed = self.context.group.propose_here(Command::ResolveStep(resolve.clone()));
            let proposed = if resolve.report.is_some() {
                bill::follow(&self.bill, proposed).await
            } else {
                proposed.await
            };
            match proposed.map(|(outcome, _)| outcome) {
                Ok(Outcome::Refused(Refusal::TooLarge { what, limit })) => {
                    let message = format!("{what} exceeds the limit of {limit}");
                    let failure = Failure::new(FailureClass::Permanent, "output_too_large", message);
                    resolve.resolution = failed(failure);
                }
                // The step is still ready, and nothing else would end its attempt or record what that has cost.
                Ok(Outcome::Refused(Refusal::MissingChunk(_))) => {
                    let message = values::Error::MissingChunk.to_string();
                    resolve.resolution =
                        failed(Failure::new(FailureClass::Transient, "value_unavailable", message));
                    if let Some(report) = &mut resolve.report {
                        report.transcript = None;
                    }
                }
                Ok(Outcome::Refused(refusal)) => {
                    tracing::debug!(session = %self.work.session, step = %self.work.step, ?refusal, "outcome refused");
                    return Some(false);
                }
                Ok(_) => {
                    self.context.services.backlog.committed(proposed_at.elapsed());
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

impl Owned for Job {
    fn tenant(&self) -> String {
        self.context
            .group
            .latest()
            .session(self.work.session)
            .map(|row| row.tenant.clone())
            .unwrap_or_default()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let bill = self.bill.get_mut();
        if bill.is_open()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(bill.split_off(bill.reservations.len()).record());
        }
    }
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
        let timeout = failed(Failure::new(FailureClass::Transient, "timeout", String::new()));

        assert_eq!(job.propose(Timestamp(0), timeout, None).await, Some(true));
        assert!(inherited.lock().is_empty());
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_outcome_that_lacks_a_chunk_fails_its_attempt_and_keeps_its_cost() {
        let (fixture, other) = (Fixture::start().await, Fixture::start().await);
        fixture.finalize().await;
        other.finalize().await;
        let text = format!("{:?}", "x".repeat(2 * machine::limits::VALUE_BYTES_MAX));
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
