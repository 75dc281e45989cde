//! Lists tenants, and changes their quotas and their status.

use std::collections::BTreeSet;

use api::{
    ApiError, Result,
    budgets::TenantBalance,
    error,
    paging::Paging,
    tenants::{COST, QuotaChanges, QuotaUse, TOKENS, TenantList, TenantState},
};
use consensus::Group;
use futures_util::future::try_join_all;
use ids::SessionId;
use machine::{
    Command, Key, Month, OnExceeded, Quota, QuotaLimits, Read, Tally, TallyCursor, TenantBudget,
    TenantStatus, TenantUpdate, limits::NAME_BYTES_MAX, tally_cursor, tenant_rows, tenants_with_tally,
};
use storage::{Latest, View};

use super::{
    Quotas,
    admit::{count_workers, stored_mib},
    deletion::remaining,
    needs_tallies,
};
use crate::{budgets::Tenants, errors, world};

/// Number of tenants that metrics name.
const MEASURED_TENANTS_MAX: usize = 200;

impl Quotas {
    /// One tenant or all that are known, with everything that was acknowledged before. `named` are tenants that are
    /// listed even if nothing is stored of them.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub async fn list(
        &self,
        only: Option<&str>,
        named: BTreeSet<String>,
        paging: &Paging,
    ) -> Result<TenantList> {
        let groups = self.shards.read_all().await?;
        let workers = self.connected_workers().await;
        self.look_for_rows();
        let views: Vec<View<'_>> = groups.iter().map(|group| group.view()).collect();
        let mut names = self.budgets.names(&views, only.map_or(Tenants::All, Tenants::One))?;
        if only.is_none() {
            names.extend(named);
            names.extend(views.iter().flat_map(known_tenants));
            names.extend(views.iter().flat_map(untallied_tenants));
            names.extend(workers.iter().map(|worker| worker.tenant.clone()));
        }
        let (names, next_cursor) = paging.select(names);
        let keys: Vec<Key> = names.iter().cloned().map(Key::Tally).chain([Key::TallyCursor]).collect();
        views.iter().for_each(|view| view.prefetch(&keys));
        let mut tenants = Vec::with_capacity(names.len());
        for balance in self.budgets.read(&views, names.into_iter().collect())? {
            let tenant = balance.tenant.clone();
            let row = self.tenant(&tenant)?;
            let tally = self.complete_tally(groups.iter().copied().zip(&views), &tenant);
            let mut quotas = self.tallied_uses(&tenant, &row.limits, tally)?;
            let (used, limit) = (Some(count_workers(&workers, &tenant)), row.limits.get(Quota::Workers));
            let quota = Quota::Workers.name().into();
            quotas.push(QuotaUse { quota, used, used_elsewhere: None, limit, resets_at: None });
            self.add_other_regions(&tenant, &mut quotas);
            quotas.extend(self.monthly_uses(&balance));
            let remaining = match row.status {
                TenantStatus::Active | TenantStatus::Suspended => Vec::new(),
                TenantStatus::Deleting | TenantStatus::Deleted => remaining(&views, &tenant),
            };
            let since = (row.status != TenantStatus::Active).then(|| row.since.to_string());
            let status = row.status.name().into();
            tenants.push(TenantState { tenant, status, since, quotas, remaining, region: None });
        }
        views.iter().try_for_each(View::check).map_err(errors::storage)?;
        Ok(TenantList { tenants, next_cursor, missing_regions: Vec::new() })
    }

    /// For metrics: the limits that are compared with tallies, of the first tenants that have any.
    ///
    /// # Errors
    ///
    /// A shard cannot be read.
    pub fn measure(&self) -> Result<Vec<(String, Vec<QuotaUse>)>> {
        let mut measured = Vec::new();
        if !self.look_for_rows() && !needs_tallies(&self.defaults) {
            return Ok(measured);
        }
        let groups: Vec<&Group> = self.shards.node().groups().values().collect();
        let views: Vec<Latest<'_>> = groups.iter().map(|group| group.latest()).collect();
        for tenant in views.iter().flat_map(known_tenants).collect::<BTreeSet<_>>() {
            let limits = self.tenant(&tenant)?.limits;
            if needs_tallies(&limits) && measured.len() < MEASURED_TENANTS_MAX {
                let tally = self.complete_tally(groups.iter().copied().zip(&views), &tenant);
                let mut uses = self.tallied_uses(&tenant, &limits, tally)?;
                uses.retain(|quota| quota.limit.is_some());
                self.add_other_regions(&tenant, &mut uses);
                measured.push((tenant, uses));
            }
        }
        views.iter().try_for_each(Latest::check).map_err(errors::storage)?;
        Ok(measured)
    }

    fn tallied_uses(
        &self,
        tenant: &str,
        limits: &QuotaLimits,
        tally: Option<Tally>,
    ) -> Result<Vec<QuotaUse>> {
        let starts =
            limits.get(Quota::StartsPerMinute).map(|limit| self.starts(tenant, limit)).transpose()?;
        let empty_at = starts.filter(|bucket| bucket.used() > 0).map(|bucket| {
            let ms = u64::try_from(bucket.until(0).as_millis()).unwrap_or(u64::MAX);
            self.shards.node().clock().wall().plus_millis(ms).to_string()
        });
        let uses = [
            (Quota::Sessions, tally.map(|tally| tally.sessions), None),
            (Quota::StartsPerMinute, starts.map(|bucket| bucket.used()), empty_at),
            (Quota::StorageMib, tally.map(stored_mib), None),
            (Quota::MemoryRecords, tally.map(|tally| tally.records), None),
        ];
        let uses = uses.map(|(quota, used, resets_at)| QuotaUse {
            quota: quota.name().into(),
            used,
            used_elsewhere: None,
            limit: limits.get(quota),
            resets_at,
        });
        Ok(uses.into())
    }

    fn monthly_uses(&self, balance: &TenantBalance) -> [QuotaUse; 2] {
        let end = Month::containing(self.shards.node().clock().wall()).end();
        let (spent, elsewhere) = (balance.spent, balance.spent_elsewhere);
        [
            (TOKENS, spent.tokens, elsewhere.map(|of| of.tokens), balance.tokens),
            (COST, spent.cost_microusd, elsewhere.map(|of| of.cost_microusd), balance.cost_microusd),
        ]
        .map(|(quota, used, used_elsewhere, limit)| QuotaUse {
            quota: quota.into(),
            used: Some(used),
            used_elsewhere,
            limit,
            resets_at: Some(end.to_string()),
        })
    }

    /// Changes some quotas of a tenant.
    ///
    /// # Errors
    ///
    /// The name is too long, or the change cannot be committed.
    pub async fn set(&self, tenant: &str, changes: QuotaChanges) -> Result<()> {
        self.prepare_change(tenant).await?;
        let QuotaChanges { limits, tokens, cost_microusd } = changes;
        if tokens.is_some() || cost_microusd.is_some() {
            let none = TenantBudget { cost_microusd: 0, tokens: 0, on_exceeded: OnExceeded::Pause };
            let after = |before: Option<TenantBudget>| {
                let mut budget = before.unwrap_or(none);
                budget.tokens = tokens.unwrap_or(budget.tokens);
                budget.cost_microusd = cost_microusd.unwrap_or(budget.cost_microusd);
                Ok((budget.tokens > 0 || budget.cost_microusd > 0).then_some(budget))
            };
            self.budgets.update(tenant, after).await?;
        }
        if limits.is_empty() {
            return Ok(());
        }
        if limits.iter().any(|(_, limit)| *limit > 0) {
            // Not left to the leaders' next poll, so that the quota holds once it is acknowledged.
            let groups = self.shards.node().groups().values();
            try_join_all(groups.map(|group| self.advance_tallies(group))).await?;
        }
        self.update(tenant, TenantUpdate::SetQuotas(limits)).await
    }

    /// Suspends or resumes a tenant, or begins its deletion. `caller` is the tenant that asks.
    ///
    /// # Errors
    ///
    /// The caller would shut itself out, the tenant is being deleted, or the change cannot be committed.
    pub async fn set_status(&self, caller: &str, tenant: &str, status: TenantStatus) -> Result<()> {
        if caller == tenant && status != TenantStatus::Active {
            let detail = format!("{tenant} is the tenant of this request: use a token of another one");
            return Err(ApiError::new(error::CONFLICT, detail));
        }
        self.prepare_change(tenant).await?;
        self.update(tenant, TenantUpdate::SetStatus(status)).await?;
        if status != TenantStatus::Deleting && self.tenant(tenant)?.status == TenantStatus::Deleting {
            let detail = format!("tenant {tenant} is being deleted: wait until its status is `deleted`");
            return Err(ApiError::new(error::CONFLICT, detail));
        }
        Ok(())
    }

    /// Checks the name, and brings this node's replica of the tenants up to date.
    async fn prepare_change(&self, tenant: &str) -> Result<()> {
        if tenant.len() > NAME_BYTES_MAX {
            let detail = format!("tenant: expected at most {NAME_BYTES_MAX} bytes, found {}", tenant.len());
            return Err(ApiError::invalid(detail));
        }
        self.shards.read(self.catalog()?).await
    }

    /// Updates a tenant, and returns once this node acts on that.
    async fn update(&self, tenant: &str, update: TenantUpdate) -> Result<()> {
        let command = Command::Tenant { tenant: tenant.into(), update };
        world::change(&self.shards, || Ok(command.clone())).await?;
        self.look_for_rows();
        Ok(())
    }
}

/// The tenants that have a row or a tally in a shard.
fn known_tenants(view: &impl Read) -> Vec<String> {
    let with_row = tenant_rows(view, usize::MAX).into_iter().map(|(tenant, _)| tenant);
    with_row.chain(tenants_with_tally(view)).collect()
}

/// The tenants that have a session in a shard, unless its tallies name them. Reads one row for each.
fn untallied_tenants(view: &impl Read) -> Vec<String> {
    let mut names = Vec::new();
    if tally_cursor(view) == Some(TallyCursor::End) {
        return names;
    }
    let (mut from, end) = (String::new(), Key::Alert(String::new()));
    while let Some((Key::ByTenant(tenant, ..), _)) =
        view.scan(&Key::ByTenant(from, 0, SessionId::default()), &end, 1).pop()
    {
        from = format!("{tenant}\0");
        names.push(tenant);
    }
    names
}
