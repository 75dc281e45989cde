//! Sends a request to a region, again if necessary.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use api::{
    Operation, REGION_HEADER,
    error::{self, ApiError},
    headers,
    operations::Retry,
};
use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts},
    response::Response,
};
use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tokio::time::{Instant, sleep};

use crate::{
    client::Failure,
    connections::Clients,
    latency::Timing,
    plan::{KEY_HEADER, Plan, Source, Transport},
    regions::Region,
};

/// How long a request waits for a node that can answer it. A standby takes over within 15 seconds at worst.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a request to all regions waits for one of them. An election is faster.
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before a request is repeated that a node could not serve, for example because a shard elects its leader.
const PAUSE: Duration = Duration::from_millis(100);

/// Headers that concern a single connection (RFC 9110, 7.6.1).
pub(super) const OF_CONNECTION: [HeaderName; 7] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];
/// Headers of a request that the router has dealt with. To the node, a page of the router would be foreign.
const OF_ROUTER: [HeaderName; 11] = [
    header::HOST,
    header::EXPECT,
    header::CONTENT_LENGTH,
    header::ORIGIN,
    HeaderName::from_static("sec-fetch-site"),
    HeaderName::from_static(REGION_HEADER),
    HeaderName::from_static(headers::AWAY),
    HeaderName::from_static(headers::ELAPSED),
    HeaderName::from_static(headers::ROUTER_KEY),
    HeaderName::from_static(headers::REVISION),
    HeaderName::from_static(headers::COPIED_REVISION),
];

/// A request that can be sent to several nodes.
#[derive(Debug, Clone)]
pub(super) struct Outgoing {
    method: Method,
    /// Path and query.
    target: String,
    headers: HeaderMap,
    /// The idempotency key, if the router has to make one up. The first attempt sets it for all copies.
    own_key: Option<Arc<OnceLock<String>>>,
    body: Bytes,
    plan: Plan,
    /// The client's request that it stands for; `None` for one of the router itself.
    timing: Option<Arc<Timing>>,
}

impl Outgoing {
    pub(super) fn from_http(parts: Parts, body: Bytes) -> Result<Self, ApiError> {
        Ok(Self::new(Plan::from_http(&parts, &body)?, parts, body))
    }

    pub(super) fn new(plan: Plan, parts: Parts, body: Bytes) -> Self {
        let Parts { method, uri, mut headers, .. } = parts;
        remove_own(&mut headers);
        let target = uri.path_and_query().map_or("/", |target| target.as_str()).to_owned();
        // With a key, the router can repeat the request if the response is lost.
        let own_key = (plan.retry == Retry::WithKey && !headers.contains_key(KEY_HEADER)).then(Arc::default);
        Self { method, target, headers, own_key, body, plan, timing: Some(Arc::new(Timing::new())) }
    }

