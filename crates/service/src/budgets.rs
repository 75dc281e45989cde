//! What tenants have spent on models, and their monthly budgets. The engine enforces those.

use std::{collections::BTreeSet, sync::Arc};

use api::{
    ApiError, Result,
    budgets::{BudgetList, SetBudgetRequest, TenantBalance},
    error,
    paging::Paging,
};
use consensus::Group;
use ids::ShardId;
use machine::{
    Command, Key, Month, Read, TenantBudget, TenantRow, Usage, limits::NAME_BYTES_MAX, read_tenant,
    tenant_budget, tenant_ranges, tenant_spend, tenants_with_budget, tenants_with_spend,
};
use shares::Shares;
use storage::{Latest, View};

use crate::{budget_keys::BudgetKeys, errors, shards::Shards, world};

/// Which tenants to list.
#[derive(Debug, Clone, Copy)]
pub enum Tenants<'a> {
    /// This one, whatever it has.
    One(&'a str),
    /// Those that have a budget.
    WithBudget,
    /// Those that have a budget, or have spent something in this month or the one before.
    All,
}

/// Lists and sets the budgets of tenants.
#[derive(Debug)]
pub struct Budgets {
    shards: Shards,
    shares: Arc<Shares>,
}

impl Budgets {
    /// Creates the service.
    #[must_use]
    pub fn new(shards: Shards, shares: Arc<Shares>) -> Self {
        Self { shards, shares }
    }

    /// The budgets within tenants.
    #[must_use]
    pub fn keys(&self) -> BudgetKeys {
        BudgetKeys { shards: self.shards.clone(), shares: Arc::clone(&self.shares) }
    }

    /// Refuses a name under which nothing is stored. Its budget would limit nobody, and look like a customer's.
    ///
    /// # Errors
    ///
    /// There is no such tenant, or a shard cannot be read.
    pub async fn check_exists(&self, tenant: &str) -> Result<()> {
        let views: Vec<_> = self.shards.read_all().await?.into_iter().map(Group::view).collect();
        let exists = views.iter().any(|view| {
            tenant_budget(view, tenant).is_some()
                || read_tenant(view, tenant) != TenantRow::default()
                || tenant_ranges(tenant)
                    .iter()
                    .any(|(_, keys)| !view.scan(&keys.start, &keys.end, 1).is_empty())
        });
        views.iter().try_for_each(View::check).map_err(errors::storage)?;
        if exists {
            return Ok(());
        }
        let detail = format!(
            "there is no tenant {tenant:?}: for a new one, create its token first. For the budget of a customer, set \
             `limits.per` in the workflow, or `budget_key` in the start"
        );
        Err(ApiError::new(error::NOT_FOUND, detail))
    }

