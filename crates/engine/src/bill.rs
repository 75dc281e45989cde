//! What the calls of a job have used, from their beginning until the shard has recorded it.
//!
//! Usually the outcome of the job records it. If the job is stopped or its outcome refused, a task of its own does, and
//! keeps the job's reservations until then.

use std::{future::poll_fn, task::Poll, time::Duration};

use consensus::{CallInFlight, Group, ProposeError};
use futures_util::{FutureExt as _, future::BoxFuture};
use ids::SessionId;
use machine::{Command, Feature, Outcome, Read as _, Report, Usage};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// How long to try to record the usage of a stopped call. The shard may be changing its leader.
const COUNT_TIMEOUT: Duration = Duration::from_secs(30);
const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);

type Proposed = Result<(Outcome, u64), ProposeError>;

/// The calls of a job.
#[derive(Default)]
pub(crate) struct Bill {
    pub(crate) call: Option<CallInFlight>,
    /// With the budgets of sessions and of the tenant.
    pub(crate) reservations: Vec<Box<dyn Send>>,
    /// What the calls that have ended have used, and is not recorded yet.
    pub(crate) unrecorded: Usage,
    /// What the call in flight has used so far.
    pub(crate) running: Usage,
    /// What is recorded ahead of the outcome.
    pub(crate) recorded: Usage,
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
            self.unrecorded = Usage::default();
        }
    }

    /// Whether it has usage that the shard has not recorded.
    pub(crate) fn is_open(&self) -> bool {
        [self.unrecorded, self.running] != [Usage::default(); 2]
    }

    /// Leaves it to a report to record the usage.
    pub(crate) fn hand_to(&mut self, report: &mut Report) {
        report.usage = without(report.usage, self.recorded);
        (self.unrecorded, self.running) = (report.usage, Usage::default());
    }

    /// Records what no outcome has recorded.
    pub(crate) async fn record(mut self, group: Group, session: SessionId) {
        if let Some(proposal) = self.proposal.take() {
            self.note(&proposal.await);
        }
        let mut usage = self.unrecorded;
        usage += self.running;
        if usage == Usage::default() || !group.latest().shard().has(Feature::StoppedCalls) {
            return;
        }
        let command = Command::CountStopped { session, usage }.once(session, rand::random(), 0);
        let propose = async {
            while let Err(error) = group.propose(command.clone()).await {
                if matches!(error, ProposeError::Stopped | ProposeError::NotOwner) {
                    return false;
                }
                sleep(REPROPOSE_PAUSE).await;
            }
            true
        };
        if timeout(COUNT_TIMEOUT, propose).await != Ok(true) {
            tracing::warn!(%session, ?usage, "cannot count the usage of a stopped call");
        }
    }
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
    use machine::Resolution;

    use super::*;
    use crate::{fixture::Fixture, job::Job};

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
            let report = Some(Box::new(Report { usage, ..Report::default() }));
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
