//! Workers outside the cluster, and the queues that they serve.

use std::{collections::BTreeMap, ops::RangeInclusive};

use ids::SessionId;
use machine::{QueueLimit, limits::NAME_BYTES_MAX};
use schemars::{JsonSchema, json_schema};
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Done, Endpoint},
    error::{ApiError, Result},
    number::WholeNumber,
    operations::Operation,
    paging::{Listed, Paging, Position},
    text::{Text, TextForm as _},
};

/// Periods of rate limits: a second to a day.
const PERIOD_MS: RangeInclusive<u32> = 1_000..=86_400_000;
/// Highest rate limit. Nodes remember when each of these tasks was handed out.
const RATE_MAX: u32 = 1_000_000;

/// Lists the tenant's workers.
pub const LIST_WORKERS: Endpoint<WorkersQuery, (), WorkerList> =
    Endpoint::new(Operation::ListWorkers, |doc| {
        doc.summary("List the workers connected to any node that responds");
    });

/// Lists the tenant's queues.
pub const LIST: Endpoint<QueuesQuery, (), QueueList> = Endpoint::new(Operation::ListQueues, |doc| {
    doc.summary("List the queues that have workers, tasks or a limit");
});

/// Sets or removes the limit of a queue.
pub const SET: Endpoint<(), SetQueueRequest, Done> = Endpoint::new(Operation::SetQueue, |doc| {
    doc.summary("Set or remove the limit of a queue; at most 256 queues of a tenant can have one")
        .path("name", json_schema!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX}))
        .optional_body();
});

pub(crate) const ENDPOINTS: &[&dyn Describe] =
    &[&LIST_WORKERS, &LIST, &SET, &crate::versions::LIST, &crate::versions::MOVE, &crate::journal::READ];

/// Selects a page of workers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkersQuery {
    /// Page size; values outside 1 to 1,000 are clamped. Without it, the page has the rest of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Text<Position>>,
}

/// The connected workers of a tenant.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerList {
    /// The workers of all nodes that responded, by name. Those of one name and node are on the same page.
    pub workers: Vec<Worker>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<Position>>,
    /// Nodes that did not respond, so that their workers are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A connected worker.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Worker {
    /// The name that the worker gave itself.
    pub name: String,
    /// Milliseconds since its last message.
    pub silent_ms: u64,
    /// The queues that it serves.
    pub queues: Vec<String>,
    /// Maximum number of tasks that it runs at once.
    pub capacity: u32,
    /// Number of tasks that it is running.
    pub busy: u32,
    /// The version of its code, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The node that it is connected to.
    pub node: u64,
    /// In a list of a router: the name of the region that it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Listed for Worker {
    fn position(&self) -> Position {
        Position::of(&[&self.name, &self.node.to_string()])
    }
}

/// Selects a page of queues, or of the stranded sessions of each queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QueuesQuery {
    /// Page size; values outside 1 to 1,000 are clamped. Without it, the page has the rest of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page. That of a queue continues its stranded sessions instead, and lists the
    /// queues from the first, so send it without `limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "^(ses_[0-9a-z]{5}_[0-9a-z]{20}|([0-9a-fA-F]{2})*)$"))]
    pub cursor: Option<String>,
}

impl QueuesQuery {
    /// The page of queues, and the session after which their stranded ones begin.
    pub fn pages(&self) -> Result<(Paging, Option<SessionId>)> {
        let text = self.cursor.as_deref();
        let cursor = text.and_then(Position::parse).map(Text);
        let session = text.filter(|_| cursor.is_none()).map(str::parse::<SessionId>).transpose();
        let session = session
            .map_err(|_| ApiError::invalid("cursor: expected the `next_cursor` of a previous page"))?;
        Ok((Paging { limit: self.limit, cursor }, session))
    }
}

