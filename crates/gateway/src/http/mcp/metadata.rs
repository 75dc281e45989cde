//! The protected resource metadata (RFC 9728), from which a client learns where to sign in.
//!
//! A client that gets a 401 without `resource_metadata` has to ask the well-known URL, so the challenge names none.

use std::sync::Arc;

use api::{ApiError, Result};
use axum::{
    extract::State,
    http::{header, request::Parts},
    response::{IntoResponse as _, Response},
};
use serde_json::json;

use crate::{http::Json, state::Gateway};

pub(in crate::http) async fn metadata(
    State(gateway): State<Arc<Gateway>>,
    request: Parts,
) -> Result<Response> {
    let servers = gateway.tokens.authorization_servers();
    if servers.is_empty() {
        return Err(ApiError::not_found("issuer with an https URL in [auth.jwt]; give the client a token"));
    }
    let resource = api::mcp::resource(&gateway.edge.own_origin(&request)?);
    let metadata = json!({"resource": resource, "authorization_servers": servers, "bearer_methods_supported": ["header"]});
    // The URL follows from the request, so no cache may give it to another caller.
    Ok(([(header::CACHE_CONTROL, "private, max-age=60")], Json(metadata)).into_response())
}
