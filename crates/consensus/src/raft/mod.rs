//! openraft's types, and its traits implemented on our storage and network.

mod activity;
mod apply;
mod commits;
mod digests;
mod log_store;
mod machine;
mod network;
pub(crate) mod records;
mod sizes;

use std::fmt;

use ::machine::Outcome;
use bytes::Bytes;

use crate::Member;

pub use activity::Activity;
pub(crate) use activity::is_routine;
pub(crate) use commits::Commits;
pub(crate) use digests::RecordedDigest;
pub use log_store::LogStore;
pub use machine::StateMachine;
pub(crate) use machine::copy as copy_shard;
pub(crate) use machine::{Applied, SnapshotSource};
#[cfg(feature = "mutants")]
pub(crate) use network::Appended;
pub(crate) use network::{Network, PARTS_LEN, SentParts, export};

openraft::declare_raft_types!(
    /// openraft's configuration.
    pub Types:
        D = Body,
        R = Reply,
        NodeId = u64,
        Node = Member,
);

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;

/// The body of a normal entry, kept as encoded bytes.
#[derive(Clone)]
pub struct Body {
    /// The encoded commands.
    pub bytes: Bytes,
    /// The whole entry in its envelope, if it was read from the log or received.
    pub sealed: Option<Bytes>,
}

impl Body {
    /// The body of an entry that is not stored yet.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, sealed: None }
    }
}

impl PartialEq for Body {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Body {}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Body({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The result of an entry: one outcome per command.
#[derive(Debug, Default)]
pub struct Reply(pub Vec<Outcome>);
