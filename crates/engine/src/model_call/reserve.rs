//! The second stage: reserves a call with its budgets, and again before each further model of its chain.
//!
//! The sessions of the tree come first, then the budget keys, and then the tenant. The job's bill keeps the
//! reservations until the shard has recorded what the call has used.

use std::{future::ready, pin::pin};

use futures_util::{FutureExt as _, future::BoxFuture};
use ids::SessionId;
use machine::{
    Call, Command, Failure, FailureClass, Feature, KeyBudget, OnExceeded, PauseReason, Read as _,
    SessionUsage, Usage,
};
use providers::Supervisor;

use super::embedding;
use crate::{
    bill::without,
    job::{Job, REPROPOSE_PAUSE, StepRows},
    key_budgets::{self, Refused},
    permits::Permit,
    reservations::{Budget, Denial},
    spend,
};

/// The budgets that a call is subject to.
#[derive(Debug, Default)]
pub(super) struct Claim {
    /// What the call may use.
    pub(super) estimate: Usage,
    /// Whether the session's own limits or those of its tree are checked.
    is_limited: bool,
    /// The tenant, unless it is known to have no budget.
    tenant: Option<String>,
    /// The tenant and the budgets of its keys, if any of them has a limit.
    keys: Option<(String, Vec<KeyBudget>)>,
    /// Whether any of the limits is one of cost.
    pub(super) needs_price: bool,
}

impl Claim {
    /// The claim of the step's calls, without their estimate.
    pub(super) fn read(job: &Job, rows: &StepRows<'_>) -> Self {
        let (session, services) = (rows.session, &job.context.services);
        let budget = spend::budget(&services.groups, &session.tenant);
        let keys = &session.admission.budgets;
        Self {
            estimate: Usage::default(),
            is_limited: session.is_guarded() || session.limits.tokens > 0 || session.limits.cost_microusd > 0,
            tenant: (!matches!(budget, Ok(None))).then(|| session.tenant.clone()),
            keys: keys.iter().any(|key| key.limits.are_set()).then(|| (session.tenant.clone(), keys.clone())),
            needs_price: session.limits.cost_microusd > 0
                || keys.iter().any(|key| key.limits.cost_microusd > 0)
                || session.ancestors(rows.view).iter().any(|(_, row)| row.limits.cost_microusd > 0)
                || matches!(budget, Ok(Some(budget)) if budget.cost_microusd > 0),
        }
    }

    /// Whether the call is subject to any budget.
    pub(super) fn has_budgets(&self) -> bool {
        self.is_limited || self.keys.is_some() || self.tenant.is_some()
    }
}

/// What a budget says about a call.
#[derive(Debug)]
pub(super) enum Verdict {
    /// It may start.
    Allowed,
    /// Its session fails.
    Stopped(Failure),
    /// The machine has the step back, or no longer needs it.
    Withdrawn,
}

/// Reserves the first call of an attempt. Another job may run while this one waits for room.
pub(super) async fn reserve(job: &Job, claim: &Claim, permit: &mut Permit<'_>) -> Verdict {
    if !claim.has_budgets() {
        return Verdict::Allowed;
    }
    permit.released_if_pending(Box::pin(reserve_with_all(job, claim)).as_mut()).await
}

/// Waits until the text of a search may be embedded, if it has to be. `false` if the step is not to go on.
pub(crate) async fn reserve_search(job: &Job, text: &str) -> Result<bool, Failure> {
    let Some(link) = embedding::link(job).filter(|_| !text.trim().is_empty()) else { return Ok(true) };
    let Some(mut claim) = job.read(|rows| Ok(Claim::read(job, rows)))? else { return Ok(false) };
    let router = &job.context.services.router;
    if claim.needs_price {
        router.check_price(&link).map_err(|error| Failure::new(error.class, error.code, error.message))?;
    }
    claim.estimate = router.estimate_embedding(&link, text.len());
    match reserve_with_all(job, &claim).await {
        Verdict::Allowed => job.begin_call().await,
        Verdict::Stopped(failure) => return Err(failure),
        Verdict::Withdrawn => return Ok(false),
    }
    Ok(true)
}

/// Waits until all budgets have room for a call, or one has none left. The bill keeps the reservations.
async fn reserve_with_all(job: &Job, claim: &Claim) -> Verdict {
    if claim.has_budgets() {
        job.context.services.recorder.until_caught_up().await;
    }
    let verdict =
        if claim.is_limited { reserve_for_session(job, claim.estimate).await } else { Verdict::Allowed };
    if let (Verdict::Allowed, Some((tenant, keys))) = (&verdict, &claim.keys) {
        match Box::pin(key_budgets::reserve(job, tenant, keys, claim.estimate)).await {
            Some(Refused::Stopped(failure)) => return Verdict::Stopped(failure),
            Some(Refused::Withdrawn) => return Verdict::Withdrawn,
            None => {}
        }
    }
    match (verdict, &claim.tenant) {
        (Verdict::Allowed, Some(tenant)) => reserve_for_tenant(job, tenant, claim.estimate).await,
        (verdict, _) => verdict,
    }
}

/// Waits until the budgets of the session and its ancestors have room for a call, or one has none left.
async fn reserve_for_session(job: &Job, estimate: Usage) -> Verdict {
    match job.context.reservations.reserve(estimate, || session_budgets(job)).await {
        Ok(reservation) => {
            job.bill.lock().reservations.push(Box::new(reservation));
            Verdict::Allowed
        }
        Err(Denial::Exceeded(reason)) => Verdict::Stopped(reason.failure()),
        Err(Denial::Gone) => Verdict::Withdrawn,
        Err(Denial::Blocked) => {
            // The machine holds the step back, and pauses or fails the session that is at its limit.
            job.redispatch().await;
            Verdict::Withdrawn
        }
    }
}

