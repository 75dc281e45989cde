//! Bodies with large values, in both directions.

use std::sync::Arc;

use api::{
    ApiError, BODY_BYTES_MAX, Operation,
    sessions::parse_id,
    sizes::{self, LARGE_BODY_BYTES_MAX},
};
use axum::{
    body::{Body, HttpBody as _},
    extract::{Path, Request, State},
    http::{HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use edge::upload::Upload;
use ids::{Seq, SessionId};
use serde::Serialize;
use service::large_values::{Chunks, Rendered};

use super::Tenant;
use crate::{
    decoding::{self, Metered},
    state::Gateway,
};

const JSON: [(header::HeaderName, HeaderValue); 1] =
    [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];

/// Whether a request may be larger than those of other operations.
pub(super) fn may_be_large(request: &Request, operation: Option<Operation>) -> bool {
    let is_ordinary = request.body().size_hint().upper().is_some_and(|len| len <= BODY_BYTES_MAX as u64);
    !is_ordinary && operation.is_some_and(sizes::carries_value)
}

/// Reads the body of an admitted request, unless its length shows that it would be refused.
pub(super) async fn receive(request: Request, is_batch: bool) -> Result<Request, ApiError> {
    let (parts, body) = request.into_parts();
    let body = Metered::new(body, 2, axum::Error::new).json().with_large_value();
    let mut upload = Upload::new(Body::new(body), LARGE_BODY_BYTES_MAX)?;
    while upload.advance().await? {}
    if is_batch {
        // Each start gets a copy of its input.
        decoding::charge(upload.received().len())?;
    }
    Ok(Request::from_parts(parts, Body::from(upload.finish())))
}

/// A response about a session, with its large values.
pub(super) fn whole(gateway: &Gateway, id: SessionId, body: &impl Serialize) -> Result<Response, ApiError> {
    gateway.sessions.large_values.render(id, body).map(json)
}

pub(super) fn json(text: Rendered) -> Response {
    match text {
        Rendered::Whole(text) => (JSON, text).into_response(),
        Rendered::Streamed(chunks) => streamed(chunks),
    }
}

/// Charges the request for parsing a text. While it arrived, that was done only for the size of an ordinary body.
pub(super) fn charge_parsing(text: &[u8]) -> Result<(), ApiError> {
    // One beyond the limit is refused instead.
    let parsed = (text.len() > BODY_BYTES_MAX).then(|| workflow::footprint::check(text).ok()).flatten();
    decoding::charge(parsed.unwrap_or(0))
}

pub(super) fn streamed(chunks: Chunks) -> Response {
    (JSON, Body::from_stream(chunks)).into_response()
}

/// Streams the value of an event, whatever its size.
pub(super) async fn event_value(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path((id, seq)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let expected = || format!("seq: expected the number of an event; found {seq:?}");
    let number = seq.parse().map_err(|_| ApiError::invalid(expected()))?;
    gateway.sessions.large_values.stream_event_value(&tenant, parse_id(&id)?, Seq(number)).await.map(streamed)
}
