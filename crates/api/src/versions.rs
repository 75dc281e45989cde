//! Versions of workers' code, and the sessions that are pinned to them.

use std::collections::BTreeMap;

use machine::limits::NAME_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::Endpoint,
    error::{ApiError, Result},
    operations::Operation,
};

/// Number of sessions that are named for each version.
pub const NAMED_MAX: usize = 100;

/// Lists the versions that have workers or are needed.
pub const LIST: Endpoint<(), (), VersionList> = Endpoint::new(Operation::ListVersions, |doc| {
    doc.summary("List the versions of workers that are connected, or that unfinished sessions are pinned to");
});

/// Pins a session to another version.
pub const MOVE: Endpoint<(), MoveRequest, Moved> = Endpoint::new(Operation::MoveSession, |doc| {
    doc.summary("Pin a session to another version of its workers").description(
        "A task that is running stays with its worker until it waits. A failed session can be moved before its retry.",
    );
});

/// The versions of a tenant's workers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct VersionList {
    /// Sorted by queue and version. A router adds up all regions.
    pub versions: Vec<WorkerVersion>,
    /// Nodes that did not respond, so that their workers are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A version of the workers of a queue. Its workers can go once it has no sessions and is not the newest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkerVersion {
    /// The name of the queue.
    pub queue: String,
    /// The version that the workers gave themselves.
    pub version: String,
    /// Whether it gets the new sessions: of the versions with workers, it was the last to appear.
    pub is_newest: bool,
    /// Number of its workers.
    pub workers: u64,
    /// Number of the sessions that are pinned to it, and have not ended.
    pub sessions: u64,
    /// Whether it has more sessions than were counted.
    pub has_more: bool,
    /// The ids of up to 100 of these sessions.
    pub session_ids: Vec<String>,
}

impl VersionList {
    /// Adds what a shard, a node or a region has of a version.
    pub fn add(&mut self, part: WorkerVersion) {
        let order = |of: &WorkerVersion| (&of.queue, &of.version).cmp(&(&part.queue, &part.version));
        let index = self.versions.binary_search_by(order).unwrap_or_else(|index| {
            let (queue, version) = (part.queue.clone(), part.version.clone());
            self.versions.insert(index, WorkerVersion { queue, version, ..WorkerVersion::default() });
            index
        });
        let total = &mut self.versions[index];
        total.is_newest |= part.is_newest;
        total.workers += part.workers;
        total.sessions += part.sessions;
        total.has_more |= part.has_more;
        total.session_ids.extend(part.session_ids);
        total.session_ids.truncate(NAMED_MAX);
    }
}

/// Where a session is to go.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveRequest {
    /// A version that a worker of the queue has had. Empty to remove the pin: the session then goes on like a new one.
    #[schemars(length(max = NAME_BYTES_MAX))]
    pub to: String,
    /// The queue whose tasks move. By default, all queues of the session that know the version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
}

/// A session after a move.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Moved {
    /// The version that it is pinned to, for each queue that has one.
    pub versions: BTreeMap<String, String>,
}

/// Checks the version that a worker gives itself.
pub fn check_name(version: &str) -> Result<()> {
    if version.len() > NAME_BYTES_MAX || version.contains(char::is_control) {
        let detail = format!("version: expected at most {NAME_BYTES_MAX} bytes without control characters");
        return Err(ApiError::invalid(detail));
    }
    Ok(())
}
