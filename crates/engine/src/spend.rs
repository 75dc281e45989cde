//! Keeps the calls of models within the monthly budgets of their tenants, without a commit.
//!
//! Every node has a replica of every shard, so it adds up what they have counted. To that it adds the estimates of its
//! own calls under way. It does not know those of other nodes, and that is how far a budget can be exceeded.

use std::{pin::pin, sync::Arc, time::Duration};

use consensus::Group;
use futures_util::FutureExt as _;
use hashbrown::HashMap;
use ids::{SessionId, ShardId};
use machine::{
    Command, Failure, Feature, OnExceeded, PauseReason, Read as _, TenantBudget, Usage, paused_tenants,
    tenant_budget,
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use workers::Balance;

use crate::{Services, bill::without, work::Job};

/// How often those who wait for a budget look at it: it may have been raised, or a month may have begun.
const POLL: Duration = Duration::from_millis(500);
/// Pause between the commands that resume the sessions of a shard, so that its other work goes on.
const RESUME_PAUSE: Duration = Duration::from_millis(20);
/// Pause before a command is proposed again.
const REPROPOSE_PAUSE: Duration = Duration::from_millis(50);

/// The calls under way on a node, of the tenants that have a budget.
#[derive(Debug, Default)]
pub struct TenantAccounts(Mutex<HashMap<String, Arc<Account>>>);

#[derive(Debug, Default)]
struct Account {
    /// Held by the call that is next, so that the end of a call wakes one, however many wait.
    turn: tokio::sync::Mutex<()>,
    reserved: Mutex<Usage>,
    settled: Notify,
}

/// The estimate of a call, reserved until this is dropped.
#[derive(Debug)]
struct TenantReservation {
    account: Arc<Account>,
    estimate: Usage,
}

impl Drop for TenantReservation {
    fn drop(&mut self) {
        let mut reserved = self.account.reserved.lock();
        *reserved = without(*reserved, self.estimate);
        self.account.settled.notify_one();
    }
}

/// What a budget says about a call.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// It may start.
    Allowed,
    /// Its session fails.
    Stopped(Failure),
    /// The machine has the step back, or no longer needs it.
    Withdrawn,
}

impl Account {
    /// Waits until spent and reserved together are below the budget, or until the spend alone has reached it.
    async fn reserve(
        self: &Arc<Self>,
        estimate: Usage,
        read: impl Fn() -> Result<Balance, storage::Error>,
    ) -> Result<Option<TenantReservation>, (OnExceeded, PauseReason)> {
        let _turn = self.turn.lock().await;
        loop {
            // Before the rows, so that a call that ends meanwhile counts twice instead of not at all.
            let mut total = *self.reserved.lock();
            match read() {
                Ok(None) => return Ok(None),
                Ok(Some((budget, spent))) => {
                    if let Some(reason) = budget.exceeded_by(spent) {
                        return Err((budget.on_exceeded, reason));
                    }
                    total += spent;
                    if budget.exceeded_by(total).is_none() {
                        *self.reserved.lock() += estimate;
                        return Ok(Some(TenantReservation { account: Arc::clone(self), estimate }));
                    }
                }
                Err(error) => tracing::error!(%error, "cannot read the budget of a tenant; retrying"),
            }
            let _ = timeout(POLL, self.settled.notified()).await;
        }
    }
}

/// The budget of a tenant, as this node has it.
pub(crate) fn budget(services: &Services, tenant: &str) -> Result<Option<TenantBudget>, storage::Error> {
    let Some(catalog) = services.groups.get(&ShardId(0)) else { return Ok(None) };
    let view = catalog.latest();
    let budget = tenant_budget(&view, tenant);
    view.check().map(|()| budget)
}

fn balance(services: &Services, led: &Group, tenant: &str) -> Result<Balance, storage::Error> {
    workers::balance((&services.groups, &services.clock), led, tenant)
}

