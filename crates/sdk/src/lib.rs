//! Rust SDK of Orchestra.
//!
//! A [`client::Client`] starts, follows and steers sessions, and [`api`] has the generated clients for all calls.
//! [`worker::run`] executes the `task` steps of workflows. A worker keeps an outcome until the cluster has recorded it,
//! and presents its unfinished tasks when it connects again:
//!
//! ```no_run
//! use sdk::worker::{self, Failure, Options, Task};
//! use serde_json::json;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), worker::Error> {
//! let options = Options {
//!     endpoints: vec!["http://127.0.0.1:7101".into()],
//!     name: "warehouse-1".into(),
//!     queues: vec!["orders".into()],
//!     capacity: 8,
//!     ca: None,
//!     token: None,
//! };
//! let handler = |task: Task| async move {
//!     let Some(order) = task.input["id"].as_u64() else {
//!         return Err(Failure { code: "no_id".into(), message: "an order has an id".into(), permanent: true });
//!     };
//!     Ok(json!({"order": order, "state": "on its way"}))
//! };
//! // Until Ctrl-C. Running tasks are then finished and reported.
//! let stop = async { tokio::signal::ctrl_c().await.unwrap_or_default() };
//! worker::run(options, handler, stop).await
//! # }
//! ```

pub mod client;
pub mod starter;
mod token;
pub mod worker;

pub use proto::api;
pub use token::{TokenError, TokenSource};

/// Has `cargo test` compile the examples of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
