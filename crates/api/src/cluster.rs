//! The nodes of a cluster: membership, placement, leadership, upgrades and consistency checks.

use std::{borrow::Cow, collections::BTreeMap};

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    endpoint::{Describe, Endpoint},
    health::Health,
    number::WholeNumber,
    operations::Operation,
    text::Text,
    upkeep::UpkeepStatus,
};

/// Gets the state of the cluster.
pub const GET: Endpoint<(), (), ClusterStatus> = Endpoint::new(Operation::GetCluster, |doc| {
    doc.summary("Get the state of the cluster and of this node, as known to this node");
});

/// Founds a cluster.
pub const FOUND: Endpoint<(), (), Health> = Endpoint::new(Operation::FoundCluster, |doc| {
    doc.summary("Found a cluster, with this node as its first member");
});

/// Removes a node.
pub const REMOVE: Endpoint<(), Remove, Removed> = Endpoint::new(Operation::RemoveNode, |doc| {
    doc.summary("Move the replicas of a node to the others, and remove it");
    doc.description(
        "Refused with 409 if too few nodes or too little disk would remain. The removal goes on without the \
         caller. The request is safe to repeat, for example after a 503.",
    );
});

/// Sets the number of replicas.
pub const SET_REPLICAS: Endpoint<(), SetReplicas, ReplicaCount> =
    Endpoint::new(Operation::SetReplicas, |doc| {
        doc.summary("Set the number of replicas of every shard");
        doc.description(
            "Replicas are added or deleted afterwards. Refused with 409 if nodes or disk do not suffice.",
        );
    });

/// Drains the node that receives the request.
pub const DRAIN: Endpoint<(), Drain, Drained> = Endpoint::new(Operation::DrainNode, |doc| {
    doc.summary("Drain this node");
    doc.description(
        "It transfers leadership of all its shards away and accepts none from now on; `undo` ends that.",
    );
    doc.optional_body();
});

/// Gives a shard another leader.
pub const TRANSFER: Endpoint<(), Transfer, Transferred> = Endpoint::new(Operation::TransferLeader, |doc| {
    doc.summary("Transfer leadership of a shard");
});

/// Completes an upgrade.
pub const FINALIZE: Endpoint<(), (), Finalized> = Endpoint::new(Operation::FinalizeUpgrade, |doc| {
    doc.summary("Activate the newest feature level, once every node supports it; this cannot be undone");
});

/// Lists the replicas.
pub const REPLICAS: Endpoint<(), (), Replicas> = Endpoint::new(Operation::ListReplicas, |doc| {
    doc.summary("List every replica of every shard");
    doc.description("Each comes with its replication lag and the result of the last consistency check.");
});

/// Runs a consistency check.
pub const VERIFY: Endpoint<(), Verify, Verified> = Endpoint::new(Operation::VerifyReplicas, |doc| {
    doc.summary("Check that the replicas of every shard are identical at one log position");
    doc.optional_body();
});

pub(crate) const ENDPOINTS: &[&dyn Describe] =
    &[&GET, &FOUND, &REMOVE, &SET_REPLICAS, &DRAIN, &TRANSFER, &FINALIZE, &REPLICAS, &VERIFY];

/// The state of the cluster and of the node that responds.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub struct ClusterStatus {
    /// Id of the cluster.
    pub cluster: String,
    /// Id of this node.
    pub node: u64,
    /// Number of the region.
    pub region: u16,
    /// The members of all shards.
    pub nodes: Vec<ClusterMember>,
    /// The shards by their number.
    pub shards: BTreeMap<String, ShardStatus>,
    /// How replicas are spread over the nodes. Older nodes leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<ClusterPlacement>,
    /// The model providers of this node.
    pub providers: Vec<Provider>,
    /// Whether models are simulated.
    pub simulated: bool,
    /// Shards that have stopped, with the reason.
    pub broken: BTreeMap<String, String>,
    /// Why the node accepts no writes; null if it does.
    pub writes_stopped: Option<String>,
    /// Whether the node is giving up its leadership.
    pub draining: bool,
    /// How often the node has started.
    pub starts: u64,
    /// The newest backup, if backups are scheduled and there is one.
    pub backup: Option<LatestBackup>,
    /// Scheduled checks, and the archive.
    #[serde(default)]
    pub upkeep: UpkeepStatus,
    /// Why the other nodes refuse this one, if they do.
    pub refused: Option<String>,
    /// How far the majority's clock is ahead of this node's, if a majority agrees.
    pub clock_offset_ms: Option<i64>,
    /// Number of work items in progress on this node.
    pub work_running: usize,
    /// How often the node has synced its log to disk since it started.
    pub log_syncs: u64,
    /// Release of this node.
    pub version: String,
    /// Feature level in effect in the cluster.
    pub feature_level: u32,
}