/// The budgets of the session and its ancestors, as their rows have them now.
fn session_budgets(job: &Job) -> Result<Vec<Budget>, Denial> {
    let budgets = job.read(|rows| {
        let ancestors = rows.session.ancestors(rows.view);
        let (session, unused) = (rows.session, SessionUsage::default());
        if session.is_guarded() && (session.is_blocked(unused) || session.is_blocked_by(&ancestors, unused)) {
            return Ok(Err(Denial::Blocked));
        }
        let all = ancestors.iter().map(|(id, row)| (*id, &**row)).chain([(job.work.session, session)]);
        let limited = all.filter(|(_, row)| row.limits.tokens > 0 || row.limits.cost_microusd > 0);
        Ok(Ok(limited.map(|(id, row)| (id, row.limits, row.total_usage().models)).collect()))
    });
    match budgets {
        Ok(Some(budgets)) => budgets,
        _ if job.is_gone() => Err(Denial::Gone),
        // The rows cannot be read. Under its next dispatch, the step waits until they can.
        _ => Err(Denial::Blocked),
    }
}

/// Waits until the tenant's budget has room for a call, or has none left.
async fn reserve_for_tenant(job: &Job, tenant: &str, estimate: Usage) -> Verdict {
    let (services, group) = (&job.context.services, &job.context.group);
    let (account, shares) = (services.tenants.account(tenant, ""), services.workers.shares());
    let mut reserving = pin!(async {
        let here = account.reserve(estimate, || ready(shares.balance(group, tenant))).await?;
        Box::pin(shares.reserve_call(group, tenant, estimate)).await.map(|in_region| (here, in_region))
    });
    let at_once = reserving.as_mut().now_or_never();
    let has_waited = at_once.is_none();
    let reserved = match at_once {
        Some(reserved) => reserved,
        None => reserving.await,
    };
    match reserved {
        Ok(_) if has_waited && root(job).is_some_and(|(_, is_paused)| is_paused) => {}
        Ok(reservation) => {
            job.bill.lock().reservations.push(Box::new(reservation));
            return Verdict::Allowed;
        }
        Err((OnExceeded::Stop, reason)) => return Verdict::Stopped(reason.failure()),
        Err((OnExceeded::Pause, reason)) => pause_tree(job, reason).await,
    }
    job.redispatch().await;
    Verdict::Withdrawn
}

/// The root of the session's tree, and whether it is paused.
fn root(job: &Job) -> Option<(SessionId, bool)> {
    let root = job.read(|rows| {
        let ancestors = rows.session.superiors(rows.view);
        let (id, row) = ancestors.last().map_or((job.work.session, rows.session), |(id, row)| (*id, &**row));
        Ok((id, row.paused().is_some()))
    });
    root.ok().flatten()
}

/// Pauses the whole tree, so that the inbox lists it once and no parent's time runs out.
async fn pause_tree(job: &Job, reason: PauseReason) {
    while let Some((session, false)) = root(job) {
        let pause = Command::Pause { session, reason: reason.clone() };
        if job.context.group.propose_here(pause).await.is_ok() {
            return;
        }
        tokio::time::sleep(REPROPOSE_PAUSE).await;
    }
}

/// Reserves a further call, after others of the same attempt were billed.
async fn reserve_again(job: &Job, claim: &Claim) -> Verdict {
    let (held, billed) = {
        let bill = job.bill.lock();
        (bill.reservations.len(), bill.usage())
    };
    let mut reserving = pin!(reserve_with_all(job, claim));
    // The earlier reservations stand for what was billed.
    if without(billed, claim.estimate) == Usage::default()
        && let Some(verdict) = reserving.as_mut().now_or_never()
    {
        return verdict;
    }
    // A job that waited with its reservations would wait for itself.
    let earlier = job.bill.lock().split_off(held);
    // In a task of its own, which finishes even if the job is stopped.
    let _ = tokio::spawn(earlier.record()).await;
    reserving.await
}

/// Supervises the calls of one attempt, for which a job has reserved its claim.
pub(super) struct Attempt<'a> {
    pub(super) job: &'a Job,
    pub(super) claim: &'a Claim,
}

impl Supervisor for Attempt<'_> {
    fn approve(&self) -> BoxFuture<'_, Result<(), Failure>> {
        let mut bill = self.job.bill.lock();
        if bill.usage() == Usage::default() {
            // Another leader can repeat the earlier calls for nothing. After a billed one, the attempt ends here.
            bill.call = None;
        } else if self.claim.has_budgets()
            && self.job.context.group.latest().shard().has(Feature::StoppedCalls)
        {
            return Box::pin(async {
                match reserve_again(self.job, self.claim).await {
                    Verdict::Allowed => Ok(()),
                    Verdict::Stopped(failure) => Err(failure),
                    // This outcome will be refused.
                    Verdict::Withdrawn => {
                        Err(Failure::new(FailureClass::Transient, "withdrawn", String::new()))
                    }
                }
            });
        }
        Box::pin(ready(Ok(())))
    }

    fn begin(&self) -> bool {
        self.job.try_begin_call()
    }

    fn until_resumed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.job.context.group.until_calls_may_begin())
    }

    fn progressed(&self, call: &Call) {
        self.job.bill.lock().note_progress(call);
    }

    fn ended(&self, call: &Call) {
        self.job.bill.lock().add(call);
    }
}
