//! Service-level indicators (SLIs), objectives (SLOs) and cost, read from the ledger of the state machine.
//!
//! - A request names a [`Period`]. A [`Plan`] says which cells of the ledger it needs, and [`Measured`] adds them up,
//!   with the uptime that follows from the [`Ticks`] of the shards.
//! - An [`Objective`] is a target for an [`Indicator`]; [`report`] computes whether it was met.
//! - [`trend`] shows an indicator slot by slot, and [`health`] says whether users suffer now.
//! - A [`Collector`] holds what only one process can see, such as the latency of its API.
//! - [`export`] takes the measurements of a region to a router.
//! - [`release_0_4`] reads and writes the measurements of the previous release.
//! - [`alert`] evaluates alert rules.
//! - [`metrics`] declares and encodes the metrics of nodes and routers.
//! - **Invariant:** percentiles are merged from histograms, never averaged. Too little data is reported as such.
//! - **Invariant:** a [`Measured`] holds nothing that its tenant may not see.
//! - **Not here:** network, disk, clock, or the counting of sessions, which is in [`machine::ledger`].

pub mod alert;
mod collector;
mod cost;
mod counters;
pub mod export;
mod grouping;
pub mod health;
mod indicator;
pub mod maintenance;
mod measured;
pub mod metrics;
mod objective;
mod packed;
mod period;
mod plan;
pub mod prometheus;
pub mod release_0_4;
pub mod report;
#[cfg(test)]
mod testing;
pub mod trend;
mod uptime;
mod window;
mod wire;

pub use collector::Collector;
pub use cost::Cost;
pub use counters::Counters;
pub use indicator::Kind;
pub use machine::ledger::{
    Cell, Counts, Detail, Histogram, Indicator, Sample, Series, SeriesRef, Span, Spending,
};
pub use maintenance::Maintenance;
pub use measured::{Measured, Takeover};
pub use metrics::RESPONSE_SECONDS;
pub use objective::{Comparator, Error, Objective, Statistic, built_in, parse};
pub use period::{Period, PeriodBounds, PeriodError};
pub use plan::Plan;
pub use uptime::{Outage, Ticks};
pub use window::Window;

/// Messages between nodes.
pub use proto::sla as message;