/// How replicas are spread over the nodes, and which are being moved.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterPlacement {
    /// Number of voters that each shard should have. Null below feature level 5, where every node has every shard.
    pub replicas: Option<u16>,
    /// Number of shards over which keys are hashed. It never changes.
    pub key_shards: u16,
    /// Whether no replica has to be moved, no shard founded and no node removed.
    pub settled: bool,
    /// Number of moves that have not begun.
    pub pending_moves: usize,
    /// Estimated time until the running and the pending moves have ended.
    pub remaining_seconds: u64,
    /// The running moves.
    pub moves: Vec<ReplicaMove>,
    /// New shards that have lost their quorum before they took sessions. No shard is appended beyond them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stranded_shards: Vec<u16>,
}

/// A change of the nodes that hold a shard.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaMove {
    /// Number of the shard.
    pub shard: u16,
    /// Ids of the nodes that give up their replica or their vote.
    pub from: Vec<u64>,
    /// Ids of the nodes that get one.
    pub to: Vec<u64>,
    /// Approximate number of bytes to copy.
    pub bytes: u64,
    /// Number of bytes copied so far.
    pub sent_bytes: u64,
    /// Estimated time until the move has ended.
    pub remaining_seconds: u64,
}

/// A node of the cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterMember {
    /// Id of the node.
    pub id: u64,
    /// Name of the node.
    pub name: String,
    /// Address for other nodes.
    pub peer: String,
    /// Address of its HTTP API.
    pub http: String,
    /// Address of its gRPC API.
    pub grpc: String,
    /// Whether it is the node that responds.
    pub this: bool,
    /// Its release, if known.
    pub version: Option<String>,
    /// Highest feature level that it supports, if known.
    pub feature_level: Option<u32>,
    /// Its `node.zone`; empty if it has none.
    #[serde(default)]
    pub zone: String,
    /// Whether it has yet to finish joining, and so gets no replicas.
    #[serde(default)]
    pub joining: bool,
    /// Whether it is being removed.
    #[serde(default)]
    pub leaving: bool,
    /// For how long it has not responded; null if it responds.
    pub silent_seconds: Option<u64>,
    /// Number of replicas that it holds.
    #[serde(default)]
    pub replicas: usize,
    /// Number of shards that it leads.
    #[serde(default)]
    pub leads: usize,
    /// Approximate size of its replicas.
    #[serde(default)]
    pub bytes: u64,
    /// Free space in the file system of its data.
    #[serde(default)]
    pub free_bytes: u64,
    /// Size of that file system; 0 if unknown.
    #[serde(default)]
    pub disk_bytes: u64,
    /// Share of its processors that it has used in the last seconds, from 0 to 1.
    #[serde(default)]
    pub cpu_share: f64,
}

/// A shard, as this node knows it from its replica, or else from the leader.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ShardStatus {
    /// Id of the leader; null if none is known that has a quorum.
    pub leader: Option<u64>,
    /// Whether a leader has reached a majority of the voters within the last 3 seconds. Older nodes leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum: Option<bool>,
    /// The term in which this node leads the shard; null if it does not.
    pub leads_in_term: Option<u64>,
    /// Current Raft term.
    pub term: u64,
    /// Ids of the nodes that vote.
    pub voters: Vec<u64>,
    /// Ids of the nodes that replicate the shard without a vote.
    pub learners: Vec<u64>,
    /// Index at which the retained log begins.
    pub log_from: u64,
    /// Log index of the last committed entry.
    pub committed: Option<u64>,
    /// Log index of the last applied entry.
    pub applied: Option<u64>,
    /// Position of the last applied entry in the shard's history.
    pub position: u64,
    /// Approximate size of one replica.
    #[serde(default)]
    pub bytes: u64,
    /// Whether this node holds a replica.
    #[serde(default = "yes")]
    pub hosted: bool,
}

/// A model provider, as this node sees it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Provider {
    /// Name in the configuration.
    pub name: String,
    /// State of its circuit breaker; `closed` while calls pass.
    pub circuit: Cow<'static, str>,
    /// Number of calls in progress.
    pub in_flight: usize,
    /// Whether it is the simulated vendor.
    #[serde(default)]
    pub simulated: bool,
}

/// The newest backup of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LatestBackup {
    /// Id of the backup.
    pub id: String,
    /// When it was begun.
    pub begun_at: Text<Timestamp>,
    /// Whether its age has reached twice the interval of backups.
    pub overdue: bool,
}

