//! `[capacity]`: limits on sessions and resources.

use std::num::{NonZeroU32, NonZeroU64};

use serde::{Deserialize, Serialize};

/// Capacity limits. Each is unlimited if not set. New sessions are refused while a limit is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    /// Maximum number of sessions in the cluster that have not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<NonZeroU32>,
    /// Maximum duration of a session, in minutes. A session that asks for more is refused; one that asks for no
    /// limit gets this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub minutes: Option<NonZeroU32>,
    /// Maximum number of files of a session. A start with a longer list in `input.files` is refused, and a map named
    /// `files` with more items fails. In the workflow `code`, those are the files that it reads and that it writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<NonZeroU32>,
    /// Maximum memory of this node's process, in MiB. A quarter of it is for large requests, steps, results and
    /// responses, and the defaults of caches and buffers follow it. Without it, they follow the limit of the machine or
    /// control group, up to 4 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<NonZeroU64>,
    /// Maximum size of this node's data directory, in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_mib: Option<NonZeroU64>,
}

/// The size in bytes of a cache with this setting in MiB. The default is smaller on a node with little memory.
pub(crate) fn cache_bytes(mib: Option<u64>, default_mib: u64) -> u64 {
    mib.map_or_else(|| headroom::scaled(default_mib << 20), |mib| mib.saturating_mul(1 << 20))
}

impl Capacity {
    /// Sizes the headroom of the process. Caches and buffers follow it, so this comes before they are created.
    pub(crate) fn size_headroom(&self) {
        let configured = self.memory_mib.map(|mib| mib.get().saturating_mul(1 << 20));
        headroom::Headroom::process().resize(headroom::size_for(configured));
    }

    pub(crate) fn options(&self) -> service::capacity::Options {
        let Self { sessions, minutes, memory_mib, disk_mib, .. } = *self;
        service::capacity::Options { sessions, minutes, memory_mib, disk_mib }
    }
}
