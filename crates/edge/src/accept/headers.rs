//! The headers by which every response tells browsers to be careful.

use axum::http::{HeaderMap, HeaderValue, Request, header};

/// Whether the response to a request over TLS may forbid plain HTTP. Browsers apply that to every port of the host,
/// which on `localhost` would break the other servers of a developer.
pub(super) fn may_require_tls<B>(request: &Request<B>) -> bool {
    let host = request.uri().host().or_else(|| request.headers().get(header::HOST)?.to_str().ok());
    host.is_some_and(|host| host.split(':').next() != Some("localhost"))
}

pub(super) fn add(headers: &mut HeaderMap, requires_tls: bool) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(header::REFERRER_POLICY, const { HeaderValue::from_static("no-referrer") });
    if requires_tls {
        headers.insert(
            header::STRICT_TRANSPORT_SECURITY,
            const { HeaderValue::from_static("max-age=31536000") },
        );
    }
}
