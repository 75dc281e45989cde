//! Listeners, connection limits and the first checks of a request, for nodes and routers.
//!
//! A start within a [`batch`], and a request within the gRPC call of a [`tunnel`], is treated as a request of its own,
//! so neither needs rules of its own.
//!
//! - **Not here:** tokens, sessions, or anything else that only a node has.

pub mod accept;
pub mod batch;
pub mod billing;
mod cors;
pub mod inbox;
mod json;
pub mod listeners;
pub mod origin;
pub mod pages;
pub mod problem;
mod proxies;
pub mod responses;
mod shortage;
pub mod tunnel;
pub mod upload;

pub use accept::{ConnectionLimits, Endpoints, client_certificate};
pub use cors::Cors;
pub use json::{Body, Json, LargeFields, parse, parse_apart, parse_with_value, parse_with_value_at};
pub use proxies::Proxies;
pub use tls::{ClientCertificate, Remote};
