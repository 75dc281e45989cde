//! Clusters that hold the same sessions: one owns them, and the others are its standbys.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Done, Endpoint},
    operations::Operation,
    text::Text,
};

/// Gets the role of this cluster, and its lag.
pub const GET: Endpoint<(), (), Standby> = Endpoint::new(Operation::GetStandby, |doc| {
    doc.summary("Get which cluster owns the sessions, and how far the others are behind");
});

/// Makes this cluster the owner.
pub const PROMOTE: Endpoint<(), Promote, Promoted> = Endpoint::new(Operation::PromoteStandby, |doc| {
    doc.summary(
        "Make this cluster the owner of all sessions; with force, without asking their present owner",
    );
    doc.optional_body();
});

/// Suspends or resumes the durability `geo`.
pub const DEGRADE: Endpoint<(), Degrade, Done> = Endpoint::new(Operation::DegradeDurability, |doc| {
    doc.summary("Set whether `geo` sessions go on without waiting for another cluster");
});

/// Streams the orphans that this node saved before its cluster copied the owner again.
pub const ORPHANS: Endpoint<(), (), ()> = Endpoint::new(Operation::ListOrphans, |doc| {
    doc.summary("Stream the tenant's changes that this node saved because the next owner never received them")
        .description(
            "Besides `kind`, a line has the fields of a session as `orchestra export` writes it, of a record with \
             its `namespace`, or of a schedule. The oldest takeover comes first.",
        )
        .empty(200, "One JSON object per line")
        .media::<Orphan>(200, ORPHANS_MEDIA_TYPE)
        .problem(404, "This node keeps no orphans: `has_orphans` in `/health/active` tells which one does");
});

/// The media type of [`ORPHANS`].
pub const ORPHANS_MEDIA_TYPE: &str = "application/x-ndjson";

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&GET, &PROMOTE, &DEGRADE, &ORPHANS];

/// What all lines of saved orphans have in common.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Orphan {
    /// `session`, `history_part`, `memory` or `schedule`. A later release may have further kinds.
    pub kind: String,
}

/// Whether the cluster owns all shards, none, or some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("enum" = ["owner", "standby", "changing"]))]
pub struct ClusterRole(Cow<'static, str>);

impl ClusterRole {
    /// The cluster owns all shards, and may act for them.
    pub const OWNER: Self = Self(Cow::Borrowed("owner"));
    /// The cluster owns no shard.
    pub const STANDBY: Self = Self(Cow::Borrowed("standby"));
    /// The cluster owns only some shards, or may not act for them yet.
    pub const CHANGING: Self = Self(Cow::Borrowed("changing"));

    /// The name of the role. A later release may have further ones.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The state of a cluster's copy of the sessions. `owner` takes requests; `following` applies what the owner commits;
/// `changing` is starting, joining or between two roles; `cut_off` hears nothing from the owner; `diverged` has entries
/// that the owner lacks, or lacks some that it no longer has; `foreign` holds another history; `rival` is one of two
/// owners; `unreachable` does not answer the router.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("enum" = [
    "owner", "following", "changing", "cut_off", "diverged", "foreign", "rival", "unreachable"
]))]
pub struct CopyState(Cow<'static, str>);

impl CopyState {
    /// The cluster owns the sessions.
    pub const OWNER: Self = Self(Cow::Borrowed("owner"));
    /// A standby that applies the entries of the owner.
    pub const FOLLOWING: Self = Self(Cow::Borrowed("following"));
    /// The cluster is starting, joining, or between two roles.
    pub const CHANGING: Self = Self(Cow::Borrowed("changing"));
    /// A standby that hears nothing from the owner.
    pub const CUT_OFF: Self = Self(Cow::Borrowed("cut_off"));
    /// A standby that cannot follow: it has entries that the owner lacks, or lacks some that the owner no longer has.
    pub const DIVERGED: Self = Self(Cow::Borrowed("diverged"));
    /// A standby whose partners hold another history, for example after a restore.
    pub const FOREIGN: Self = Self(Cow::Borrowed("foreign"));
    /// One of two owners in the same epoch.
    pub const RIVAL: Self = Self(Cow::Borrowed("rival"));
    /// No node of the cluster answers the router.
    pub const UNREACHABLE: Self = Self(Cow::Borrowed("unreachable"));

    /// The name of the state. A later release may have further ones.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The clusters that hold the sessions, as one node knows them.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Standby {
    /// Role of this cluster.
    pub role: ClusterRole,
    /// Id of this cluster.
    pub cluster: String,
    /// The other clusters that hold the sessions, if configured.
    pub partner: Option<PartnerStatus>,
    /// Whether `geo` sessions go on without waiting for another cluster.
    #[serde(default)]
    pub degraded: bool,
    /// This cluster's copy of every shard.
    pub shards: Vec<StandbyShard>,
    /// The latest 50 changes of the owner, newest first.
    #[serde(default)]
    pub moves: Vec<Move>,
}

/// A change of the owner of the sessions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// When it happened.
    pub at: Text<Timestamp>,
    /// The epoch that began with it.
    pub epoch: u64,
    /// The `partner.location` of the previous owner, or else the id of its cluster.
    pub from: String,
    /// The same of the new owner.
    pub to: String,
    /// `handover`: an operator asked for it, and the owner agreed. `forced`: an operator did without the owner.
    /// `failover`: the owner was silent, and the witness agreed. `automatic`: the owner handed over because it was
    /// stopping, or because the sessions' own region was steady again. `unknown`: a change was completed after an
    /// interruption.
    #[schemars(extend("enum" = ["handover", "forced", "failover", "automatic", "unknown"]))]
    pub reason: Cow<'static, str>,
}

