//! The workers and queues of one node. Nodes of adjacent releases exchange them as JSON, so new fields need defaults.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Maximum number of stranded sessions that a leader lists for each queue.
pub const STRANDED_MAX: usize = 100;

/// The workers and queues of all tenants at one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Listing {
    /// The workers connected to the node.
    pub workers: Vec<WorkerEntry>,
    /// The queues with tasks in the shards that the node leads.
    pub queues: Vec<QueueEntry>,
    /// Those shards. A node of release 0.4 does not say.
    pub shards: Option<BTreeSet<u16>>,
}

/// A connected worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct WorkerEntry {
    /// The name that the worker gave itself.
    pub name: String,
    /// What tells this run of the worker from others.
    pub instance: String,
    /// The tenant of its token.
    pub tenant: String,
    /// The queues that it serves.
    pub queues: Vec<String>,
    /// Maximum number of tasks that it runs at once.
    pub capacity: u32,
    /// Number of tasks that it is running.
    pub busy: u32,
    /// Milliseconds since its last message.
    pub silent_ms: u64,
    /// The version of its code.
    #[serde(default)]
    pub version: Option<String>,
}

/// One leader's part of a queue, for one version.
#[derive(Debug, Serialize, Deserialize)]
pub struct QueueEntry {
    /// The tenant that owns the queue.
    pub tenant: String,
    /// The name of the queue.
    pub queue: String,
    /// The version that these sessions are pinned to; empty for none.
    #[serde(default)]
    pub version: String,
    /// Number of tasks that wait for a worker.
    pub waiting: u64,
    /// Number of tasks that workers are running.
    pub running: u64,
    /// The lowest ids of the waiting sessions, up to [`STRANDED_MAX`], if no worker serves the queue.
    pub stranded: Option<BTreeSet<String>>,
}
