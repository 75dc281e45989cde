//! Service-level indicators (SLIs) and objectives (SLOs), measured by the cluster itself.
//!
//! - [`Recorder`] counts each [`Indicator`] with its [`Labels`], per minute, hour and day. Durations go into
//!   HdrHistograms with three significant digits, so merged values are as exact as recorded ones.
//! - [`session_events`] derives indicators from the events of sessions as a replica applies them. Their times
//!   are those of the log, so every replica counts the same. [`merge`] takes the largest of the replicas'
//!   counts, because a replica that was down has counted less. What only one node can see, such as the
//!   latency of its API, is summed.
//! - An [`Objective`] is a target for an indicator; [`report`] computes whether it was met in a window.
//! - [`trend`] shows an indicator slot by slot, and [`health`] says whether users suffer now.
//! - [`outage`] finds the time in which no node was up to measure anything.
//! - [`export`] adds up the measurements of several regions.
//! - [`alert`] evaluates alert rules.
//! - [`metrics`] declares and encodes the metrics of nodes and routers.
//! - **Invariant:** percentiles are merged from histograms, never averaged. Too little data is reported as such.
//! - **Not here:** network, disk, clock. The owner of a recorder provides them.

pub mod alert;
mod aliases;
mod cell;
pub mod export;
pub mod health;
mod indicator;
pub mod maintenance;
mod merge;
pub mod metrics;
mod objective;
pub mod outage;
mod packed;
pub mod prometheus;
mod recorder;
pub mod report;
pub mod session_events;
pub mod trend;
mod usage;
mod window;

pub use cell::Cell;
pub use indicator::{Indicator, Kind, Labels, Scope, Series};
pub use maintenance::Maintenance;
pub use merge::{Merged, merge};
pub use metrics::RESPONSE_SECONDS;
pub use objective::{Comparator, Error, Objective, Statistic, built_in, parse};
pub use recorder::Recorder;
pub use usage::ModelUsage;
pub use window::{Level, Window};

/// Messages between nodes.
pub use proto::sla as message;
