//! Lets a page of any origin use the token for a session or a conversation.
//!
//! The checks of origin keep a page from using what only its browser has: a place in the network, or a certificate.
//! Such a token is the page's own, and a node that is shown one goes by nothing else, even if it has no credentials.

use std::{sync::Arc, time::Duration};

use api::{
    Operation,
    session_tokens::{self, TokenRight},
};
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderName, Method, header},
    middleware::Next,
    response::Response,
};
use tower::{Layer as _, ServiceExt as _};
use tower_http::cors::{AllowHeaders, Any, CorsLayer};

use crate::cors::Cors;

/// How long a browser may remember the answer to a preflight.
const MAX_AGE: Duration = Duration::from_secs(600);

/// Whether a request has what looks like the token for a session or a conversation.
#[must_use]
pub fn has_session_token(headers: &HeaderMap) -> bool {
    text(headers, &header::AUTHORIZATION).and_then(session_tokens::in_header).is_some()
}

/// Whether a request may come from any origin.
pub(crate) fn is_open(request: &Request) -> bool {
    has_session_token(request.headers()) && takes_token(request.method(), request)
}

fn takes_token(method: &Method, request: &Request) -> bool {
    Operation::from_http(method, request.uri().path()).and_then(TokenRight::of).is_some()
}

/// Whether a preflight may be for such a request. It shows no token, so the request itself is checked again.
fn is_open_preflight(request: &Request, origin: &str, listed: Option<&Cors>) -> bool {
    let headers = request.headers();
    let method = text(headers, &header::ACCESS_CONTROL_REQUEST_METHOD).and_then(|name| name.parse().ok());
    let mut names = text(headers, &header::ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default().split(',');
    let is_open = |method: Method| {
        takes_token(&method, request) && !listed.is_some_and(|listed| listed.allows(origin, &method))
    };
    request.method() == Method::OPTIONS
        && names.any(|name| name.trim().eq_ignore_ascii_case("authorization"))
        && method.is_some_and(is_open)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Answers the preflights of such requests, and lets the page read their responses. `listed` answers its own.
pub(crate) async fn open(State(listed): State<Option<Arc<Cors>>>, request: Request, next: Next) -> Response {
    let applies = text(request.headers(), &header::ORIGIN)
        .is_some_and(|origin| is_open(&request) || is_open_preflight(&request, origin, listed.as_deref()));
    if !applies {
        return next.run(request).await;
    }
    let cors = CorsLayer::new()
        .allow_origin(Any)
        .allow_methods([Method::GET, Method::POST])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(Any)
        .max_age(MAX_AGE);
    // Boxed, as few requests need the space.
    let Ok(response) = Box::pin(cors.layer(next).oneshot(request)).await;
    response
}
