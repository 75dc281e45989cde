//! What the calls of a job have used, from their beginning until the shard has recorded it.
//!
//! Usually the outcome of the job records it. If the job is stopped or its outcome refused, a task of its own does, and
//! keeps the job's reservations until then.

use std::{future::poll_fn, mem::take, sync::Arc, task::Poll};

use consensus::{CallInFlight, ProposeError};
use futures_util::{FutureExt as _, future::BoxFuture};
use ids::Seq;
use machine::{Call, Command, Feature, Outcome, Read as _, Report, TokenDetails, Usage, Work};
use parking_lot::Mutex;
use storage::{CallSlot, UnrecordedCall};

use crate::recorder::{CallRecorder, without_texts};

type Proposed = Result<(Outcome, u64), ProposeError>;

/// The calls of a job.
pub(crate) struct Bill {
    recorder: Arc<CallRecorder>,
    work: Work,
    pub(crate) call: Option<CallInFlight>,
    /// With the budgets of sessions and of the tenant.
    pub(crate) reservations: Vec<Box<dyn Send>>,
    /// The call in flight.
    running: Option<Ticket>,
    /// The calls that have ended or were stopped, and are not recorded yet.
    unrecorded: Vec<(Call, Option<Ticket>)>,
    /// Number of calls that are recorded ahead of the outcome. They are the first that were made.
    recorded: usize,
    /// The outcome that is on its way. It has `unrecorded` in its report.
    proposal: Option<BoxFuture<'static, Proposed>>,
    /// Whether such an outcome may have been applied.
    is_in_doubt: bool,
}

/// What it takes to count a call outside an outcome.
struct Ticket {
    slot: CallSlot,
    /// Makes it count once.
    key: u64,
    /// The session's next event when the call began.
    since: Seq,
}

impl Bill {
    pub(crate) fn new(recorder: Arc<CallRecorder>, work: Work) -> Self {
        Self {
            recorder,
            work,
            call: None,
            reservations: Vec::new(),
            running: None,
            unrecorded: Vec::new(),
            recorded: 0,
            proposal: None,
            is_in_doubt: false,
        }
    }

    fn note(&mut self, proposed: &Proposed) {
        self.proposal = None;
        self.is_in_doubt |= matches!(proposed, Err(ProposeError::Unknown));
        if proposed.as_ref().is_ok_and(|(outcome, _)| !matches!(outcome, Outcome::Refused(_))) {
            let tickets = self.unrecorded.drain(..).filter_map(|(_, ticket)| ticket);
            tickets.for_each(|ticket| self.recorder.journal.clear(ticket.slot));
        }
    }

    /// The ticket of the call in flight, or a new one. `None` if the shard cannot count calls outside outcomes yet.
    fn take_ticket(&mut self) -> Option<Ticket> {
        self.running.take().or_else(|| {
            let view = self.recorder.groups.get(&self.work.session.shard())?.latest();
            view.shard().has(Feature::StoppedCalls).then(|| Ticket {
                slot: self.recorder.journal.take_slot(),
                key: rand::random(),
                since: view.session(self.work.session).map_or(Seq(0), |session| session.next_seq),
            })
        })
    }

    fn entry(&self, call: &Call, ticket: &Ticket, may_be_reported: bool) -> UnrecordedCall {
        let Work { session, step, dispatch, .. } = self.work;
        let command = Command::CountStopped { session, step, calls: vec![without_texts(call)] };
        UnrecordedCall {
            shard: session.shard(),
            command: command.once(session, ticket.key, 0),
            outcome: may_be_reported.then_some((dispatch, ticket.since)),
        }
    }

    fn write(&self, call: &Call, ticket: &Ticket) {
        self.recorder.journal.write(&ticket.slot, &self.entry(call, ticket, true));
    }

    /// Keeps what the call in flight has used, in case the node crashes.
    pub(crate) fn note_progress(&mut self, call: &Call) {
        self.running = self.take_ticket().inspect(|ticket| self.write(call, ticket));
    }

    /// Adds a call that was made.
    pub(crate) fn add(&mut self, call: &Call) {
        let ticket = self.take_ticket();
        // Further calls may follow a failure. An answer is about to be committed, which spares most calls this write.
        if let Some(ticket) = ticket.as_ref().filter(|_| call.failure.is_some()) {
            self.write(call, ticket);
        }
        self.unrecorded.push((call.clone(), ticket));
    }

    /// Whether it has calls that the shard has not recorded.
    pub(crate) fn is_open(&self) -> bool {
        !self.unrecorded.is_empty()
    }

    /// What the calls have used that the shard has not recorded.
    pub(crate) fn usage(&self) -> Usage {
        total(self.unrecorded.iter().map(|(call, _)| call)).0
    }

