//! What the calls of a job have used, from their beginning until the shard has recorded it.
//!
//! Usually the outcome of the job records it. If the job is stopped or its outcome refused, a task of its own does, and
//! keeps the job's reservations until then.

use std::{future::poll_fn, mem::take, task::Poll, time::Duration};

use consensus::{CallInFlight, Group, ProposeError};
use futures_util::{FutureExt as _, future::BoxFuture};
use machine::{Call, Command, Feature, Outcome, Read as _, Report, TokenDetails, Usage, Work};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// How long to try to record usage outside an outcome. The shard may be changing its leader.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30);
const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);

type Proposed = Result<(Outcome, u64), ProposeError>;

/// The calls of a job.
#[derive(Default)]
pub(crate) struct Bill {
    pub(crate) call: Option<CallInFlight>,
    /// With the budgets of sessions and of the tenant.
    pub(crate) reservations: Vec<Box<dyn Send>>,
    /// The calls that have ended or were stopped, and are not recorded yet.
    pub(crate) unrecorded: Vec<Call>,
    /// Number of calls that are recorded ahead of the outcome. They are the first that were made.
    pub(crate) recorded: usize,
    /// The outcome that is on its way. It has `unrecorded` in its report.
    proposal: Option<BoxFuture<'static, Proposed>>,
}

impl Bill {
    fn note(&mut self, proposed: &Proposed) {
        self.proposal = None;
        // An outcome that may have been applied must not count twice.
        if !matches!(proposed, Ok((Outcome::Refused(_), _)))
            && matches!(proposed, Ok(_) | Err(ProposeError::Unknown))
        {
            self.unrecorded.clear();
        }
    }

    /// Adds a call that was made.
    pub(crate) fn add(&mut self, call: &Call) {
        self.unrecorded.push(call.clone());
    }

    /// Whether it has calls that the shard has not recorded.
    pub(crate) fn is_open(&self) -> bool {
        !self.unrecorded.is_empty()
    }

    /// What the calls have used that the shard has not recorded.
    pub(crate) fn usage(&self) -> Usage {
        total(&self.unrecorded).0
    }

    /// Leaves it to a report to record the calls. Those that are recorded already lose their charges in it.
    pub(crate) fn hand_to(&self, report: &mut Report) {
        if self.recorded > 0 {
            let made = report.calls.iter_mut().filter(|call| call.charge.is_some());
            made.take(self.recorded).for_each(|call| call.charge = None);
            (report.usage, report.token_details) = total(&report.calls);
        }
    }

    /// Records what no outcome has recorded.
    pub(crate) async fn record(mut self, group: Group, Work { session, step, .. }: Work) {
        if let Some(proposal) = self.proposal.take() {
            self.note(&proposal.await);
        }
        if !self.is_open() || !group.latest().shard().has(Feature::StoppedCalls) {
            return;
        }
        let usage = self.usage();
        let command = Command::CountStopped { session, step, calls: take(&mut self.unrecorded) };
        if !count(&group, command.once(session, rand::random(), 0)).await {
            tracing::warn!(%session, ?usage, "cannot count the usage of a stopped call");
        }
    }
}

/// The sum of the charges of calls.
fn total(calls: &[Call]) -> (Usage, TokenDetails) {
    let (mut usage, mut details) = (Usage::default(), TokenDetails::default());
    for charge in calls.iter().filter_map(|call| call.charge) {
        usage += charge.usage;
        details += charge.token_details;
    }
    (usage, details)
}

/// Proposes a command that counts calls, and that applies once however often it is sent. Returns whether it arrived.
pub(crate) async fn count(group: &Group, command: Command) -> bool {
    let propose = async {
        while let Err(error) = group.propose(command.clone()).await {
            if matches!(error, ProposeError::Stopped | ProposeError::NotOwner) {
                return false;
            }
            sleep(REPROPOSE_PAUSE).await;
        }
        true
    };
    timeout(COUNT_TIMEOUT, propose).await == Ok(true)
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
    use std::sync::Arc;

    use ids::Timestamp;
    use machine::{Charge, Resolution};

    use super::*;
    use crate::{fixture::Fixture, job::Job};

    fn call(tokens_in: u64) -> Call {
        let usage = Usage { tokens_in, ..Usage::default() };
        let token_details = TokenDetails { cached: tokens_in, ..TokenDetails::default() };
        Call { charge: Some(Charge { usage, token_details, ..Charge::default() }), ..Call::default() }
    }

    #[test]
    fn calls_that_were_recorded_ahead_have_no_charge_in_the_report() {
        let calls = vec![Call::default(), call(1), call(2), Call::default(), call(4)];
        let (usage, token_details) = total(&calls);
        let mut report = Report { usage, token_details, calls, ..Report::default() };
        Bill { recorded: 2, ..Bill::default() }.hand_to(&mut report);
        let charged: Vec<_> = report.calls.iter().map(|call| call.charge.is_some()).collect();
        assert_eq!(charged, [false, false, false, false, true]);
        assert_eq!((report.usage.tokens_in, report.token_details.cached), (4, 4));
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
}