    /// Lists spend and budgets, with everything that was acknowledged before.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub async fn list(&self, tenants: Tenants<'_>, paging: &Paging) -> Result<BudgetList> {
        let views: Vec<_> = self.shards.read_all().await?.into_iter().map(Group::view).collect();
        let (names, next_cursor) = paging.select(self.names(&views, tenants)?);
        let budgets = self.read(&views, names.into_iter().collect())?;
        Ok(BudgetList { budgets, next_cursor, missing_regions: Vec::new() })
    }

    /// Spend and budgets as this node has them, with what it has heard of other regions.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub fn local(&self, tenants: Tenants<'_>) -> Result<Vec<TenantBalance>> {
        let views: Vec<_> = self.shards.node().groups().values().map(Group::latest).collect();
        let balances = self.add_up(&views, self.names(&views, tenants)?, self.month())?;
        views.iter().try_for_each(Latest::check).map_err(errors::storage)?;
        Ok(balances)
    }

    /// The balances of these tenants in the views of all shards. Checks the views.
    pub(crate) fn read(&self, views: &[View<'_>], names: BTreeSet<String>) -> Result<Vec<TenantBalance>> {
        let month = self.month();
        let keys_of =
            |tenant: &String| [month, month.previous()].map(|month| Key::Spend(month, tenant.clone()));
        let keys: Vec<Key> = names.iter().flat_map(keys_of).collect();
        views.iter().for_each(|view| view.prefetch(&keys));
        let balances = self.add_up(views, names, month)?;
        views.iter().try_for_each(View::check).map_err(errors::storage)?;
        Ok(balances)
    }

    fn month(&self) -> Month {
        Month::containing(self.shards.node().clock().wall())
    }

    /// The names of some tenants. The caller has to check the views.
    pub(crate) fn names(&self, views: &[impl Read], tenants: Tenants<'_>) -> Result<BTreeSet<String>> {
        let (catalog, month) = (self.shards.group(ShardId(0))?.latest(), self.month());
        let names = match tenants {
            Tenants::One(tenant) => [tenant.to_owned()].into(),
            Tenants::WithBudget => tenants_with_budget(&catalog).into_iter().collect(),
            Tenants::All => {
                let spending = views.iter().flat_map(|view| tenants_with_spend(view, month));
                spending.chain(tenants_with_budget(&catalog)).collect()
            }
        };
        catalog.check().map(|()| names).map_err(errors::storage)
    }

    fn add_up(
        &self,
        views: &[impl Read],
        names: BTreeSet<String>,
        month: Month,
    ) -> Result<Vec<TenantBalance>> {
        let catalog = self.shards.group(ShardId(0))?.latest();
        let balance = |tenant: String| {
            let [mut spent, before] = [month, month.previous()].map(|month| {
                let mut sum = Usage::default();
                for view in views {
                    sum += tenant_spend(view, month, &tenant);
                }
                sum
            });
            let budget = tenant_budget(&catalog, &tenant);
            let elsewhere = self.shares.spent_elsewhere(month, &tenant);
            spent += elsewhere.unwrap_or_default();
            TenantBalance {
                tenant,
                month: month.to_string(),
                spent: spent.into(),
                spent_elsewhere: elsewhere.map(Into::into),
                spent_last_month: before.into(),
                cost_microusd: budget.map(|budget| budget.cost_microusd).filter(|limit| *limit > 0),
                tokens: budget.map(|budget| budget.tokens).filter(|limit| *limit > 0),
                on_exceeded: budget.map(|budget| budget.on_exceeded.name().to_owned()),
                exceeded: budget.is_some_and(|budget| budget.exceeded_by(spent).is_some()),
                region: None,
            }
        };
        let balances = names.into_iter().map(balance).collect();
        catalog.check().map(|()| balances).map_err(errors::storage)
    }

    /// Changes what a request names of the budget of a tenant.
    ///
    /// # Errors
    ///
    /// The request is invalid, or the change cannot be committed.
    pub async fn change(&self, tenant: String, request: &SetBudgetRequest) -> Result<()> {
        self.update(&tenant, |before| request.budget(before).map(Some)).await
    }

    /// Sets the budget of a tenant, or removes it.
    ///
    /// # Errors
    ///
    /// The name is too long, or the change cannot be committed.
    pub async fn set(&self, tenant: String, budget: Option<TenantBudget>) -> Result<()> {
        self.update(&tenant, |_| Ok(budget)).await
    }

    /// Replaces the budget of a tenant with what `after` makes of it.
    pub(crate) async fn update(
        &self,
        tenant: &str,
        after: impl Fn(Option<TenantBudget>) -> Result<Option<TenantBudget>>,
    ) -> Result<()> {
        if tenant.len() > NAME_BYTES_MAX {
            let detail = format!("tenant: expected at most {NAME_BYTES_MAX} bytes, found {}", tenant.len());
            return Err(ApiError::invalid(detail));
        }
        let catalog = self.shards.group(ShardId(0))?;
        let command = || {
            let view = catalog.latest();
            let before = tenant_budget(&view, tenant);
            view.check().map_err(errors::storage)?;
            Ok(Command::LimitTenant { tenant: tenant.into(), budget: after(before)? })
        };
        world::change(&self.shards, command).await
    }
}