/// The queues of a tenant.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct QueueList {
    /// Every queue with workers, tasks or a limit, sorted by name. A router adds up all regions.
    pub queues: Vec<Queue>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<Position>>,
    /// Nodes that did not respond, so that their workers and tasks are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A queue of tasks.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    /// The name of the queue.
    pub queue: String,
    /// Number of tasks that wait for a worker.
    pub waiting: u64,
    /// Number of tasks that workers are running.
    pub running: u64,
    /// At a node, if the limit counts all regions together: the part of `running` that is of other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_elsewhere: Option<u64>,
    /// Number of workers that serve it.
    pub workers: u64,
    /// Total capacity of those workers.
    pub slots: u64,
    /// How many tasks of the queue may run at once, on all workers together; 0 pauses it, null for no limit.
    #[schemars(range(max = u32::MAX))]
    pub limit: Option<u32>,
    /// No more than `limit` tasks are handed out within any period of this many milliseconds; null for any rate.
    #[schemars(range(min = *PERIOD_MS.start(), max = *PERIOD_MS.end()))]
    pub per_ms: Option<u32>,
    /// A page of the sorted ids of the sessions whose tasks wait in it, and which no worker serves.
    #[serde(default)]
    pub stranded: Vec<String>,
    /// For those of them that are pinned: the version that has no worker, by the id of the session.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub missing_versions: BTreeMap<String, String>,
    /// Present if more stranded sessions may follow: the `cursor` of their page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

impl Listed for Queue {
    fn position(&self) -> Position {
        Position::of(&[&self.queue])
    }
}

impl Queue {
    /// Adds the stranded sessions of a node or a region. The page ends where the first of their pages does.
    pub fn add_stranded(&mut self, sessions: impl IntoIterator<Item = String>, next_cursor: Option<String>) {
        self.next_cursor = self.next_cursor.take().into_iter().chain(next_cursor).min();
        self.stranded.extend(sessions);
        self.stranded.retain(|session| self.next_cursor.as_ref().is_none_or(|last| session <= last));
        self.stranded.sort_unstable();
        self.stranded.dedup();
        self.missing_versions.retain(|session, _| self.stranded.binary_search(session).is_ok());
    }
}

/// The new limit of a queue.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetQueueRequest {
    /// How many tasks of the queue may run at once, on all workers together; 0 pauses it, null for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = u32::MAX))]
    pub limit: Option<WholeNumber>,
    /// No more than `limit` tasks are handed out within any period of this many milliseconds; null for any rate.
    /// Needs a limit of at most 1,000,000. If it is absent, a limit keeps its period.
    #[serde(default, deserialize_with = "crate::number::nullable", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = *PERIOD_MS.start(), max = *PERIOD_MS.end()))]
    pub per_ms: Option<Option<WholeNumber>>,
}

impl SetQueueRequest {
    /// The limit after the change; `None` removes the limit.
    ///
    /// # Errors
    ///
    /// A number is out of range, or there is a period without a limit.
    pub fn queue_limit(&self, before: Option<QueueLimit>) -> Result<Option<QueueLimit>> {
        let kept = before.filter(|before| before.per_ms > 0 && self.limit.is_some());
        let per_ms = self.per_ms.clone().unwrap_or_else(|| kept.map(|kept| u64::from(kept.per_ms).into()));
        Ok(match (&self.limit, &per_ms) {
            (None, None) => None,
            (None, Some(_)) => return Err(ApiError::invalid("per_ms: it needs a limit")),
            (Some(limit), None) => {
                Some(QueueLimit { tasks: number("limit", limit, 0..=u32::MAX)?, per_ms: 0 })
            }
            (Some(limit), Some(per_ms)) => Some(QueueLimit {
                tasks: number("limit", limit, 0..=RATE_MAX)?,
                per_ms: number("per_ms", per_ms, PERIOD_MS)?,
            }),
        })
    }
}

fn number(field: &str, value: &WholeNumber, range: RangeInclusive<u32>) -> Result<u32> {
    let number = value.get().and_then(|number| u32::try_from(number).ok());
    let invalid =
        || ApiError::invalid(format!("{field}: expected {} to {}, or null", range.start(), range.end()));
    number.filter(|number| range.contains(number)).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_of_stranded_sessions_ends_with_the_shortest_part() {
        let mut queue = Queue::default();
        for (sessions, cursor) in [(["b", "f"], Some("f")), (["a", "d"], Some("d")), (["c", "e"], None)] {
            queue.add_stranded(sessions.map(str::to_owned), cursor.map(str::to_owned));
        }
        assert_eq!(queue.stranded, ["a", "b", "c", "d"]);
        assert_eq!(queue.next_cursor.as_deref(), Some("d"));
    }
}
