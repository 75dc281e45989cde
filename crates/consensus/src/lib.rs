//! Replicated shards: openraft integration, leadership, per-shard clocks, and delivery of effects.
//!
//! A [`Node`] opens the two databases in a data directory and runs one [`Group`] per shard, whether or not it
//! [hosts a replica](Group::is_hosted). Without one, the group reads rows from another node. A group accepts
//! commands ([`Group::propose`]), batches those that arrive together into one log entry, and replies to each
//! once its entry is applied. The side effects that an entry requests go to the shard's [`Effects`].
//!
//! - **Invariant:** effects are delivered and replies sent only after the rows of their batch are visible.
//! - **Invariant:** an entry's position is one more than the previous entry's. Every replica refuses all
//!   commands of an entry with a wrong position.
//! - **Invariant:** a write that the machine fails is never reported to Raft, which stops a shard for good on any
//!   storage error. Applying entries, installing a snapshot and computing a digest wait. The log and views stay
//!   readable.
//! - **Invariant:** a node proposes only removals once its disk is down to its reserve.
//! - **Invariant:** each effect reaches a new leader either through the tables or through its channel, never both.
//! - **Invariant:** a leader that is cut off refuses commands after five heartbeats. Requests in flight end as unknown
//!   within twenty.
//! - **Invariant:** a failed assertion stops one replica. The node reports it, and its other shards continue.
//! - **Invariant:** a replica that may have lost votes or entries is silent until every other voter has said what it
//!   knows.
//! - **Invariant:** a node answers no peer of another cluster, no message for another node, and no older start of a
//!   node.
//! - **Invariant:** a shard with old data has no engine and takes no other command until its feature level
//!   [is raised](Group::is_gated).
//! - **Invariant:** a replica is deleted only once a committed membership is without it, and its node never again votes
//!   for a log that ends before that entry.
//! - **Invariant:** a shard that cannot be reached is an error of its reader, never an empty shard.
//! - **Not here:** HTTP, model providers. This is the only crate that uses openraft.

pub mod backup;
pub mod clock;
pub mod encryption;
mod group;
mod groups;
#[doc(hidden)]
pub mod mutants;
mod net;
mod node;
mod permission;
mod placement;
mod raft;
pub mod recover;
pub mod scheduling;
pub mod standby;
mod versions;

pub use clock::{Clock, ClusterClock, SystemClock};
pub use group::{
    Group, Leadership, ProposeError, ReadError,
    calls::{CallHold, CallInFlight},
    chunks::StoreError,
    consistency::{ConsistencyCheck, ScrubReport, Verdict},
    copies::Copied,
    effects::Effects,
    history::{Backwards, History, HistoryError, Past, Standing},
    members::{Change, ChangeError, Member, Membership},
    progress::Progress,
    relay::Messages,
    watchers::SessionWatch,
};
pub use groups::{Groups, SHARDS_MAX};
pub use net::{Throttle, answer_as_new};
pub use node::{
    Error, Node, NodeOptions, ReadinessDelay, Status,
    join::{discover, discover_once, new_node_id},
    membership::SyncError,
    observer::Observer,
    peers::{AskError, Peers},
    requests::{RequestError, has_quorum},
    roster::{Introduced, Presence},
};
pub use permission::Permission;
pub use placement::{Layout, Move, NodePlacement, Placement, PlacementOptions, REPLICAS_MAX};
pub use raft::Activity;
pub use versions::{FinalizeError, Release, Unsupported};

/// Exports for tests that use openraft directly, such as its conformance suite. Not a public API.
#[doc(hidden)]
pub mod conformance {
    pub use crate::raft::{LogStore, StateMachine, Types};

    /// The Raft instance of a replica.
    #[must_use]
    pub fn raft(group: &crate::Group) -> openraft::Raft<Types, StateMachine> {
        group.raft()
    }
}
