//! The region router: sends every request to the region whose sessions it concerns.
//!
//! A region's sessions are held by a cluster, and by its standbys in other places. The router asks all of their nodes
//! who takes requests, and repeats a request elsewhere while a node fails or another cluster takes over. It stores
//! nothing: all routers come to the same decision, so any of them can be lost.
//!
//! A request passes through `routes`, `plan`, `dispatch`, `state` and `forward`, in this order. `dispatch` leaves each
//! kind of placement to a module: `starts`, `names`, `catalog`, `list` and `levels`. They choose among the regions of
//! `topology`.
//!
//! - **Invariant:** the row in [`api::Operation`] decides where a request goes, whether it is repeated and how it is
//!   measured. Only requests without a row are judged by their names.
//! - **Not here:** checks of tokens, Raft, or stored data.

mod callers;
mod calls;
mod catalog;
mod certificates;
mod client;
mod cutoff;
mod dispatch;
#[cfg(test)]
mod fixture;
mod forward;
mod grpc;
mod latency;
mod levels;
mod list;
mod metrics;
mod moves;
mod names;
mod node;
mod options;
mod plan;
mod regions;
mod relay;
mod routes;
mod serve;
mod start_stream;
mod starts;
mod state;
mod status;
mod tokens;
mod topology;
mod unlisted;
mod uploads;

pub use metrics::metric_families;
pub use options::{Options, RegionOptions};
pub use serve::{RegionRouter, StartError};
