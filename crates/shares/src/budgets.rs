//! The monthly budgets of tenants, which both the engines and the leaders of workers' tasks enforce.

use consensus::Group;
use machine::{
    Month, OnExceeded, PauseReason, TenantBudget, Usage, tenant_budget, tenant_spend, tenants_with_budget,
};

use crate::{
    account::{Ask, Taken},
    handle::Shares,
    resource::{Kind, Meter, NotReady, Reading, Resource},
};

/// A tenant's budget with what it has spent; `None` if it has none.
pub type Balance = Option<(TenantBudget, Usage)>;

impl Shares {
    /// The balance in the month in which the shard `led` counts now, with what is known of other regions.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub fn balance(&self, led: &Group, tenant: &str) -> Result<Balance, storage::Error> {
        let Some(budget) = self.budget(tenant)? else { return Ok(None) };
        let month = self.month(led);
        let mut spent = self.spent_here(month, tenant)?;
        spent += self.spent_elsewhere(month, tenant).unwrap_or_default();
        Ok(Some((budget, spent)))
    }

    /// Whether [`Shares::balance`] has the spend of all regions that count. A node that has just begun to act lacks it.
    #[must_use]
    pub fn knows_spend(&self, led: &Group, tenant: &str) -> bool {
        !self.are_in_effect()
            || self.budgeted(self.month(led), tenant).all(|resource| self.elsewhere(&resource).is_some())
    }

    /// What other regions have spent of the limits that a tenant has, with all tokens as `tokens_in`. `None` if limits
    /// count in each region.
    #[must_use]
    pub fn spent_elsewhere(&self, month: Month, tenant: &str) -> Option<Usage> {
        let of = |kind: Kind| self.elsewhere(&kind.of(tenant)).unwrap_or(0);
        self.are_in_effect().then(|| Usage {
            tokens_in: of(Kind::Tokens(month)),
            tokens_out: 0,
            cost_microusd: of(Kind::Cost(month)),
        })
    }

    /// Waits until the region's share of a budget has room for a call, and reserves its estimate.
    ///
    /// # Errors
    ///
    /// The regions together have spent the budget.
    pub async fn reserve_call(
        &self,
        led: &Group,
        tenant: &str,
        estimate: Usage,
    ) -> Result<Vec<Taken>, (OnExceeded, PauseReason)> {
        while self.are_in_effect() {
            let ask = |resource: Resource| {
                let amount = amount(&resource.kind, estimate).max(1);
                Ask { resource, need: 1, amount }
            };
            let asks: Vec<Ask> = self.budgeted(self.month(led), tenant).map(ask).collect();
            if let Ok(taken) = self.take(&Spend(self), &asks).await {
                return Ok(taken);
            }
            if let Ok(Some((budget, spent))) = self.balance(led, tenant)
                && let Some(reason) = budget.exceeded_by(spent)
            {
                return Err((budget.on_exceeded, reason));
            }
            // The budget has just been raised, or a month has begun.
            tokio::task::yield_now().await;
        }
        Ok(Vec::new())
    }

    fn month(&self, led: &Group) -> Month {
        Month::containing(led.now().unwrap_or_else(|| self.clock.wall()))
    }

    fn budget(&self, tenant: &str) -> Result<Option<TenantBudget>, storage::Error> {
        let Some(catalog) = self.catalog().map(Group::latest) else { return Ok(None) };
        let budget = tenant_budget(&catalog, tenant);
        catalog.check().map(|()| budget)
    }

    /// The resources that a tenant's budget limits; all if it cannot be read.
    fn budgeted(&self, month: Month, tenant: &str) -> impl Iterator<Item = Resource> {
        let budget = self.budget(tenant);
        let is_limited = move |kind: &Kind| match &budget {
            Ok(budget) => budget.is_some_and(|budget| limit(kind, budget) > 0),
            Err(_) => true,
        };
        [Kind::Tokens(month), Kind::Cost(month)]
            .into_iter()
            .filter(is_limited)
            .map(move |kind| kind.of(tenant))
    }

    fn spent_here(&self, month: Month, tenant: &str) -> Result<Usage, storage::Error> {
        let mut spent = Usage::default();
        for group in self.groups.values() {
            let view = group.latest();
            spent += tenant_spend(&view, month, tenant);
            view.check()?;
        }
        Ok(spent)
    }
}

fn amount(kind: &Kind, usage: Usage) -> u64 {
    if matches!(kind, Kind::Cost(_)) {
        usage.cost_microusd
    } else {
        usage.tokens_in.saturating_add(usage.tokens_out)
    }
}

fn limit(kind: &Kind, budget: TenantBudget) -> u64 {
    if matches!(kind, Kind::Cost(_)) { budget.cost_microusd } else { budget.tokens }
}

/// The meter of budgets.
pub(crate) struct Spend<'a>(pub(crate) &'a Shares);

impl Meter for Spend<'_> {
    fn limited(&self) -> Vec<Resource> {
        let tenants = self.0.catalog().map(|catalog| tenants_with_budget(&catalog.latest()));
        let month = Month::containing(self.0.clock.wall());
        tenants.iter().flatten().flat_map(|tenant| self.0.budgeted(month, tenant)).collect()
    }

    fn read(&self, Resource { tenant, kind }: &Resource) -> Result<Option<Reading>, NotReady> {
        let (Kind::Tokens(month) | Kind::Cost(month)) = kind else { return Ok(None) };
        let budget = self.0.budget(tenant).map_err(|_| NotReady)?;
        let Some(limit) = budget.map(|budget| limit(kind, budget)).filter(|limit| *limit > 0) else {
            return Ok(None);
        };
        let spent = self.0.spent_here(*month, tenant).map_err(|_| NotReady)?;
        Ok(Some(Reading::of_region(limit, amount(kind, spent))))
    }
}
