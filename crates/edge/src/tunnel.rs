//! `CallHttp`: a request of the HTTP API within a gRPC call, at a node or a router.

use api::{ApiError, BODY_BYTES_MAX, error};
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{Extensions, HeaderMap, HeaderValue, Method, Uri, header},
};
use proto::api::{CallHttpRequest, CallHttpResponse};
use tower::ServiceExt as _;

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Runs a request through `routes`, with the headers and the connection of the call that has brought it. So it has the
/// same credentials, and passes the same checks, as if it had come by itself.
///
/// # Errors
///
/// It is no request of the API, or the response is no JSON of a size that fits.
pub async fn call(
    routes: Router,
    (mut headers, connection): (HeaderMap, Extensions),
    call: CallHttpRequest,
) -> Result<CallHttpResponse, ApiError> {
    let CallHttpRequest { method, path, body_json, idempotency_key } = call;
    let method =
        [Method::GET, Method::POST, Method::PUT, Method::DELETE].into_iter().find(|of| *of == *method);
    let method = method.ok_or_else(|| ApiError::invalid("method: expected GET, POST, PUT or DELETE"))?;
    let uri = path.parse::<Uri>().ok().filter(|_| path.starts_with("/v1/"));
    let uri =
        uri.ok_or_else(|| ApiError::invalid("path: expected /v1/ and the rest of a URL, percent-encoded"))?;
    if body_json.len() > BODY_BYTES_MAX {
        return Err(ApiError::invalid(format!("body_json: expected at most {BODY_BYTES_MAX} bytes")));
    }
    for name in ["content-length", "host", "te", "grpc-timeout", "grpc-accept-encoding", "accept-encoding"] {
        headers.remove(name);
    }
    for name in [header::CONTENT_TYPE, header::ACCEPT] {
        headers.insert(name, HeaderValue::from_static("application/json"));
    }
    if !idempotency_key.is_empty() {
        let key = HeaderValue::try_from(idempotency_key);
        headers
            .insert("idempotency-key", key.map_err(|_| ApiError::invalid("idempotency_key: expected text"))?);
    }
    let mut request = Request::new(Body::from(body_json));
    (*request.method_mut(), *request.uri_mut()) = (method, uri);
    (*request.headers_mut(), *request.extensions_mut()) = (headers, connection);

    let Ok(response) = routes.oneshot(request).await;
    let (parts, body) = response.into_parts();
    let text = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let refusal =
        |what: &str| ApiError::new(error::NOT_SUPPORTED, format!("the response {what}: use HTTP itself"));
    // Checked first, because a stream of events might never end.
    if text(header::CONTENT_TYPE).is_some_and(|kind| !kind.contains("/json") && !kind.contains("+json")) {
        return Err(refusal("is not JSON"));
    }
    let body =
        to_bytes(body, RESPONSE_BYTES_MAX).await.map_err(|_| refusal("exceeds 16 MiB, or broke off"))?;
    let seconds: u64 = text(header::RETRY_AFTER).and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
    Ok(CallHttpResponse {
        status: parts.status.as_u16().into(),
        body_json: String::from_utf8(body.into()).map_err(|_| refusal("is not JSON"))?,
        retry_after_ms: seconds.saturating_mul(1_000),
    })
}
