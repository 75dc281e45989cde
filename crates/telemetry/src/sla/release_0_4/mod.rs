//! Measurements below feature level 5, as release 0.4 keeps them: each node has slots of its own in its metadata, and a
//! report merges those of all nodes. Once they are carried into the ledger, the nodes delete them.

mod attendance;
pub(super) mod carry_over;
mod cluster_slots;
mod node_slots;

pub(super) use self::{
    cluster_slots::{ClusterSlots, ask_measured},
    node_slots::NodeSlots,
};

/// The spans of which release 0.4 has slots.
const SPANS: [sla::Span; 3] = [sla::Span::Minute, sla::Span::Hour, sla::Span::Day];