    /// Leaves it to a report to record the calls. Those that are recorded already lose their charges in it.
    pub(crate) fn hand_to(&self, report: &mut Report) {
        if self.recorded > 0 {
            let made = report.calls.iter_mut().filter(|call| call.charge.is_some());
            made.take(self.recorded).for_each(|call| call.charge = None);
            (report.usage, report.token_details) = total(&report.calls);
        }
    }

    /// Moves the calls so far and this number of the earliest reservations to a bill of their own, to be recorded.
    pub(crate) fn split_off(&mut self, reservations: usize) -> Self {
        let mut earlier = Self::new(Arc::clone(&self.recorder), self.work);
        earlier.reservations = self.reservations.drain(..reservations).collect();
        (earlier.call, earlier.unrecorded) = (self.call.take(), take(&mut self.unrecorded));
        (earlier.proposal, earlier.is_in_doubt) = (self.proposal.take(), self.is_in_doubt);
        self.recorded += earlier.unrecorded.len();
        earlier
    }

    /// Records what no outcome has recorded.
    pub(crate) async fn record(mut self) {
        if let Some(proposal) = self.proposal.take() {
            self.note(&proposal.await);
        }
        let calls = take(&mut self.unrecorded).into_iter().filter_map(|(call, ticket)| {
            let entry = self.entry(&call, ticket.as_ref()?, self.is_in_doubt);
            Some((ticket?.slot, entry))
        });
        let (recorder, calls) = (Arc::clone(&self.recorder), calls.collect());
        recorder.record(calls).await;
    }
}

impl Drop for Bill {
    fn drop(&mut self) {
        // A call that has not ended by now was not made.
        if let Some(ticket) = self.running.take() {
            self.recorder.journal.clear(ticket.slot);
        }
    }
}

/// The sum of the charges of calls.
fn total<'a>(calls: impl IntoIterator<Item = &'a Call>) -> (Usage, TokenDetails) {
    let (mut usage, mut details) = (Usage::default(), TokenDetails::default());
    for charge in calls.into_iter().filter_map(|call| call.charge) {
        usage += charge.usage;
        details += charge.token_details;
    }
    (usage, details)
}

/// Waits for the proposal of an outcome whose report has the bill's usage. If the job is stopped meanwhile, the bill
/// goes on waiting: the outcome itself may have ended the job.
pub(crate) async fn follow(
    bill: &Mutex<Bill>,
    proposal: impl Future<Output = Proposed> + Send + 'static,
) -> Proposed {
    bill.lock().proposal = Some(proposal.boxed());
    poll_fn(|context| {
        let mut bill = bill.lock();
        let polled = bill.proposal.as_mut().map_or(Poll::Pending, |proposal| proposal.poll_unpin(context));
        if let Poll::Ready(proposed) = &polled {
            bill.note(proposed);
        }
        polled
    })
    .await
}

/// What is left of a usage without a part of it.
pub(crate) fn without(usage: Usage, part: Usage) -> Usage {
    Usage {
        tokens_in: usage.tokens_in.saturating_sub(part.tokens_in),
        tokens_out: usage.tokens_out.saturating_sub(part.tokens_out),
        cost_microusd: usage.cost_microusd.saturating_sub(part.cost_microusd),
    }
}

#[cfg(test)]
mod tests {
    use ids::Timestamp;
    use machine::{Charge, Resolution};

    use super::*;
    use crate::{
        fixture::{Fixture, until},
        job::Job,
    };

    fn call(tokens_in: u64) -> Call {
        let usage = Usage { tokens_in, ..Usage::default() };
        let token_details = TokenDetails { cached: tokens_in, ..TokenDetails::default() };
        Call { charge: Some(Charge { usage, token_details, ..Charge::default() }), ..Call::default() }
    }

    #[tokio::test]
    async fn calls_that_were_recorded_ahead_have_no_charge_in_the_report() {
        let fixture = Fixture::start().await;
        let mut bill = Bill::new(Arc::clone(&fixture.context.services.recorder), fixture.start_task(1).await);
        bill.recorded = 2;
        let calls = vec![Call::default(), call(1), call(2), Call::default(), call(4)];
        let (usage, token_details) = total(&calls);
        let mut report = Report { usage, token_details, calls, ..Report::default() };
        bill.hand_to(&mut report);
        let charged: Vec<_> = report.calls.iter().map(|call| call.charge.is_some()).collect();
        assert_eq!(charged, [false, false, false, false, true]);
        assert_eq!((report.usage.tokens_in, report.token_details.cached), (4, 4));
        fixture.stop().await;
    }