/// The node to remove.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Remove {
    /// Id or name of the node.
    #[schemars(extend("oneOf" = [{"type": "integer"}, {"type": "string"}]))]
    pub node: Value,
    /// Remove it even if fewer nodes than replicas remain.
    // Defaults are not sent, because release 0.4 refuses fields that it does not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Respond once the node is gone, or with 503 after 300 seconds. With `false`, respond once its removal has
    /// begun. Default: `true`.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub wait: bool,
}

fn yes() -> bool {
    true
}

/// The result of a removal.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    /// Id of the node. Without `wait`, it may still be leaving.
    pub removed: u64,
}

/// How many replicas each shard should have.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// Their number, at most that of the nodes.
    #[schemars(extend("minimum" = 1, "maximum" = 9))]
    pub replicas: WholeNumber,
}

/// The number of replicas after a change.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaCount {
    /// Number of voters that each shard should now have.
    pub replicas: u16,
}

/// Whether to begin or to end draining.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// Let the node lead again.
    #[serde(default)]
    pub undo: bool,
}

/// How far a node has drained.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Drained {
    /// Id of the node that received the request.
    pub node: u64,
    /// Whether the node is draining.
    pub draining: bool,
    /// Number of shards that the node still leads.
    pub leads: usize,
}

/// A shard and its next leader.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// Number of the shard.
    #[schemars(extend("maximum" = u16::MAX))]
    pub shard: WholeNumber,
    /// Id or name of the new leader, a voter of the shard. Default: the follower with the most up-to-date log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("anyOf" = [
        {"type": "integer", "minimum": 0, "maximum": u64::MAX}, {"type": "string"}, {"type": "null"}
    ]))]
    pub to: Option<Value>,
}

/// The leadership of a shard after a transfer.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Transferred {
    /// Number of the shard.
    pub shard: u16,
    /// Id of its leader, if known.
    pub leader: Option<u64>,
}

/// The result of an upgrade.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Finalized {
    /// Feature level now in effect.
    pub feature_level: u32,
}

/// The replicas on all nodes that respond.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Replicas {
    /// All shards.
    pub shards: Vec<ShardReplicas>,
    /// Nodes that did not respond.
    pub nodes_missing: Vec<u64>,
    /// Always empty.
    // The command line of release 0.4 cannot read a response without it.
    pub nodes_older: Vec<u64>,
}

/// The replicas of one shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShardReplicas {
    /// Number of the shard.
    pub shard: u16,
    /// Highest log index that a replica knows to be committed.
    pub committed: Option<u64>,
    /// One for each member of the shard that responded.
    pub replicas: Vec<ReplicaStatus>,
    /// The last consistency check, if there was one.
    pub compared: Option<LastComparison>,
}

/// One node's replica of a shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// Id of the node.
    pub node: u64,
    /// Whether it leads the shard.
    pub leads: bool,
    /// Log index of its last applied entry.
    pub applied: Option<u64>,
    /// Number of committed entries that it has not applied.
    pub behind: Option<u64>,
    /// Digest of its rows in the last consistency check; null if it took no part.
    pub digest: Option<String>,
    /// Its verdict in that check: `equal`, `differs` or `incomplete`.
    pub state: Option<Cow<'static, str>>,
}

/// The last consistency check of a shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LastComparison {
    /// When it ran.
    pub at: Text<Timestamp>,
    /// Position at which the replicas were compared.
    pub position: u64,
    /// The verdict: `equal`, `differs` or `incomplete`.
    pub state: Cow<'static, str>,
}

/// How thoroughly to check.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Verify {
    /// Let every node also read all its rows.
    #[serde(default)]
    pub scrub: bool,
}

/// The result of a consistency check.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Verified {
    /// Whether all replicas were compared and are identical, and no scrub found a problem.
    pub equal: bool,
    /// The result for each shard.
    pub shards: Vec<ShardComparison>,
    /// The result for each replica; empty without `scrub`.
    pub scrubbed: Vec<ScrubResult>,
}

/// The comparison of a shard's replicas.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ShardComparison {
    /// Number of the shard.
    pub shard: u16,
    /// The verdict: `equal`, `differs` or `incomplete`, or `unknown` if no comparison took place.
    pub state: Cow<'static, str>,
    /// Position at which the replicas were compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// Digest of the rows, by the id of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digests: Option<BTreeMap<String, String>>,
}

/// What a node found when it read all rows of a shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ScrubResult {
    /// Id of the node.
    pub node: u64,
    /// Number of the shard. Absent if the node is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u16>,
    /// Number of rows read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<u64>,
    /// The first problem, if there is one.
    pub problem: Option<String>,
}
