//! The operations that only routers have: the state of all regions, and moves of their sessions.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::report::Outcome;

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    standby::{CopyState, Promote, Promoted},
};

/// Lists the regions.
pub const LIST_REGIONS: Endpoint<(), (), RegionList> = Endpoint::new(Operation::ListRegions, |doc| {
    doc.summary("Show all regions as this router sees them");
});

/// Makes a standby the owner of a region's sessions.
pub const FAIL_OVER: Endpoint<FailOverQuery, Promote, Promoted> =
    Endpoint::new(Operation::FailOverRegion, |doc| {
        doc.summary("Make a standby the owner of a region's sessions")
            .description("With `to`, the request is idempotent.")
            .optional_body()
            .problem(409, "No suitable standby answers");
    });

/// Moves all sessions out of a region.
pub const DRAIN: Endpoint<(), DrainRegionRequest, DrainedRegion> =
    Endpoint::new(Operation::DrainRegion, |doc| {
        doc.summary("Hand all sessions that are owned in a region over to standbys elsewhere")
            .description(
                "Nothing is moved unless all sessions have a standby to go to. The request is idempotent.",
            )
            .optional_body()
            .problem(
                409,
                "An owner or a suitable standby does not answer, or other sessions have arrived meanwhile",
            );
    });

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST_REGIONS, &FAIL_OVER, &DRAIN];

/// All regions, as one router sees them.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RegionList {
    /// The name of the router's own region.
    pub here: String,
    /// The regions, sorted by name.
    pub regions: Vec<RegionStatus>,
    /// The response times at this router, compared with their target.
    pub latency: Option<Outcome>,
    /// The name of the region that holds the schedules.
    pub home: Option<String>,
    /// The witness, if the router knows its nodes. Its state is `owner` while it can decide.
    pub witness: Option<CopyStatus>,
    /// How many voters of the witness are ready, by the region of their machine. Empty without a world.
    #[serde(default)]
    pub witness_voters: BTreeMap<String, usize>,
    /// The regions without which the witness would have no majority now.
    #[serde(default)]
    pub witness_needs: Vec<String>,
    /// The machines whose `world.toml` differs from that of the router.
    #[serde(default)]
    pub differing_machines: Vec<String>,
    /// Why a further region could not be lost now; empty if it could.
    #[serde(default)]
    pub problems: Vec<String>,
}

/// The state of the nodes that hold the sessions of a region.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RegionStatus {
    /// The name of the region.
    pub name: String,
    /// Its number, which is part of the ids of its sessions.
    pub number: u16,
    /// Number of configured nodes, including those of standbys.
    pub nodes: usize,
    /// Number of nodes that take requests.
    pub acting: usize,
    /// The latest epoch in which a cluster claims to own the sessions.
    pub epoch: Option<u64>,
    /// The `partner.location` of the cluster that takes requests.
    pub owner: Option<String>,
    /// Number of nodes on standby.
    pub standby: usize,
    /// Number of nodes that do not answer or that report an error.
    pub failing: usize,
    /// The smallest lag of a standby, in milliseconds.
    pub standby_behind_ms: Option<u64>,
    /// The smallest lag of a standby, in bytes.
    pub standby_behind_bytes: Option<u64>,
    /// The highest packet loss between a node that takes requests and other clusters.
    pub packet_loss_percent: Option<f64>,
    /// The round trip from the router to the nearest node that takes requests.
    pub round_trip_ms: Option<f64>,
    /// Whether idempotency keys can select the region.
    #[serde(default)]
    pub takes_keys: bool,
    /// Number of clusters that are meant to hold the sessions; null while none that answers says so.
    pub clusters: Option<usize>,
    /// Whether the owner has gone on without its standbys, so that none takes over by itself.
    #[serde(default)]
    pub alone: bool,
    /// Whether the feature level lets changes wait for another region by default. That also takes a witness.
    #[serde(default)]
    pub geo_by_default: bool,
    /// Every cluster that holds the sessions, the owner first.
    #[serde(default)]
    pub copies: Vec<CopyStatus>,
}

/// A cluster that holds the sessions of a region. Nodes that have never answered the router form a row of their own.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CopyStatus {
    /// Its `partner.location`.
    pub location: Option<String>,
    /// What its copy is worth.
    pub state: CopyState,
    /// For how many milliseconds it has been cut off or unreachable.
    pub silent_ms: Option<u64>,
    /// How far a standby is behind its owner, in milliseconds. That grows while it is cut off or unreachable.
    pub behind_ms: Option<u64>,
    /// Number of its nodes.
    pub nodes: usize,
    /// Number of its nodes that answer.
    pub answering: usize,
    /// Number of its voters, whether or not they run.
    #[serde(default)]
    pub voters: usize,
    /// Number of its voters that are ready.
    #[serde(default)]
    pub working: usize,
    /// Whether an operator has drained its location.
    #[serde(default)]
    pub drained: bool,
    /// The releases that they run.
    pub releases: Vec<String>,
    /// Whether one of them keeps changes that the cluster had acknowledged and the next owner never received.
    pub has_orphans: bool,
    /// Whether one of them has a witness, and cannot use it.
    #[serde(default)]
    pub witness_unreachable: bool,
    /// Whether the router reaches one of them only through another router.
    #[serde(default)]
    pub detour: bool,
}

/// Chooses the new owner of a region's sessions.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FailOverQuery {
    /// The `partner.location` of the new owner. By default, the standby that is least behind takes over: among equals,
    /// the one in the sessions' own region, or else the nearest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// A request to drain a region. It has no options.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRegionRequest {}

/// The result of draining a region.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DrainedRegion {
    /// The moves that were necessary.
    pub moved: Vec<RegionMove>,
}

/// A handover of a region's sessions to a standby.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RegionMove {
    /// The region whose sessions were moved.
    pub region: String,
    /// The `partner.location` of their new owner.
    pub to: Option<String>,
}
