//! The state that all handlers of a router share, and the requests that they send to regions.

use std::{sync::Arc, time::Duration};

use api::{
    CODES, Problem,
    error::{self, ApiError},
    headers,
};
use axum::{
    http::{Method, header},
    response::Response,
};
use futures_util::future::join_all;
use ids::RegionId;
use quick_cache::sync::Cache;
use serde::de::DeserializeOwned;
use tokio::{sync::watch, time::Instant};

use crate::{
    callers::{Caller, Callers},
    connections::Clients,
    cutoff,
    forward::{ELECTION_TIMEOUT, Outgoing, RETRY_TIMEOUT, is_success, is_unavailable},
    latency::Latency,
    metrics::Metrics,
    options::ServeMcpBatch,
    plan::Transport,
    regions::Region,
    topology::{Scope, Topology},
};

/// Maximum size of a response that the router reads. A page has at most 500 sessions.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of further regions that a request is sent to: that of its lock, that of its key, and one more for
/// each if it has just moved.
const REDIRECTS_MAX: usize = 4;

/// Router state shared by all handlers.
pub(crate) struct Shared {
    pub(crate) topology: Topology,
    pub(crate) witness: Option<Arc<Region>>,
    /// Hash of the file from which the router's settings were derived.
    pub(crate) world: Option<String>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) callers: Callers,
    /// The region of a caller's name that nodes do not place, by its path, and until when that may be assumed.
    pub(crate) names: Cache<(u128, String), (RegionId, Instant)>,
    pub(crate) metrics: Metrics,
    pub(crate) latency: Arc<Latency>,
    pub(crate) clock: fn() -> ids::Timestamp,
    pub(crate) serve_mcp_batch: ServeMcpBatch,
    /// Becomes true when the router stops.
    pub(crate) stopping: watch::Receiver<bool>,
}

/// The responses of all regions to one request.
pub(crate) struct Gathered<'a> {
    /// The successful ones, that of the home first.
    pub(crate) responses: Vec<(&'a Arc<Region>, Response)>,
    /// The names of the regions that take no requests.
    pub(crate) missing: Vec<String>,
    /// The first refusal.
    pub(crate) refusal: Option<Response>,
}

impl Shared {
    /// The regions that a caller may use, as far as this router knows.
    pub(crate) fn scope(&self, caller: &Caller) -> Scope<'_> {
        self.topology.scope(&caller.regions())
    }

    /// Sends a request to one region, and records how long that takes. It gives up once the region has been down for
    /// `unsent_timeout`, unless a node may have received it.
    pub(crate) async fn send(
        &self,
        caller: &Caller,
        region: &Region,
        request: &Outgoing,
        unsent_timeout: Duration,
    ) -> Result<Response, ApiError> {
        let (began, repeated) = (Instant::now(), self.metrics.repeated(&region.name));
        let sent = request.send(&self.clients, region, unsent_timeout, &repeated).await;
        let status =
            sent.as_ref().map_or_else(|error| error.code.status, |(response, _)| response.status().as_u16());
        self.metrics.answered(&region.name, status, began.elapsed());
        let (mut response, node) = sent?;
        caller.learn(&mut response);
        let Some(node) = node else { return Ok(response) };
        Ok(self.guard(response, request.plan().transport, (region, node)))
    }

    /// Ends a streamed response when its node is lost, or the router stops.
    pub(crate) fn guard(
        &self,
        response: Response,
        transport: Transport,
        (region, node): (&Region, usize),
    ) -> Response {
        let is_stream = match transport {
            Transport::Http => {
                response.status() == 200 && !response.headers().contains_key(header::CONTENT_LENGTH)
            }
            Transport::SharedChannel => false,
            Transport::DedicatedChannel => is_success(&response),
        };
        if !is_stream {
            return response;
        }
        let (lost, mut stopping) = (region.lost(node), self.stopping.clone());
        cutoff::when(response, async move {
            tokio::select! {
                () = lost => {}
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        })
    }

    /// Sends a request on for as long as a node answers that one of its names lives in another region.
    pub(crate) async fn follow(
        &self,
        caller: &Caller,
        request: &Outgoing,
        mut response: Response,
    ) -> Result<Response, ApiError> {
        for _ in 0..REDIRECTS_MAX {
            let number =
                response.headers().get(headers::LIVES_IN).and_then(|value| value.to_str().ok()?.parse().ok());
            let Some(region) = number.and_then(|number| self.topology.region(RegionId(number)).ok()) else {
                return Ok(response);
            };
            response = Box::pin(self.send(caller, region, request, RETRY_TIMEOUT)).await?;
        }
        if response.headers().contains_key(headers::LIVES_IN) {
            return Err(ApiError::new(
                error::UNAVAILABLE,
                "a name of the request is changing its region; retry it",
            ));
        }
        Ok(response)
    }

    /// Sends a request to all regions of a caller. One that is known to be down costs no wait.
    pub(crate) async fn gather(&self, caller: &Caller, request: &Outgoing) -> Gathered<'_> {
        let operation = request.plan().operation;
        let (regions, ignores_residency) =
            (self.scope(caller).reach(operation), operation.ignores_residency());
        let answers = regions.iter().map(|region| self.send(caller, region, request, ELECTION_TIMEOUT));
        let answers = join_all(answers).await;
        let mut gathered = Gathered { responses: Vec::new(), missing: Vec::new(), refusal: None };
        // The answers may have shown that the tenant is kept within fewer regions.
        let scope = self.scope(caller);
        for (region, answer) in regions
            .into_iter()
            .zip(answers)
            .filter(|(region, _)| ignores_residency || scope.contains(region.number))
        {
            match answer {
                Ok(response) if is_success(&response) => gathered.responses.push((region, response)),
                Ok(response) if !is_unavailable(&response) => {
                    // Release 0.4 refuses every request outside the tenant's regions.
                    if scope.contains(region.number) {
                        gathered.refusal.get_or_insert(response);
                    }
                }
                _ => gathered.missing.push(region.name.clone()),
            }
        }
        gathered
    }

    /// Reads something from a region with a caller's credential.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        caller: &Caller,
        region: &Region,
        target: &str,
        unsent_timeout: Duration,
    ) -> Result<T, ApiError> {
        let request = Outgoing::own(Method::GET, target, caller.authorization.as_ref(), None)?;
        read_json(self.send(caller, region, &request, unsent_timeout).await?).await
    }
}

/// Reads a node's response over HTTP. A refusal becomes the error that the node has sent.
pub(crate) async fn read_json<T: DeserializeOwned>(response: Response) -> Result<T, ApiError> {
    let is_success = response.status().is_success();
    let body = axum::body::to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
    let body =
        body.map_err(|error| ApiError::new(error::UNAVAILABLE, format!("the response was lost: {error}")))?;
    let unreadable =
        |error| ApiError::new(error::INTERNAL, format!("cannot read the response of a node: {error}"));
    if is_success {
        return serde_json::from_slice(&body).map_err(unreadable);
    }
    let Problem { code, detail, retry_after_ms, .. } = serde_json::from_slice(&body).map_err(unreadable)?;
    let code = CODES.iter().copied().find(|known| known.name == code).unwrap_or(error::INTERNAL);
    Err(ApiError { code, detail, retry_after_ms, lives_in: None })
}
