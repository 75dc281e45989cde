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
    /// Maximum memory of this node's process, in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<NonZeroU64>,
    /// Maximum size of this node's data directory, in MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_mib: Option<NonZeroU64>,
}

impl Capacity {
    pub(crate) fn options(&self) -> service::capacity::Options {
        let Self { sessions, minutes, memory_mib, disk_mib, .. } = *self;
        service::capacity::Options { sessions, minutes, memory_mib, disk_mib }
    }
}
