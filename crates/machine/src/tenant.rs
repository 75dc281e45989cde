//! The quotas and the status of tenants. Since feature level 4.
//!
//! They live in shard 0. Nodes compare them with the [tallies](crate::Tally) of all shards before they propose.
//!
//! - **Invariant:** a deletion that has begun ends only with [`TenantStatus::Deleted`].

use alloc::{boxed::Box, format, string::String, vec::Vec};
use core::ops::Range;

use ids::{SessionId, Timestamp};

use crate::{
    Key, Outcome, Read, Row, Tables,
    apply::{Result, check_len},
    key_budget, limits, tally, token,
};

/// Something of which a tenant may have only so much. Tokens and cost are in its [`crate::TenantBudget`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Quota {
    /// Sessions that have not ended.
    Sessions,
    /// New sessions per minute.
    StartsPerMinute,
    /// MiB of values, records and conversations.
    StorageMib,
    /// Records of agent memory.
    MemoryRecords,
    /// Connected workers.
    Workers,
}

impl Quota {
    /// All quotas.
    pub const ALL: [Self; 5] =
        [Self::Sessions, Self::StartsPerMinute, Self::StorageMib, Self::MemoryRecords, Self::Workers];

    /// The name in the API and in the configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::StartsPerMinute => "starts_per_minute",
            Self::StorageMib => "storage_mib",
            Self::MemoryRecords => "memory_records",
            Self::Workers => "workers",
        }
    }
}

/// A limit for some of the quotas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QuotaLimits([u64; Quota::ALL.len()]);

impl QuotaLimits {
    /// The limit of a quota, if it has one.
    #[must_use]
    pub fn get(&self, quota: Quota) -> Option<u64> {
        Some(self.0[quota as usize]).filter(|limit| *limit > 0)
    }

    /// The quotas that have a limit.
    pub fn iter(&self) -> impl Iterator<Item = (Quota, u64)> {
        Quota::ALL.into_iter().filter_map(|quota| Some((quota, self.get(quota)?)))
    }

    /// Whether no quota has a limit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// These limits after some changes, in which 0 removes a limit.
    #[must_use]
    pub fn with(mut self, changes: impl IntoIterator<Item = (Quota, u64)>) -> Self {
        for (quota, limit) in changes {
            self.0[quota as usize] = limit;
        }
        self
    }
}

/// What a tenant may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TenantStatus {
    /// Everything.
    #[default]
    Active,
    /// It may read and wind down, but begin nothing.
    Suspended,
    /// Nothing, and its data is being removed.
    Deleting,
    /// Nothing, and its data is gone.
    Deleted,
}

impl TenantStatus {
    /// The name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Suspended => "suspended",
            Self::Deleting => "deleting",
            Self::Deleted => "deleted",
        }
    }

    const fn may_become(self, next: Self) -> bool {
        matches!(self, Self::Deleting) == matches!(next, Self::Deleted)
    }
}

/// A tenant. One that is active and has no limits of its own has no row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TenantRow {
    /// Its own limits, which replace the defaults of the configuration.
    pub limits: QuotaLimits,
    /// What it may do.
    pub status: TenantStatus,
    /// When its status last changed.
    pub since: Timestamp,
}

/// An update of a tenant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TenantUpdate {
    /// Changes some limits; 0 removes one.
    SetQuotas(Vec<(Quota, u64)>),
    /// Changes the status, if the present one allows that.
    SetStatus(TenantStatus),
    /// Removes from any shard what no other command removes: some names of workflows and tokens, and an empty tally.
    Forget,
    /// Removes from any shard what a budget key has spent. Since feature level 5.
    ResetBudgetKey(String),
}

/// A tenant. Read it from shard 0.
pub fn read_tenant(tables: &impl Read, tenant: &str) -> TenantRow {
    match tables.get(&Key::Tenant(tenant.into())) {
        Some(Row::Tenant(row)) => *row,
        _ => TenantRow::default(),
    }
}

/// The first `limit` tenants that have a row. Read them from shard 0.
pub fn tenant_rows(tables: &impl Read, limit: usize) -> Vec<(String, TenantRow)> {
    let rows = tables.scan(&Key::Tenant(String::new()), &Key::Tally(String::new()), limit);
    let tenant = |row| match row {
        (Key::Tenant(tenant), Row::Tenant(row)) => Some((tenant, *row)),
        _ => None,
    };
    rows.into_iter().filter_map(tenant).collect()
}

/// The keys through which a tenant's data in a shard is found, each with a name for people.
#[must_use]
pub fn tenant_ranges(tenant: &str) -> [(&'static str, Range<Key>); 10] {
    let range = |first: fn(String) -> Key| first(tenant.into())..first(format!("{tenant}\0"));
    [
        ("schedules", range(|tenant| Key::Schedule(tenant, String::new()))),
        ("sessions", range(|tenant| Key::ByTenant(tenant, 0, SessionId::default()))),
        ("namespaces", range(|tenant| Key::NamespaceName(tenant, String::new()))),
        ("conversations", range(|tenant| Key::Conversation(tenant, String::new()))),
        ("queues", range(|tenant| Key::QueueLimit(tenant, String::new()))),
        ("workflows", range(|tenant| Key::Workflow(tenant, String::new()))),
        ("tokens", range(token::first_of)),
        ("versions", range(Key::Versions)),
        ("budget keys", key_budget::keys_of(tenant)),
        ("tallies", range(Key::Tally)),
    ]
}

/// `Tenant`: updates a tenant.
pub(crate) fn update(
    tables: &mut impl Tables,
    now: Timestamp,
    tenant: &str,
    update: &TenantUpdate,
) -> Result {
    check_len("tenant", tenant.len(), limits::NAME_BYTES_MAX)?;
    let mut row = read_tenant(&*tables, tenant);
    match update {
        TenantUpdate::SetQuotas(changes) => row.limits = row.limits.with(changes.iter().copied()),
        TenantUpdate::SetStatus(status) if *status != row.status && row.status.may_become(*status) => {
            (row.status, row.since) = (*status, now);
            if *status == TenantStatus::Deleted {
                row.limits = QuotaLimits::default();
            }
        }
        TenantUpdate::SetStatus(_) => return Ok(Outcome::Done),
        TenantUpdate::ResetBudgetKey(key) => {
            key_budget::reset(tables, tenant, key);
            return Ok(Outcome::Done);
        }
        TenantUpdate::Forget => {
            let [from, to] =
                [tenant.into(), format!("{tenant}\0")].map(|of| Key::Workflow(of, String::new()));
            tables.delete_ranges(core::slice::from_ref(&(from..to)), limits::SWEEP_ROWS_PER_COMMAND);
            token::remove_some(tables, tenant);
            key_budget::remove_some(tables, tenant);
            tables.delete(&Key::Versions(tenant.into()));
            tally::remove_if_empty(tables, tenant);
            return Ok(Outcome::Done);
        }
    }
    let key = Key::Tenant(tenant.into());
    if row.status == TenantStatus::Active && row.limits.is_empty() {
        tables.delete(&key);
    } else {
        tables.put(key, Row::Tenant(Box::new(row)));
    }
    Ok(Outcome::Done)
}