impl Job {
    /// Waits until the tenant's budget has room for a call, or has none left.
    pub(crate) async fn reserve_for_tenant(&self, tenant: &str, estimate: Usage) -> Verdict {
        let (services, group) = (&self.context.services, &self.context.group);
        // `finalize` raises one shard after another, so the catalog can have a budget before this one can pause.
        if !group.latest().shard().has(Feature::TenantBudgets) {
            return Verdict::Allowed;
        }
        let account = Arc::clone(services.tenants.0.lock().entry(tenant.to_owned()).or_default());
        let mut reserve = pin!(account.reserve(estimate, || balance(services, group, tenant)));
        let at_once = reserve.as_mut().now_or_never();
        let has_waited = at_once.is_none();
        let reserved = match at_once {
            Some(reserved) => reserved,
            None => reserve.await,
        };
        match reserved {
            Ok(_) if has_waited && self.root().is_some_and(|(_, is_paused)| is_paused) => {}
            Ok(reservation) => {
                self.bill.lock().reservations.push(Box::new(reservation));
                return Verdict::Allowed;
            }
            Err((OnExceeded::Stop, reason)) => return Verdict::Stopped(reason.failure()),
            Err((OnExceeded::Pause, reason)) => self.pause_tree(reason).await,
        }
        while !workers::redispatch(group, &[self.work]).await {}
        Verdict::Withdrawn
    }

    /// The root of the session's tree, and whether it is paused.
    fn root(&self) -> Option<(SessionId, bool)> {
        let root = self.read(|rows| {
            let ancestors = rows.session.superiors(rows.view);
            let (id, row) =
                ancestors.last().map_or((self.work.session, rows.session), |(id, row)| (*id, &**row));
            Ok((id, row.paused().is_some()))
        });
        root.ok().flatten()
    }

    /// Pauses the whole tree, so that the inbox lists it once and no parent's time runs out.
    async fn pause_tree(&self, reason: PauseReason) {
        while let Some((session, false)) = self.root() {
            let pause = Command::Pause { session, reason: reason.clone() };
            if self.context.group.propose_here(pause).await.is_ok() {
                return;
            }
            sleep(REPROPOSE_PAUSE).await;
        }
    }
}

/// Resumes the sessions of a shard whose tenant's budget no longer pauses them, whenever this node leads it.
pub(crate) async fn resume_paused(group: Group, services: Services) {
    loop {
        let tenants = if group.is_leader() { paused_tenants(&group.latest()) } else { Vec::new() };
        let mut pause = POLL;
        for tenant in tenants {
            // After a change to `stop`, they go on to fail.
            let may_go_on = balance(&services, &group, &tenant).is_ok_and(|balance| {
                balance.is_none_or(|(budget, spent)| {
                    budget.on_exceeded == OnExceeded::Stop || budget.exceeded_by(spent).is_none()
                })
            });
            if may_go_on && group.propose_here(Command::ResumeTenant { tenant }).await.is_ok() {
                pause = RESUME_PAUSE;
            }
        }
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_wait_for_those_under_way_and_end_at_the_budget() {
        let tokens = |tokens_out| Usage { tokens_out, ..Usage::default() };
        let budget = TenantBudget { cost_microusd: 0, tokens: 100, on_exceeded: OnExceeded::Pause };
        let (account, spent) = (Arc::new(Account::default()), Mutex::new(30));
        let reserve = || account.reserve(tokens(40), || Ok(Some((budget, tokens(*spent.lock())))));
        let (first, second) = (reserve().await.unwrap(), reserve().await.unwrap());
        let mut third = pin!(reserve());
        assert!(timeout(POLL * 4, third.as_mut()).await.is_err(), "110 tokens are spent or reserved");
        drop(first);
        assert!(third.await.unwrap().is_some());
        *spent.lock() = 100;
        drop(second);
        assert_eq!(reserve().await.unwrap_err().1.code, PauseReason::TENANT_TOKENS);
        assert_eq!(*account.reserved.lock(), Usage::default());
    }
}
