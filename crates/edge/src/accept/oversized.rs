//! Refusals of a URL or a head that is too long. Hyper writes them before there is a request, without a reason.

use api::{ApiError, Problem, error, headers};
use axum::http::StatusCode;
use bytes::Bytes;

/// The limits of hyper for HTTP/1.
const REASONS: [(StatusCode, &str); 2] = [
    (StatusCode::URI_TOO_LONG, "the URL exceeds the limit of 65534 bytes"),
    (
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
        "the head of the request exceeds the limit of 100 headers or 408 KiB; its URL may have 65534 bytes",
    ),
];
const NO_BODY: &str = "content-length: 0\r\n";

/// The same response with problem details, if these bytes are such a refusal.
pub(super) fn explain(response: &[u8]) -> Option<Bytes> {
    let status = response.strip_prefix(b"HTTP/1.1 ")?;
    let (status, detail) =
        REASONS.into_iter().find(|(known, _)| status.starts_with(known.as_str().as_bytes()))?;
    let head = str::from_utf8(response).ok().filter(|head| head.ends_with("\r\n\r\n"))?;
    let (before, after) = head.split_once(NO_BODY)?;
    let problem = Problem {
        status: status.as_u16(),
        title: status.canonical_reason()?.to_owned(),
        ..ApiError::new(error::TOO_LARGE, detail).problem()
    };
    let body = serde_json::to_string(&problem).ok()?;
    let kind = format!("content-type: application/problem+json\r\n{}: {}", headers::CODE, problem.code);
    Some(format!("{before}{kind}\r\ncontent-length: {}\r\n{after}{body}", body.len()).into())
}
