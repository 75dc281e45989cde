//! Decides whether a tenant may make a request, or add a session, records or a worker.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::{ApiError, Operation, Result, error, operations::Retry};
use consensus::Group;
use ids::Timestamp;
use machine::{Key, MemoryUpdate, Quota, QuotaLimits, Read as _, Tally, TenantRow, TenantStatus};
use shares::Taken;
use tokio::sync::OwnedMutexGuard;
use workers::WorkerEntry;

use super::{
    Quotas,
    account::{Reservation, Used},
    bucket::Bucket,
    needs_tallies, refusal,
};
use crate::errors;

/// How long the count of workers waits for another node. Those of a silent one are on their way to the others.
const WORKERS_TIMEOUT: Duration = Duration::from_millis(500);

impl Quotas {
    /// Checks that the status of a tenant allows an operation on its data.
    ///
    /// # Errors
    ///
    /// The tenant is suspended or deleted.
    pub fn check_status(&self, tenant: &str, operation: Operation) -> Result<()> {
        let row = self.tenant(tenant)?;
        if row.status == TenantStatus::Suspended && is_allowed_in_suspension(operation) {
            return Ok(());
        }
        check_active(tenant, &row)
    }

    /// When a tenant was suspended, if it is.
    ///
    /// # Errors
    ///
    /// The catalog cannot be read.
    pub fn suspended_at(&self, tenant: &str) -> Result<Option<Timestamp>> {
        let row = self.tenant(tenant)?;
        Ok((row.status == TenantStatus::Suspended).then_some(row.since))
    }

    /// Checks that a tenant may get a token. One that outlasted a deletion would admit to the next tenant of that name.
    ///
    /// # Errors
    ///
    /// The tenant is deleted, or being deleted.
    pub fn admit_token(&self, tenant: &str) -> Result<()> {
        if matches!(self.tenant(tenant)?.status, TenantStatus::Active | TenantStatus::Suspended) {
            return Ok(());
        }
        let detail = format!("tenant: {tenant} was deleted; `orchestra tenants resume` frees its name");
        Err(ApiError::new(error::CONFLICT, detail))
    }

    /// Reserves room for a session that a client or a schedule starts.
    pub(crate) async fn admit_session(&self, tenant: &str) -> Result<Reservation> {
        let row = self.tenant(tenant)?;
        check_active(tenant, &row)?;
        self.reserve_session(tenant, &row.limits).await
    }

    /// Reserves room for a child, without which a suspended tenant could not finish its sessions.
    pub(crate) async fn admit_child(&self, tenant: &str) -> Result<Reservation> {
        self.reserve_session(tenant, &self.tenant(tenant)?.limits).await
    }

    async fn reserve_session(&self, tenant: &str, limits: &QuotaLimits) -> Result<Reservation> {
        if !needs_tallies(limits) {
            return Ok(Reservation::default());
        }
        let in_region = Box::pin(self.take_session(tenant, limits)).await?;
        if !in_region.is_empty() {
            return Ok(Reservation::in_region(in_region));
        }
        let amount = Tally { sessions: 1, ..Tally::default() };
        self.reserve(tenant, amount, |state, Used { seen, total }| {
            check_storage(limits, total)?;
            if let Some(limit) = limits.get(Quota::Sessions).filter(|limit| total.sessions >= *limit) {
                return Err(refusal::sessions((total.sessions, limit)));
            }
            let Some(limit) = limits.get(Quota::StartsPerMinute) else { return Ok(()) };
            // The bucket would count starts twice if it were filled from sources of different ages.
            let bucket = state.starts(limit, seen, self.starts_elsewhere(tenant));
            let unseen = total.started.saturating_sub(seen.started);
            let used = bucket.used() + unseen;
            if used >= limit {
                return Err(refusal::starts((used, limit), bucket.until((limit - 1).saturating_sub(unseen))));
            }
            Ok(())
        })
        .await
    }

    /// The recent starts of a tenant that has this limit.
    pub(super) fn starts(&self, tenant: &str, per_minute: u64) -> Result<Bucket> {
        let account = self.account(tenant);
        let mut state = account.state.lock();
        Ok(state.starts(per_minute, self.tally(tenant)?, self.starts_elsewhere(tenant)))
    }

    /// Reserves room for the records that an update adds to a namespace in this shard.
    pub(crate) async fn admit_update(
        &self,
        group: &Group,
        (tenant, name): (&str, &str),
        update: &MemoryUpdate,
    ) -> Result<Reservation> {
        if !needs_tallies(&self.tenant(tenant)?.limits) {
            return Ok(Reservation::default());
        }
        let mut keys: BTreeSet<&String> = match update {
            MemoryUpdate::Write { records, .. } => records.iter().map(|record| &record.key).collect(),
            MemoryUpdate::Copy { records } => records.iter().map(|(key, _)| key).collect(),
            MemoryUpdate::Configure(_)
            | MemoryUpdate::Remove { .. }
            | MemoryUpdate::Embed { .. }
            | MemoryUpdate::Delete => return Ok(Reservation::default()),
        };
        {
            let view = group.latest();
            if let Some((id, _)) = machine::namespace(&view, tenant, name) {
                view.prefetch(&keys.iter().map(|key| Key::Memory(id, (*key).clone())).collect::<Vec<_>>());
                keys.retain(|key| view.get(&Key::Memory(id, (*key).clone())).is_none());
            }
            view.check().map_err(errors::storage)?;
        }
        self.admit_records(tenant, keys.len() as u64).await
    }

