//! Metrics, service levels, alerts, traces and log levels of a node.
//!
//! [`Metrics`], [`Slos`] and [`Traces`] record what happens. Consensus and the providers feed them through
//! [`NodeObserver`] and [`ModelObserver`]. [`Exporter`] and [`Alerts`] read the running node.
//!
//! - **Invariant:** whatever records holds no handle of the node, because the node holds its observer.
//! - **Invariant:** no part of the node that [`Exporter`] reads imports this crate.
//! - **Invariant:** every metric is declared through `sla::metrics`, so that [`metric_families`] lists all of them.
//! - **Not here:** the arithmetic of objectives and alert rules, which is in the crate `sla`.

pub mod alerts;
mod attribute;
pub mod audit;
pub mod doctor;
mod exporter;
mod gen_ai;
pub mod host;
mod logs;
pub mod metrics;
mod observers;
mod outbound;
mod sla;
pub mod traces;

pub use self::sla::{Ledger, SlaOptions, SlaTasks, Slos};
pub use alerts::Alerts;
pub use exporter::{Exporter, metric_families, warn_of_certificates};
pub use logs::Logs;
pub use metrics::Metrics;
pub use observers::{ModelObserver, NodeObserver};
pub use outbound::client_for;
pub use traces::Traces;
