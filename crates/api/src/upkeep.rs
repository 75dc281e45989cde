//! What a node does on a schedule to keep data safe: it verifies backups, scrubs its replicas, and archives sessions.

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::text::Text;

/// The state of a node's scheduled checks, and of the archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UpkeepStatus {
    /// The verification of backups; null if none is scheduled.
    pub verification: Option<CheckStatus>,
    /// The scrub of this node's replicas; null if none is scheduled.
    pub scrub: Option<CheckStatus>,
    /// The archive; null if none is configured and no shard waits for one.
    pub archive: Option<ArchiveStatus>,
}

/// A check that runs on a schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckStatus {
    /// The last check that came to a result; null before the first.
    pub last: Option<CheckResult>,
    /// Whether the next result is late by a day, or by a whole interval if that is shorter.
    pub overdue: bool,
    /// Why this node's last attempt came to no result; null if it did.
    pub failure: Option<String>,
}

impl CheckStatus {
    /// Whether the last check found damage.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.last.as_ref().is_some_and(|last| !last.problems.is_empty())
    }
}

/// The result of reading every row of a backup, or of a node's replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckResult {
    /// When the check ended.
    pub at: Text<Timestamp>,
    /// Id of the backup; null for a scrub.
    pub backup: Option<String>,
    /// Number of rows that were read.
    pub rows: u64,
    /// The damage that was found.
    pub problems: Vec<String>,
}

/// The archive of ended sessions. A node archives the sessions of the shards that it leads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveStatus {
    /// Whether every shard keeps its sessions until they are archived.
    pub active: bool,
    /// The longest time for which a session of any shard has been waiting to be archived; 0 if none waits.
    pub waiting_seconds: u64,
    /// Number of sessions that this node has archived since it started.
    pub archived: u64,
    /// Number of this node's runs that have failed since it started.
    pub failures: u64,
    /// Why this node's last run failed; null if it succeeded.
    pub failure: Option<String>,
    /// This node's last run that archived any session.
    pub last_run: Option<ArchiveRun>,
}

/// A run of the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveRun {
    /// When it ended.
    pub at: Text<Timestamp>,
    /// Number of sessions that it archived and removed.
    pub sessions: u64,
}