    /// Reserves room for a write that adds this many records.
    pub(crate) async fn admit_records(&self, tenant: &str, records: u64) -> Result<Reservation> {
        let limits = self.tenant(tenant)?.limits;
        if !needs_tallies(&limits) {
            return Ok(Reservation::default());
        }
        let in_region = Box::pin(self.take_records(tenant, &limits, records)).await?;
        if !in_region.is_empty() {
            return Ok(Reservation::in_region(in_region));
        }
        self.reserve(tenant, Tally { records, ..Tally::default() }, |_, Used { total, .. }| {
            check_storage(&limits, total)?;
            let is_exceeded = |limit: &u64| records > 0 && total.records + records > *limit;
            let exceeded = limits.get(Quota::MemoryRecords).filter(is_exceeded);
            exceeded.map_or(Ok(()), |limit| Err(refusal::records((total.records, limit), records)))
        })
        .await
    }

    /// Checks that a tenant may connect this run of a worker. Keep the result until it is connected.
    ///
    /// # Errors
    ///
    /// The tenant has as many other workers as it may.
    pub async fn admit_worker(
        &self,
        tenant: &str,
        instance: &str,
    ) -> Result<Option<(OwnedMutexGuard<()>, Vec<Taken>)>> {
        let Some(limit) = self.tenant(tenant)?.limits.get(Quota::Workers) else { return Ok(None) };
        let turn = Arc::clone(&self.account(tenant).connecting).lock_owned().await;
        let connected = self.connected_workers().await;
        let used = count_workers(&connected, tenant);
        // Its node may not have noticed yet that its last connection has ended.
        let is_back = connected.iter().any(|worker| worker.tenant == tenant && worker.instance == instance);
        if is_back {
            return Ok(Some((turn, Vec::new())));
        }
        let in_region = self.take_worker(tenant, used).await?;
        if used >= limit {
            return Err(refusal::workers((used, limit)));
        }
        Ok(Some((turn, in_region)))
    }

    /// The workers of all tenants, at the nodes that respond.
    pub(super) async fn connected_workers(&self) -> Vec<WorkerEntry> {
        let listings = self.workers.list_within(WORKERS_TIMEOUT).await;
        listings.into_iter().flat_map(|(_, listing)| listing.workers).collect()
    }
}

/// Counts each worker of a tenant once, even if two nodes list it.
pub(super) fn count_workers(connected: &[WorkerEntry], tenant: &str) -> u64 {
    let own = connected.iter().filter(|worker| worker.tenant == tenant);
    own.map(|worker| (&worker.instance, &worker.name)).collect::<BTreeSet<_>>().len() as u64
}

/// The whole MiB that a tenant stores.
pub(super) fn stored_mib(tally: Tally) -> u64 {
    tally.bytes >> 20
}

fn check_storage(limits: &QuotaLimits, tally: Tally) -> Result<()> {
    let used = stored_mib(tally);
    let Some(limit) = limits.get(Quota::StorageMib).filter(|limit| used >= *limit) else { return Ok(()) };
    Err(refusal::storage((used, limit)))
}

fn check_active(tenant: &str, row: &TenantRow) -> Result<()> {
    let (state, advice) = match row.status {
        TenantStatus::Active => return Ok(()),
        TenantStatus::Suspended => {
            ("suspended", "it may only read, cancel or delete sessions, and revoke tokens")
        }
        TenantStatus::Deleting | TenantStatus::Deleted => ("deleted", "it may do nothing"),
    };
    let detail = format!("tenant {tenant} was {state} at {}: {advice}. Ask an administrator", row.since);
    Err(ApiError::new(error::TENANT_SUSPENDED, detail))
}

/// Reading, what lets its sessions come to an end, and what shuts out a leaked token.
fn is_allowed_in_suspension(operation: Operation) -> bool {
    let policies = [operation.http().map(|route| route.policy), operation.grpc().map(|rpc| rpc.policy)];
    policies.into_iter().flatten().all(|policy| policy.retry == Retry::Read)
        || matches!(
            operation,
            Operation::Work | Operation::CancelSession | Operation::DeleteSession | Operation::RevokeToken
        )
        // Each of their messages is checked as the operation that it stands for.
        || operation == Operation::ServeMcp
        || operation.is_a2a()
}
