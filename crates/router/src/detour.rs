//! Carries a router's requests to a node through another router, while the link between their regions is broken.

use api::headers::{DETOUR, ROUTER_KEY};
use axum::{
    http::{HeaderMap, HeaderValue},
    response::Response,
};

use crate::{client::Failure, regions::Way};

/// The values of [`DETOUR`] in a response: it is the node's, the node has received nothing, or that is unknown.
pub(crate) const PASSED: &str = "passed";
pub(crate) const UNSENT: &str = "unsent";
pub(crate) const LOST: &str = "lost";

/// Names the node in a request that takes a detour.
pub(crate) fn address(headers: &mut HeaderMap, way: Way<'_>, key: Option<&HeaderValue>) {
    let node = way.detour.and_then(|_| HeaderValue::from_str(way.region.url(way.node).as_str()).ok());
    if let Some((node, key)) = node.zip(key) {
        headers.insert(DETOUR, node);
        headers.insert(ROUTER_KEY, key.clone());
    }
}

/// Returns a response only if it is the node's. A router of release 0.4 would answer in the node's place.
pub(crate) fn unwrap(mut response: Response, way: Way<'_>) -> Result<Response, Failure> {
    if way.detour.is_none() {
        return Ok(response);
    }
    match response.headers_mut().remove(DETOUR) {
        Some(outcome) if outcome == PASSED => Ok(response),
        outcome => Err(Failure {
            cause: format!("the node answers neither directly nor through {}", way.url()),
            is_unsent: outcome.is_some_and(|outcome| outcome == UNSENT),
        }),
    }
}
