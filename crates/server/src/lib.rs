//! Reads the configuration, and wires the parts of a node.
//!
//! [`Server::start`] turns a [`Config`] into a running node.
//!
//! - **Invariant:** no other crate knows the configuration file. They take plain options.
//! - **Invariant:** the state is flushed only once the last handle of the node is back, so nothing writes after it.
//! - **Not here:** anything that a request does. It enters in `gateway`, and is carried out in `service`.

pub mod config;
mod doctor;
mod error;
mod startup;
mod vendors;

pub use api::{ApiError, CODES, Code};
pub use config::Config;
pub use consensus::scheduling::runtime;
pub use error::StartError;
pub use providers::{Redactor, Route, Secret};
pub use secrets::{is_reference, is_stored, variables as variables_of_secret};
pub use startup::{Server, preflight};
pub use telemetry::Logs;
