//! The HTTP and gRPC handlers of a node.
//!
//! Each protocol has a folder. Its handlers parse a request, call a service, and write the response. Before them, every
//! request passes `pipeline.rs`, which applies its row of the table of operations.
//!
//! - **Invariant:** a handler runs only if the request's token has the right of its row.
//! - **Invariant:** no protocol imports another one.
//! - **Invariant:** `http/routes.rs` matches on every operation, so a row without a handler does not compile.

mod audit;
mod caller;
mod decoding;
pub mod grpc;
pub mod http;
mod pipeline;
mod rights;
mod scope;
mod state;
mod token_store;

pub use dashboard::Dashboard;
pub use state::Gateway;
pub use token_store::TokenStore;
