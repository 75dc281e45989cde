//! The HTTP API.

mod a2a;
mod approvals;
mod attended;
mod audit;
mod backups;
mod billing;
pub mod bootstrap;
mod budgets;
mod cache;
mod calls;
mod changes;
mod clock;
mod cluster;
mod conversations;
mod doctor;
mod events;
mod health;
mod history;
mod json_rpc;
mod large;
mod mcp;
mod memory;
mod middleware;
mod openai;
mod routes;
mod schedules;
mod session_tokens;
mod sessions;
mod slos;
mod standby;
mod status;
mod stream;
mod system;
mod tenants;
mod timeline;
mod tokens;
mod trials;
mod updates;
mod workers;
mod workflows;

use std::sync::Arc;

use api::ApiError;
use auth::Principal;
use axum::{
    extract::FromRequestParts,
    http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts},
};
use edge::{Body, Json, parse};

pub use self::{
    mcp::serve_batch as serve_mcp_batch,
    routes::{metrics_only, routes},
};
use crate::pipeline;

/// Tells proxies to forward a stream without buffering. nginx would hold it back until a page is full.
const UNBUFFERED: [(HeaderName, HeaderValue); 1] =
    [(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"))];

/// Whether a client accepts a media type. Media types are case-insensitive (RFC 9110, 8.3.1).
fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let named = |value: &HeaderValue| {
        let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
        value
            .split(',')
            .any(|of| of.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(media_type))
    };
    headers.get_all(header::ACCEPT).iter().any(named)
}

/// The principal of a request, by its bearer token.
struct Caller(Arc<Principal>);

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        pipeline::principal(&parts.extensions).cloned().map(Self)
    }
}

/// The tenant of a request, by its bearer token.
struct Tenant(String);

impl<S: Sync> FromRequestParts<S> for Tenant {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self(pipeline::principal(&parts.extensions)?.tenant.clone()))
    }
}
