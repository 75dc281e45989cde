//! The region router: sends every request to the region whose sessions it concerns.
//!
//! A region's sessions are held by a cluster, and by its standbys in other places. The router asks all of their nodes
//! who takes requests, and repeats a request elsewhere while a node fails or another cluster takes over. It stores
//! nothing: all routers come to the same decision, so any of them can be lost.
//!
//! A request passes through `routes`, `plan`, `dispatch`, `state` and `forward`, in this order. `dispatch` leaves each
//! kind of placement to a module: `starts`, `names`, `changes`, `list` and `sla`. They choose among the regions of
//! `topology`. `relay` is a worker to the owner of each region that a real worker serves. `checks` finds the
//! way to each node, which is a `detour` through the `transit` of another router while a link is broken.
//!
//! - **Invariant:** the row in [`api::Operation`] decides where a request goes, whether it is repeated and how it is
//!   measured. A request without a row is refused, so a new operation needs a new router.
//! - **Invariant:** whatever a router asks of a node, it asks with the credential of a client's request, except for
//!   health.
//! - **Not here:** checks of tokens, Raft, or stored data.

mod a2a;
mod billing;
mod callers;
mod calls;
mod certificates;
mod changes;
mod checks;
mod client;
mod connections;
mod cutoff;
mod detour;
mod discovery;
mod dispatch;
#[cfg(test)]
mod fixture;
mod forward;
mod grpc;
mod latency;
mod list;
mod metrics;
mod moves;
mod names;
mod node;
mod options;
mod plan;
mod quorums;
mod regions;
mod relay;
mod routes;
mod serve;
mod sla;
mod start_stream;
mod starts;
mod state;
mod status;
mod topology;
mod transit;
mod uploads;

pub use metrics::metric_families;
pub use options::{Options, RegionOptions, ServeMcpBatch};
pub use serve::{RegionRouter, StartError};
