//! The contract of the API: operations, requests, responses and error codes.
//!
//! [`Operation`] is the table that says who may call what, where a router sends it, whether it is repeated and how it
//! is measured. The module of each resource has the types of its requests and responses, and an [`Endpoint`] for each
//! of its routes. Nodes, routers and the command line use these, and `openapi.json` is generated from them. Paths come
//! from the table, because a library that annotates handlers would repeat each method and path.
//!
//! - **Invariant:** every error returned to a client has a stable code, and contains no secret.
//! - **Invariant:** a response of the previous release can be read, so a field that is added has a default.
//! - **Invariant:** HTTP and gRPC have the same fields, except where `tests/it/parity.rs` lists a difference.
//! - **Not here:** any I/O. Neither this crate nor `edge`, `auth`, `dashboard` or `router` reaches Raft or RocksDB.

pub mod a2a;
pub mod approvals;
pub mod audit;
pub mod backups;
pub mod budget_keys;
pub mod budgets;
pub mod cache;
pub mod calls;
pub mod clock;
pub mod cluster;
pub mod conversations;
pub mod cost;
pub mod cursor;
pub mod display;
pub mod doctor;
mod endpoint;
pub mod error;
pub mod events;
pub mod headers;
pub mod health;
pub mod history;
pub mod journal;
mod json_rpc;
pub mod keys;
pub mod mcp;
pub mod memory;
mod name;
mod number;
pub mod openai;
pub mod openapi;
pub mod operations;
pub mod paging;
pub mod queues;
pub mod router;
pub mod schedules;
pub mod session_tokens;
pub mod sessions;
pub mod sizes;
pub mod sla;
pub mod spreadsheet;
pub mod standby;
pub mod statement;
pub mod status;
pub mod stream;
pub mod system;
pub mod tenants;
mod text;
pub mod timeline;
pub mod tokens;
#[cfg(feature = "transport")]
mod transport;
pub mod upkeep;
pub mod versions;
pub mod workflows;

pub use endpoint::{BODY_BYTES_MAX, Done, Endpoint, REGION_HEADER};
pub use error::{ApiError, CODES, Code, Problem, Result};
pub use number::WholeNumber;
pub use openapi::OPENAPI;
pub use operations::{Operation, Right};
pub use text::{Text, TextForm};
#[cfg(feature = "transport")]
pub use transport::grpc_code;