/// The connections to the other clusters and to the witness.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PartnerStatus {
    /// The clusters that have answered.
    pub clusters: Vec<PartnerCluster>,
    /// Why one of the clusters does not answer, if so.
    pub unreachable: Option<String>,
    /// The witness, if configured.
    pub witness: Option<WitnessStatus>,
}

/// Another cluster that holds the sessions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PartnerCluster {
    /// Id of the cluster.
    pub cluster: String,
    /// Milliseconds since it last answered.
    pub last_contact_ms: Option<u64>,
}

/// The connection to the witness.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WitnessStatus {
    /// Why it cannot be used, if so.
    pub unreachable: Option<String>,
}

/// A cluster's copy of a shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StandbyShard {
    /// Number of the shard.
    pub shard: u16,
    /// Whether this cluster owns the shard.
    pub owned: bool,
    /// Grows whenever the shard changes its owner.
    pub epoch: u64,
    /// Position of the last entry on this node.
    pub position: u64,
    /// Entries of the owner that this node lacks.
    pub behind: Option<u64>,
    /// Approximate size of the owner's entries that this node lacks.
    pub behind_bytes: Option<u64>,
    /// Milliseconds between the owner's last entry and that of this node. Grows while the standby is cut off.
    pub behind_ms: Option<u64>,
    /// Why the shard does not follow its owner, which other cluster owns it too, or which partner holds other sessions.
    pub problem: Option<String>,
}

/// How to take the sessions over.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Promote {
    /// Take over even if the owner does not answer. What it acknowledged and no standby has received is then missing.
    #[serde(default)]
    pub force: bool,
    /// The move is no operator's choice, so the sessions return to their own region by themselves.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub automatic: bool,
    /// Afterwards, record that this `partner.location` is drained: it gets the sessions only on command, or if no other
    /// can take them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Afterwards, record that this `partner.location` is no longer drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undrained: Option<String>,
}

/// The result of a promotion.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Promoted {
    /// Role of this cluster now.
    pub role: ClusterRole,
    /// Number of shards that were taken over.
    pub shards: usize,
}

/// The durability that `geo` sessions get from now on.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Degrade {
    /// Whether they go on without waiting for another cluster.
    pub degraded: bool,
}
