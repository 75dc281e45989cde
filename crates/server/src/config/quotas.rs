//! `[quotas]`: the default quotas of tenants.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use service::{Quota, QuotaLimits};

/// What each tenant may have in a region, unless `orchestra tenants set` has given it a limit of its own. Each is
/// unlimited if not set. Give all nodes the same settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Quotas {
    /// Sessions that have not ended, children included.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<NonZeroU64>,
    /// New sessions per minute, at all nodes together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts_per_minute: Option<NonZeroU64>,
    /// MiB of the values of its sessions, of its records and of its conversations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_mib: Option<NonZeroU64>,
    /// Records of agent memory, in all its namespaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_records: Option<NonZeroU64>,
    /// Connected workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<NonZeroU64>,
}

impl Quotas {
    pub(crate) fn limits(&self) -> QuotaLimits {
        let limits = [
            (Quota::Sessions, self.sessions),
            (Quota::StartsPerMinute, self.starts_per_minute),
            (Quota::StorageMib, self.storage_mib),
            (Quota::MemoryRecords, self.memory_records),
            (Quota::Workers, self.workers),
        ];
        QuotaLimits::default().with(limits.map(|(quota, limit)| (quota, limit.map_or(0, NonZeroU64::get))))
    }

    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