    /// A request of the router itself, with a client's credential. The body, if any, is JSON or a workflow.
    pub(super) fn own(
        method: Method,
        target: &str,
        authorization: Option<&HeaderValue>,
        body: Option<(&'static str, Bytes)>,
    ) -> Result<Self, ApiError> {
        let mut request = Request::builder().method(method).uri(target);
        if let Some(authorization) = authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        if let Some((content_type, _)) = &body {
            request = request.header(header::CONTENT_TYPE, *content_type);
        }
        let request = request.body(()).map_err(|error| ApiError::invalid(error.to_string()))?;
        let request =
            Self::from_http(request.into_parts().0, body.map(|(_, body)| body).unwrap_or_default())?;
        Ok(Self { timing: None, ..request })
    }

    /// Lets a request of the router count for the service levels in place of a client's request.
    pub(super) fn replacing(self, request: &Self) -> Self {
        Self { timing: request.timing.clone(), ..self }
    }

    /// A copy of the request with one of the headers that only routers send.
    pub(super) fn with_header(&self, name: &'static str, value: impl Into<HeaderValue>) -> Self {
        let mut request = self.clone();
        request.headers.insert(name, value.into());
        request
    }

    /// Path and query.
    pub(super) fn target(&self) -> &str {
        &self.target
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.body
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether the second of two equal requests changes nothing.
    fn is_repeatable(&self) -> bool {
        match self.plan.retry {
            Retry::Read | Retry::Idempotent | Retry::WithKey => true,
            Retry::WithClientKey | Retry::Never | Retry::Streamed => false,
        }
    }

    /// The key that the router gives to the request. That of a start names a shard of the first node that is asked.
    fn own_key(&self, region: &Region, node: usize) -> Option<HeaderValue> {
        let key = self.own_key.as_ref()?.get_or_init(|| {
            let suffix = if self.is_start() { region.key_suffix(node).lock().clone() } else { String::new() };
            format!("{}{:032x}{suffix}", headers::ROUTER_KEY_PREFIX, rand::random::<u128>())
        });
        HeaderValue::from_str(key).ok()
    }

    fn is_start(&self) -> bool {
        self.plan.operation == Operation::StartSession && self.plan.transport == Transport::Http
    }

    async fn attempt(&self, clients: &Clients, region: &Region, node: usize) -> Result<Response, Failure> {
        let claim = self.timing.as_deref().and_then(Timing::claim);
        let elapsed = match &claim {
            Some(claim) => claim.elapsed(region.round_trip().unwrap_or_default()),
            None => HeaderValue::from_static(headers::UNCOUNTED),
        };
        let response = self.exchange(clients, region, node, elapsed).await?;
        if let Some(claim) = claim.filter(|_| !has_code(&response, error::STANDBY)) {
            claim.keep();
        }
        if self.is_start() && is_success(&response) {
            let suffix = response.headers().get(headers::KEY_SUFFIX).and_then(|suffix| suffix.to_str().ok());
            suffix.unwrap_or_default().clone_into(&mut region.key_suffix(node).lock());
        }
        Ok(response)
    }

    async fn exchange(
        &self,
        clients: &Clients,
        region: &Region,
        node: usize,
        elapsed: HeaderValue,
    ) -> Result<Response, Failure> {
        let _unanswered = region.count_request(node);
        let (method, mut headers, body) = (self.method.clone(), self.headers.clone(), self.body.clone());
        headers.insert(headers::ELAPSED, elapsed);
        headers.extend(self.own_key(region, node).map(|key| (KEY_HEADER, key)));
        if let Some(key) = &clients.key {
            headers.insert(headers::ROUTER_KEY, key.clone());
        }
        if self.plan.transport != Transport::Http {
            let mut request = Request::new(Body::from(body));
            (*request.method_mut(), *request.headers_mut()) = (method, headers);
            let invalid = |_| Failure { cause: format!("invalid path {:?}", self.target), is_unsent: true };
            *request.uri_mut() = self.target.parse().map_err(invalid)?;
            let is_stream = self.plan.transport == Transport::DedicatedChannel;
            return clients.call(region.way(node), request, is_stream).await;
        }
        clients.request(region.way(node), method, &self.target, headers, body.into()).await
    }

    /// Answers a stale read from a standby that is nearer than the owner. Only the owner can say that a session does
    /// not exist.
    async fn read_nearby(&self, clients: &Clients, region: &Region) -> Option<Response> {
        let is_final =
            |response: &Response| is_success(response) || matches!(response.status().as_u16(), 400..=403);
        for node in region.nearer_standbys() {
            let response = tokio::select! {
                answered = self.attempt(clients, region, node) => answered.ok().filter(is_final),
                () = region.silent(node) => None,
            };
            if response.is_some() {
                return response;
            }
        }
        None
    }

    /// Tries one node after the other until one responds, for up to [`RETRY_TIMEOUT`]. While no node can have received
    /// the request, gives up once the region has been down for `unsent_timeout`. `repeated` counts the retries.
    ///
    /// Also returns the node of the owner that has responded.
    pub(super) async fn send(
        &self,
        clients: &Clients,
        region: &Region,
        unsent_timeout: Duration,
        repeated: &Counter,
    ) -> Result<(Response, Option<usize>), ApiError> {
        let (mut is_unsent, mut began) = (true, Instant::now());
        let (is_read, is_repeatable) = (self.plan.retry == Retry::Read, self.is_repeatable());
        let (mut until, mut refused) = (began + RETRY_TIMEOUT, None);
        loop {
            if self.plan.source == Source::OwnerOrStandby
                && let Some(response) = self.read_nearby(clients, region).await
            {
                return Ok((named(response, region), None));
            }
            let down_since = region.down_since().unwrap_or(began);
            let deadline = if is_unsent { (down_since + unsent_timeout).min(until) } else { until };
            let node = region.node_after(refused, deadline).await;
            let Some(node) = node.filter(|_| Instant::now() < until) else {
                return Err(if is_unsent { unavailable(region) } else { unknown("no node answers") });
            };
            let attempted = Instant::now();
            let answered = tokio::select! {
                answered = self.attempt(clients, region, node) => answered,
                () = region.silent(node) => {
                    Err(Failure { cause: "the node does not answer".to_owned(), is_unsent: false })
                }
            };
            if attempted.elapsed() > RETRY_TIMEOUT {
                // The node was at work, such as waiting for a session to end.
                began = Instant::now();
                until = began + RETRY_TIMEOUT;
            }
            match answered {
                // A standby has done nothing.
                Ok(response) if has_code(&response, error::STANDBY) => region.avoid(node),
                Ok(response) => {
                    let is_final = !is_unavailable(&response) || !is_repeatable;
                    if is_final || Instant::now() + PAUSE >= until {
                        return Ok((named(response, region), Some(node)));
                    }
                    (is_unsent, refused) = (is_read, Some(node));
                    sleep(PAUSE).await;
                }
                Err(failure) => {
                    region.avoid(node);
                    tracing::debug!(region = %region.name, url = %region.url(node), cause = failure.cause, "no answer");
                    if !is_repeatable && !failure.is_unsent {
                        return Err(unknown(&failure.cause));
                    }
                    is_unsent &= failure.is_unsent || is_read;
                }
            }
            repeated.inc();
        }
    }

    /// Sends the request to one node, under another path.
    pub(super) async fn send_to(
        self,
        clients: &Clients,
        region: &Region,
        node: usize,
        path: &str,
    ) -> Result<Response, ApiError> {
        let request = Self { target: path.to_owned(), ..self };
        let sent = tokio::select! {
            sent = request.attempt(clients, region, node) => sent,
            () = region.silent(node) => return Err(unknown("the node does not answer")),
        };
        sent.map(|response| named(response, region))
            .map_err(|failure| ApiError::new(error::UNAVAILABLE, failure.cause))
    }
}

/// Sends an HTTP request of any size to a node that takes requests. It cannot be repeated.
pub(super) async fn stream(
    clients: &Clients,
    region: &Region,
    request: Request<Body>,
    until: Instant,
) -> Result<Response, ApiError> {
    let node = region.node(until).await.ok_or_else(|| unavailable(region))?;
    let _unanswered = region.count_request(node);
    let (mut parts, body) = request.into_parts();
    remove_own(&mut parts.headers);
    let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
    let body = reqwest::Body::wrap_stream(body.into_data_stream());
    let sent = clients.request(region.way(node), parts.method, target, parts.headers, body).await;
    Ok(named(sent.map_err(|failure| ApiError::new(error::UNAVAILABLE, failure.cause))?, region))
}

pub(super) fn has_code(response: &Response, code: &error::Code) -> bool {
    response.headers().get(headers::CODE).is_some_and(|name| name == code.name)
}

/// Whether a request has succeeded. The status of a gRPC call is among the headers only if it has failed.
pub(super) fn is_success(response: &Response) -> bool {
    response.status().is_success() && !response.headers().contains_key("grpc-status")
}

pub(super) fn is_unavailable(response: &Response) -> bool {
    let status = response.headers().get("grpc-status");
    let is_unavailable =
        response.status() == StatusCode::SERVICE_UNAVAILABLE || status.is_some_and(|status| status == "14");
    is_unavailable && !has_code(response, error::WRONG_REGION)
}

/// Nothing was sent.
pub(super) fn unavailable(region: &Region) -> ApiError {
    let detail = format!("no node takes requests for region {}", region.name);
    ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::REGION_UNAVAILABLE, detail) }
}

