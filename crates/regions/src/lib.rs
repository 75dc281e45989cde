//! The other clusters that hold the same shards: one cluster owns them, the others are its standbys.
//!
//! Which one that is follows from the log of each shard, whose entry `BeginEpoch` names the owner. To hand a shard
//! over, its owner adds that entry and nothing after it. The standby becomes the owner by applying it, so there are
//! never two, and nothing is lost. If the owner is gone, a standby adds the entry itself.
//!
//! Each module uses only those below it:
//!
//! | module | contents |
//! |---|---|
//! | `tasks.rs` | the loops that run on every node with a partner |
//! | `serve.rs`, `status.rs` | what this cluster tells the others, and what it tells operators and routers |
//! | `takeover/` | changes of the owner: by an operator, or with the consent of a witness; and what they leave |
//! | `replication/` | copies the owner's entries to the standbys |
//! | `handle.rs` | [`Regions`], through which the rest of a node uses this crate |
//! | `witness/` | this cluster as the witness of others, and the keeper of what their regions share |
//! | `partner/` | [`Partner`]: asks the other clusters, and holds this node's permission to act |
//! | `link/`, `shards.rs` | connections to the other clusters, and requests to this one's shards |
//!
//! - **Invariant:** with a witness, an owner that has a standby acts only while its lease lasts.
//! - **Invariant:** the clock in a description or a confirmation is checked before anything else in it is used.
//! - **Invariant:** nothing that a cluster with other sessions says is recorded, except that it is a stranger.
//! - **Not here:** the rules of leases and witnesses, which are in `geo`; sessions; metrics.

mod handle;
mod link;
mod moves;
mod partner;
mod replication;
mod serve;
mod shards;
mod status;
mod takeover;
mod tasks;
mod witness;

pub use handle::{Derivation, Regions};
pub use link::{RejoinPolicy, Route, Routes, admit};
pub use partner::{Lag, Partner};
pub use replication::copy::{CopyOptions, Error as CopyError, copy, find_owner};
pub use status::Troubles;
pub use takeover::{
    losses::{Loss, losses},
    rejoin::{is_successor, successor},
};
