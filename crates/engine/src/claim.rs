//! What a step asks of the budgets before it calls a model, and again before it calls the next one of its chain.

use std::{mem::take, pin::pin};

use futures_util::{FutureExt as _, future::BoxFuture};
use machine::{Failure, FailureClass, Feature, Read as _, Usage};
use providers::Supervisor;

use crate::{
    bill::{Bill, without},
    spend::{self, Verdict},
    work::{Job, StepRows},
};

/// The budgets that a call is subject to.
#[derive(Debug, Default)]
pub(crate) struct Claim {
    /// What the call may use.
    pub(crate) estimate: Usage,
    /// Whether the session's own limits or those of its tree are checked.
    is_limited: bool,
    /// The tenant, unless it is known to have no budget.
    tenant: Option<String>,
    /// Whether any of the limits is one of cost.
    pub(crate) needs_price: bool,
}

impl Claim {
    /// Whether there is any.
    pub(crate) fn has_budgets(&self) -> bool {
        self.is_limited || self.tenant.is_some()
    }
}

impl Job {
    /// The claim of the step's calls, without their estimate.
    pub(crate) fn claim(&self, rows: &StepRows<'_>) -> Claim {
        let (session, services) = (rows.session, &self.context.services);
        let budget = spend::budget(services, &session.tenant);
        Claim {
            estimate: Usage::default(),
            is_limited: session.is_guarded() || session.limits.tokens > 0 || session.limits.cost_microusd > 0,
            tenant: (!matches!(budget, Ok(None))).then(|| session.tenant.clone()),
            needs_price: session.limits.cost_microusd > 0
                || session.ancestors(rows.view).iter().any(|(_, row)| row.limits.cost_microusd > 0)
                || matches!(budget, Ok(Some(budget)) if budget.cost_microusd > 0),
        }
    }

    /// Waits until all budgets have room for a call, or one has none left. The bill keeps the reservations.
    pub(crate) async fn reserve(&self, claim: &Claim) -> Verdict {
        let verdict =
            if claim.is_limited { self.reserve_for_session(claim.estimate).await } else { Verdict::Allowed };
        match (verdict, &claim.tenant) {
            (Verdict::Allowed, Some(tenant)) => self.reserve_for_tenant(tenant, claim.estimate).await,
            (verdict, _) => verdict,
        }
    }

    /// Reserves a further call, after others of the same attempt were billed.
    async fn reserve_again(&self, claim: &Claim) -> Verdict {
        let (held, billed) = {
            let bill = self.bill.lock();
            (bill.reservations.len(), bill.unrecorded)
        };
        let mut reserving = pin!(self.reserve(claim));
        // The earlier reservations stand for what was billed.
        if without(billed, claim.estimate) == Usage::default()
            && let Some(verdict) = reserving.as_mut().now_or_never()
        {
            return verdict;
        }
        // A job that waited with its reservations would wait for itself.
        let earlier = {
            let mut bill = self.bill.lock();
            let mut earlier = Bill::default();
            earlier.reservations = bill.reservations.drain(..held).collect();
            (earlier.call, earlier.unrecorded) = (bill.call.take(), take(&mut bill.unrecorded));
            bill.recorded += billed;
            earlier
        };
        // In a task of its own, which finishes even if the job is stopped.
        let _ = tokio::spawn(earlier.record(self.context.group.clone(), self.work.session)).await;
        reserving.await
    }
}

/// Supervises the calls of one attempt, for which a job has reserved its claim.
pub(crate) struct Attempt<'a> {
    pub(crate) job: &'a Job,
    pub(crate) claim: &'a Claim,
}

impl Supervisor for Attempt<'_> {
    fn approve(&self) -> BoxFuture<'_, Result<(), Failure>> {
        let mut bill = self.job.bill.lock();
        if bill.unrecorded == Usage::default() {
            // Another leader can repeat the earlier calls for nothing. After a billed one, the attempt ends here.
            bill.call = None;
        } else if self.claim.has_budgets()
            && self.job.context.group.latest().shard().has(Feature::StoppedCalls)
        {
            return Box::pin(async {
                match self.job.reserve_again(self.claim).await {
                    Verdict::Allowed => Ok(()),
                    Verdict::Stopped(failure) => Err(failure),
                    // This outcome will be refused.
                    Verdict::Withdrawn => {
                        Err(Failure::new(FailureClass::Transient, "withdrawn", String::new()))
                    }
                }
            });
        }
        Box::pin(std::future::ready(Ok(())))
    }

    fn begin(&self) -> bool {
        self.job.try_begin_call()
    }

    fn until_resumed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.job.context.group.until_calls_may_begin())
    }

    fn progressed(&self, usage: Usage) {
        self.job.bill.lock().running = usage;
    }

    fn ended(&self, usage: Usage) {
        let mut bill = self.job.bill.lock();
        bill.running = Usage::default();
        bill.unrecorded += usage;
    }
}
