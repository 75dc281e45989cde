//! Keeps the calls of models within the monthly budgets of their tenants, without a commit.
//!
//! A node adds up what all shards have counted, from its replicas and from the summaries of the others. To that it adds
//! the estimates of its own calls under way. It knows neither those of other nodes nor what has ended since a summary,
//! and that is how far a budget can be exceeded.
//! In a world, a call also needs room in its region's share of the budget.

use std::{sync::Arc, time::Duration};

use consensus::{Group, Groups};
use hashbrown::HashMap;
use ids::ShardId;
use machine::{Command, OnExceeded, PauseReason, TenantBudget, Usage, paused_tenants, tenant_budget};
use parking_lot::Mutex;
use shares::{Balance, Shares};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::bill::without;

/// How often those who wait for a budget look at it: it may have been raised, or a month may have begun.
const POLL: Duration = Duration::from_millis(500);
/// Pause between the commands that resume the sessions of a shard, so that its other work goes on.
const RESUME_PAUSE: Duration = Duration::from_millis(20);

/// The calls under way on a node, by tenant and budget key. The key of the tenant's own budget is empty.
#[derive(Debug, Default)]
pub struct TenantAccounts(Mutex<HashMap<(String, String), Arc<Account>>>);

impl TenantAccounts {
    pub(crate) fn account(&self, tenant: &str, key: &str) -> Arc<Account> {
        let mut accounts = self.0.lock();
        // Before the map grows, so that it keeps no more than the calls under way need.
        if accounts.len() == accounts.capacity() {
            accounts.retain(|_, account| Arc::strong_count(account) > 1);
        }
        Arc::clone(accounts.entry((tenant.to_owned(), key.to_owned())).or_default())
    }
}

/// The calls under way of one tenant or key.
#[derive(Debug, Default)]
pub(crate) struct Account {
    /// Held by the call that is next, so that the end of a call wakes one, however many wait.
    turn: tokio::sync::Mutex<()>,
    reserved: Mutex<Usage>,
    settled: Notify,
}

/// The estimate of a call, reserved until this is dropped.
#[derive(Debug)]
pub(crate) struct TenantReservation {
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

impl Account {
    /// Waits until spent and reserved together are below the budget, or until the spend alone has reached it.
    pub(crate) async fn reserve<F: Future<Output = Result<Balance, storage::Error>>>(
        self: &Arc<Self>,
        estimate: Usage,
        read: impl Fn() -> F,
    ) -> Result<Option<TenantReservation>, (OnExceeded, PauseReason)> {
        let _turn = self.turn.lock().await;
        loop {
            // Before the rows, so that a call that ends meanwhile counts twice instead of not at all.
            let mut total = *self.reserved.lock();
            match read().await {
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
                Err(error) => tracing::error!(%error, "cannot read a budget; retrying"),
            }
            let _ = timeout(POLL, self.settled.notified()).await;
        }
    }
}

/// The budget of a tenant, as this node has it.
pub(crate) fn budget(groups: &Groups, tenant: &str) -> Result<Option<TenantBudget>, storage::Error> {
    let Some(catalog) = groups.get(&ShardId(0)) else { return Ok(None) };
    let view = catalog.latest();
    let budget = tenant_budget(&view, tenant);
    view.check().map(|()| budget)
}

/// Resumes the sessions of a shard whose tenant's budget no longer pauses them, whenever this node leads it.
pub(crate) async fn resume_paused(group: Group, shares: Arc<Shares>) {
    loop {
        let tenants = if group.is_leader() { paused_tenants(&group.latest()) } else { Vec::new() };
        let mut pause = POLL;
        for tenant in tenants {
            // After a change to `stop`, they go on to fail.
            let may_go_on = shares.balance(&group, &tenant).is_ok_and(|balance| {
                balance.is_none_or(|(budget, spent)| {
                    budget.on_exceeded == OnExceeded::Stop
                        || budget.exceeded_by(spent).is_none() && shares.knows_spend(&group, &tenant)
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
    use std::{future::ready, pin::pin};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn calls_wait_for_those_under_way_and_end_at_the_budget() {
        let tokens = |tokens_out| Usage { tokens_out, ..Usage::default() };
        let budget = TenantBudget { cost_microusd: 0, tokens: 100, on_exceeded: OnExceeded::Pause };
        let (account, spent) = (Arc::new(Account::default()), Mutex::new(30));
        let reserve = || account.reserve(tokens(40), || ready(Ok(Some((budget, tokens(*spent.lock()))))));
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

    #[test]
    fn only_accounts_in_use_are_kept() {
        let accounts = TenantAccounts::default();
        let used = accounts.account("t", "used");
        (0..10_000).for_each(|number| drop(accounts.account("t", &number.to_string())));
        assert!(accounts.0.lock().len() < 100 && Arc::ptr_eq(&used, &accounts.account("t", "used")));
    }
}