fn unknown(cause: &str) -> ApiError {
    ApiError::new(error::UNAVAILABLE, format!("{cause}; the request may have been applied"))
}

fn remove_own(headers: &mut HeaderMap) {
    // Only nodes check the token that has let this page in. One of release 0.4 cannot, and has to refuse the page.
    let origin = headers.get(header::ORIGIN).filter(|_| edge::pages::has_session_token(headers)).cloned();
    OF_CONNECTION.iter().chain(&OF_ROUTER).for_each(|name| drop(headers.remove(name)));
    headers.extend(origin.map(|origin| (header::ORIGIN, origin)));
}

/// The response for the client, which names the region.
pub(super) fn named(mut response: Response, region: &Region) -> Response {
    let headers = response.headers_mut();
    OF_CONNECTION.iter().for_each(|name| drop(headers.remove(name)));
    if let Ok(name) = HeaderValue::from_str(&region.name) {
        headers.insert(REGION_HEADER, name);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_start_has_the_suffix_of_the_first_node_that_is_asked() {
        let urls = ["http://127.0.0.1:1", "http://127.0.0.1:2"].map(|url| url.parse().unwrap());
        let region = Region::new("eu", ids::RegionId(1), urls.into());
        "~s1.0000000a".clone_into(&mut region.key_suffix(0).lock());
        "~s2.0000000b".clone_into(&mut region.key_suffix(1).lock());
        let outgoing = |request: axum::http::request::Builder| {
            Outgoing::from_http(request.body(()).unwrap().into_parts().0, Bytes::new()).unwrap()
        };
        let start = outgoing(Request::post("/v1/sessions"));
        let key = start.with_header(headers::AWAY, 1).own_key(&region, 1).unwrap();
        let text = key.to_str().unwrap();
        assert!(headers::is_router_key(text) && text.ends_with("~s2.0000000b"), "{text}");
        assert_eq!(start.own_key(&region, 0).unwrap(), key, "a repetition keeps it");
        assert_eq!(outgoing(Request::post("/v1/sessions").header(KEY_HEADER, "k")).own_key(&region, 0), None);
    }

    #[test]
    fn a_node_sees_the_origin_of_a_page_that_only_a_sessions_token_has_let_in() {
        for (token, is_kept) in [("Bearer orc_session_a.b", true), ("Bearer orc_1234", false)] {
            let request = Request::get("/v1/sessions/ses_1/stream").header("origin", "https://shop.example");
            let parts = request.header("authorization", token).body(()).unwrap().into_parts().0;
            let sent = Outgoing::from_http(parts, Bytes::new()).unwrap();
            assert_eq!(sent.headers.contains_key(header::ORIGIN), is_kept);
        }
    }

    #[test]
    fn requests_that_a_node_carries_out_once_are_repeated() {
        let outgoing = |method: Method, path: &str| {
            let request = Request::builder().method(method).uri(path).body(()).unwrap();
            Outgoing::from_http(request.into_parts().0, Bytes::new()).unwrap()
        };
        assert!(outgoing(Method::GET, "/v1/sessions/ses_1").is_repeatable());
        for path in ["/v1/sessions", "/v1/sessions/ses_1/signal", "/v1/sessions/ses_1/approve?x=1"] {
            let sent = outgoing(Method::POST, path);
            assert!(sent.own_key.is_some() && sent.is_repeatable(), "{path}");
        }
        let write = Request::post("/v1/memory/notes/records").header(KEY_HEADER, "k").body(()).unwrap();
        let write = Outgoing::from_http(write.into_parts().0, Bytes::new()).unwrap();
        assert!(!write.is_repeatable(), "nodes ignore its key");
        for path in ["/v1/sessions/import", "/v1/backups", "/v1/memory/notes/records"] {
            let sent = outgoing(Method::POST, path);
            assert!(sent.own_key.is_none() && !sent.is_repeatable(), "{path}");
        }
    }
}
