//! Health checks, for orchestrators, load balancers and routers.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    standby::{ClusterRole, CopyState},
};

/// How the reason begins with which a process that is short of files refuses a new connection.
pub const LACK_OF_FILES: &str = "too many open files";

/// Checks that the process responds.
pub const HEALTH: Endpoint<(), (), Health> = Endpoint::new(Operation::GetHealth, |doc| {
    doc.summary("Check that the process responds");
});

/// Checks that the process needs no restart.
pub const LIVE: Endpoint<(), (), Health> = Endpoint::new(Operation::GetLiveness, |doc| {
    doc.summary("Liveness check");
});

/// Checks that the node can serve requests.
pub const READY: Endpoint<(), (), Readiness> = Endpoint::new(Operation::GetReadiness, |doc| {
    doc.summary("Readiness check: whether the node can serve requests; 503 with the reasons if not");
    doc.response::<Readiness>(
        200,
        "Ready: the node's shards have a leader with a quorum, and it accepts writes and is not draining",
    );
    doc.response::<Readiness>(
        503,
        "Not ready: `errors` has the reasons; `readable` and `writable` tell what works nevertheless",
    );
});

/// Checks that the node is ready, and that its cluster owns the sessions.
pub const ACTIVE: Endpoint<(), (), Activity> = Endpoint::new(Operation::GetActivity, |doc| {
    doc.summary("Check for load balancers: whether the node is ready and its cluster takes requests, so is no standby");
    doc.response::<Activity>(200, "It takes requests").response::<Activity>(503, "It does not");
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&HEALTH, &LIVE, &READY, &ACTIVE];

/// The state of the process.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// The state in one word.
    pub status: Cow<'static, str>,
}

/// Whether a node takes requests, and what a router needs to choose between clusters.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Activity {
    /// `active` if the node is ready and its cluster owns the sessions.
    #[serde(default)]
    #[schemars(extend("enum" = ["active", "not active"]))]
    pub status: Cow<'static, str>,
    /// Role of the node's cluster.
    pub role: ClusterRole,
    /// Number of the region whose sessions the cluster holds.
    pub region: u16,
    /// Port on which the node serves gRPC.
    pub grpc_port: u16,
    /// Latest epoch of any shard. Of two clusters that claim to be the owner, the one with the lower epoch was
    /// replaced.
    #[serde(default)]
    pub epoch: u64,
    /// Feature level in effect in the cluster.
    #[serde(default)]
    pub feature_level: u32,
    /// How much of the sessions a standby has; null for an owner, and for a cluster with a history of its own.
    pub position: Option<u64>,
    /// Milliseconds by which a standby is behind its owner; null for an owner.
    pub behind_ms: Option<u64>,
    /// Approximate size of the owner's entries that this node lacks.
    pub behind_bytes: Option<u64>,
    /// Name of the region in which the cluster runs, if configured.
    pub location: Option<String>,
    /// How many packets to other clusters were lost in about the last minute; null without QUIC, or if hardly any
    /// were sent.
    pub packet_loss_percent: Option<f64>,
    /// Why the node is not ready; empty if it is.
    #[serde(default)]
    pub errors: Vec<String>,
    /// Id of the node's cluster.
    pub cluster: Option<String>,
    /// The release that the node runs.
    pub release: Option<String>,
    /// The highest feature level that this release supports.
    pub feature_level_max: Option<u32>,
    /// What the cluster's copy of the sessions is worth, as far as this node knows.
    pub state: Option<CopyState>,
    /// For how many milliseconds a standby has heard nothing from its owner; null unless it is cut off.
    pub cut_off_ms: Option<u64>,
    /// Number of clusters that are meant to hold the sessions, with this one.
    pub clusters: Option<usize>,
    /// Whether the node has a witness, and cannot use it.
    #[serde(default)]
    pub witness_unreachable: bool,
    /// Whether the node keeps changes that its cluster had acknowledged and the next owner never received.
    #[serde(default)]
    pub has_orphans: bool,
    /// Whether a change to a token, a workflow, a tenant or a queue in this region holds in all regions.
    #[serde(default)]
    pub shares_state: bool,
    /// Whether the node says in which region a lock, a conversation, a namespace or an idempotency key lives.
    #[serde(default)]
    pub places_names: bool,
    /// Whether its cluster has gone on without its standbys, so that none can take over until one has caught up.
    #[serde(default)]
    pub alone: bool,
    /// When the region was founded, in microseconds since 1970; null if its data does not record that.
    pub founded_us: Option<u64>,
    /// When its first session started, in microseconds since 1970; null until then, and whenever `founded_us` is.
    pub first_start_us: Option<u64>,
    /// Whether the node has no tokens, so that anybody who reaches it may do everything.
    #[serde(default)]
    pub anonymous: bool,
    /// Hash of the file from which `orchestra up` has derived the node's configuration.
    pub world: Option<String>,
    /// The machine in that file, such as `eu-2` for the second host of the region `eu`.
    pub machine: Option<String>,
    /// Whether the node has yet to restart for a change of that file.
    #[serde(default)]
    pub awaits_restart: bool,
    /// Whether the node has joined its cluster, and its peers accept it.
    pub member: Option<bool>,
    /// Number of voters in its cluster, whether or not they run.
    pub voters: Option<usize>,
    /// Number of voters of each shard, if that is less than `voters`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<usize>,
    /// The locations that an operator has drained.
    #[serde(default)]
    pub drained: Vec<String>,
}

/// Whether a node can serve requests.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Readiness {
    /// `ready` if there are no errors.
    #[schemars(extend("enum" = ["ready", "not ready"]))]
    pub status: Cow<'static, str>,
    /// Whether the node can serve reads. Absent until it belongs to a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readable: Option<bool>,
    /// Whether the node can serve writes. Absent until it belongs to a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writable: Option<bool>,
    /// Why the node is not ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

impl Readiness {
    /// Ready unless there are errors. Says nothing about reads and writes.
    #[must_use]
    pub fn new(errors: Vec<String>) -> Self {
        let status = if errors.is_empty() { "ready" } else { "not ready" };
        Self { status: status.into(), readable: None, writable: None, errors }
    }
}
