//! HTTP requests and MCP calls of workflows, and the allow-lists of tenants.
//!
//! - **Invariant:** a request goes only to a host that the [`Policy`] allows, at an address that passes the [`Guard`].
//!   The authorization server that an MCP server names needs only the latter.
//! - **Invariant:** no output and no error contains a configured secret or an access token.
//! - **Invariant:** a large response is read only as fast as there is memory for it, and its time limit stands still
//!   meanwhile.
//! - **Not here:** templates, retries, starting processes.

mod access;
mod body;
mod client;
mod compression;
mod error;
mod guard;
mod hosts;
mod http;
pub mod mcp;
mod policy;
mod secrets;
mod tools;
mod url;

pub use error::Error;
pub use guard::Guard;
pub use hosts::HostPattern;
pub use policy::{AllowList, McpServer, OAuthClient, Policy};
pub use secrets::Credential;
pub use tools::{CallTotals, Caller, Tools};

pub use self::http::{Body, HttpRequest};