    #[tokio::test]
    async fn an_outcome_counts_once_whether_it_is_refused_or_its_job_is_stopped() {
        let fixture = Fixture::start().await;
        fixture.finalize().await;
        let usage = Usage { tokens_in: 7, ..Usage::default() };
        for (unique, is_canceled, is_stopped) in
            [(1, false, false), (2, false, true), (3, true, false), (4, true, true)]
        {
            let work = fixture.start_task(unique).await;
            let job = Job::new(Arc::clone(&fixture.context), work);
            assert!(job.try_begin_call());
            if is_canceled {
                fixture.cancel(work).await;
            }
            job.bill.lock().add(&call(7));
            let report = Some(Box::new(Report { usage, calls: vec![call(7)], ..Report::default() }));
            let proposing = job.propose(Timestamp(0), Resolution::Completed("1".into()), report);
            if is_stopped {
                proposing.now_or_never();
            } else {
                assert_eq!(proposing.await, Some(!is_canceled));
            }
            drop(job);
            fixture.group().until_calls_end().await;
            let session = fixture.group().latest().session(work.session).unwrap();
            assert_eq!(session.total_usage().models, usage, "{unique}");
        }
        fixture.stop().await;
    }

    /// The outcome of a task, with the report of one call.
    fn outcome(work: Work, call: Call) -> Command {
        let Work { session, step, dispatch, .. } = work;
        let report = Report { usage: total([&call]).0, calls: vec![call], ..Report::default() };
        let (resolution, report) = (Resolution::Completed("1".into()), Some(Box::new(report)));
        let started_at = Timestamp(0);
        Command::ResolveStep(machine::ResolveStep { session, step, dispatch, started_at, resolution, report })
    }

    fn journaled(fixture: &Fixture) -> usize {
        storage::CallJournal::open(fixture.temp.path()).unwrap().1.len()
    }

    fn tokens(fixture: &Fixture, work: Work) -> u64 {
        fixture.group().latest().session(work.session).unwrap().total_usage().models.tokens_in
    }

    #[tokio::test]
    async fn a_call_counts_once_after_a_crash_or_an_unknown_outcome() {
        let fixture = Fixture::start().await;
        fixture.finalize().await;
        for (unique, (has_crashed, is_applied)) in
            (1..).zip([(false, false), (false, true), (true, false), (true, true)])
        {
            let work = fixture.start_task(unique).await;
            let mut bill = Bill::new(Arc::clone(&fixture.context.services.recorder), work);
            bill.note_progress(&call(5));
            bill.add(&call(7));
            bill.note(&Err(ProposeError::Unknown));
            // Two restarts find the call, as if the first had crashed too.
            let restarts = if has_crashed { 2 } else { 0 };
            let run = || fixture.recorder_after_crash().run(|_, _| unreachable!("it owns its shard"));
            let recorders = (0..restarts).map(|_| tokio::spawn(run()));
            let recorders: Vec<_> = recorders.collect();
            let recording = (!has_crashed).then(|| tokio::spawn(bill.record()));

            let lost = Command::Redispatch(vec![(work.session, work.step)]);
            fixture.group().propose(if is_applied { outcome(work, call(7)) } else { lost }).await.unwrap();
            if let Some(recording) = recording {
                recording.await.unwrap();
            }
            until("the journal to be empty", || journaled(&fixture) == 0).await;
            recorders.iter().for_each(tokio::task::JoinHandle::abort);
            let expected = if has_crashed && !is_applied { 5 } else { 7 };
            assert_eq!(tokens(&fixture, work), expected, "{unique}");
        }
        fixture.stop().await;
    }

    #[tokio::test]
    async fn the_journal_has_only_unrecorded_calls_and_nothing_that_a_vendor_has_written() {
        let fixture = Fixture::start().await;
        fixture.finalize().await;
        let job = Job::new(Arc::clone(&fixture.context), fixture.start_task(1).await);
        let failure = machine::Failure::new(machine::FailureClass::Transient, "cut", "a secret");
        let failed = Call { failure: Some(failure), answer: Some("a secret".into()), ..call(7) };
        job.bill.lock().add(&failed);
        job.bill.lock().note_progress(&call(1));
        let journal = std::fs::read(fixture.temp.path().join("calls")).unwrap();
        let journal = String::from_utf8_lossy(&journal);
        assert!(journal.contains("cut") && !journal.contains("secret"), "{journal}");
        assert_eq!(journaled(&fixture), 2);

        let report = Some(Box::new(Report { calls: vec![failed], ..Report::default() }));
        assert_eq!(job.propose(Timestamp(0), Resolution::Completed("1".into()), report).await, Some(true));
        drop(job);
        assert_eq!(journaled(&fixture), 0);
        fixture.stop().await;
    }
}
