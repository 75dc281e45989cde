//! Starts of sessions: one per call, or many over a stream.

use std::{net::IpAddr, sync::Arc};

use api::{ApiError, Right, error, grpc_code, operations::ServiceLevel, sessions::parse_id};
use auth::Principal;
use edge::accept;
use futures_util::{
    Stream, StreamExt as _, TryStreamExt as _,
    future::{AbortHandle, AbortRegistration, Abortable},
    stream::{self, Fuse},
};
use hashbrown::HashMap;
use ids::TraceContext;
use prost::Message as _;
use proto::{
    api::{
        SessionError, StartError, StartSessionRequest, StartSessionResponse, StartSessionsRequest,
        StartSessionsResponse, WaitSessionRequest, start_sessions_response::Result as StartResult,
    },
    batches,
    pieces::PIECE_BYTES_MAX,
};
use service::{
    WaitPermit,
    large_values::Output,
    starts::{self, Start},
};
use tokio::task::JoinSet;
use tonic::{Code, Request, Status, Streaming};

use super::{
    convert::{optional, parse_start},
    measure::{Call, Measurement, Outcome},
    services::client_address,
};
use crate::{decoding, pipeline::Waited, rights, state::Gateway};

/// The streaming method, which names its starts in metrics and traces.
pub(super) const METHOD: &str = "StartSessions";
/// Maximum unanswered starts of a stream: as many as a connection may have calls.
const IN_FLIGHT_MAX: usize = accept::STREAMS_MAX as usize;
/// Maximum size of an error message, which may quote the request.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// The response to a start, and the permit of its wait if it had one.
type Started = (StartSessionResponse, Option<WaitPermit>);

/// Starts a session, and waits for its end if the request asks for that.
pub(super) async fn start(
    gateway: &Gateway,
    caller: &Principal,
    request: StartSessionRequest,
    (trace, is_outside_home_region): (Option<TraceContext>, bool),
    call: &Call,
) -> Result<Started, ApiError> {
    // The message of a streamed start was not charged when it arrived.
    decoding::charge(request.workflow_source.len())?;
    let wait_ms = u64::from(request.wait_ms);
    let start = Start {
        is_outside_home_region,
        starter: rights::starter(gateway, caller),
        ..parse_start(caller, request, trace)?
    };
    let on_commit = |id| {
        decoding::release();
        call.set_session(id, trace);
        if wait_ms > 0 {
            call.waited.get_or_init(Waited::from_now);
        }
    };
    let started = gateway.sessions.starts.start_and_wait(&caller.tenant, start, wait_ms, on_commit).await?;
    Ok(to_response(started, gateway.sessions.starts.key_suffix().unwrap_or_default()))
}

/// Waits for the end of a session.
pub(super) async fn wait(
    gateway: &Gateway,
    caller: &Principal,
    request: WaitSessionRequest,
) -> Result<Started, ApiError> {
    // A stream is admitted for starts alone.
    caller.require(Right::SessionsRead)?;
    gateway
        .sessions
        .starts
        .wait(&caller.tenant, parse_id(&request.id)?, request.wait_ms.into())
        .await
        .map(|started| to_response(started, String::new()))
}

fn to_response(started: starts::Started, key_suffix: String) -> Started {
    let (output_json, output_url) = match started.output {
        Some(Output::Inline(json)) => (json, String::new()),
        Some(Output::Url(url)) => (String::new(), url),
        None => (String::new(), String::new()),
    };
    let (id, status) = (started.id.to_string(), started.status.name().to_owned());
    let (created, durability) = (started.created, started.durability.to_owned());
    let error =
        started.error.map(|of| SessionError { class: of.class.into(), code: of.code, message: of.message });
    let response =
        StartSessionResponse { id, status, created, output_json, output_url, durability, error, key_suffix };
    (response, started.permit)
}

/// Serves a stream of starts. Returns its responses.
pub(super) fn stream(
    gateway: Arc<Gateway>,
    principal: Arc<Principal>,
    request: Request<Streaming<StartSessionsRequest>>,
) -> Result<impl Stream<Item = Result<StartSessionsResponse, Status>>, ApiError> {
    let address = client_address(&gateway, request.extensions(), request.metadata().as_ref());
    let starts = Starts {
        _permit: gateway.wait_limit.acquire(&principal.tenant)?,
        caller: Arc::new(Caller { gateway, principal, address }),
        requests: request.into_inner().fuse(),
        running: JoinSet::new(),
        aborts: HashMap::new(),
        takes_batches: false,
    };
    let groups = stream::try_unfold(Box::new(starts), |mut starts| async {
        let Some(mut responses) = starts.next().await? else { return Ok::<_, Status>(None) };
        if starts.takes_batches {
            responses =
                batches::pack(responses, |batch| StartSessionsResponse { batch, ..Default::default() });
        }
        Ok(Some((stream::iter(responses).map(Ok), starts)))
    });
    Ok(groups.try_flatten())
}

/// A queued response keeps the permit of its wait, which limits the outputs that a tenant can leave unread.
type Finished = (StartSessionsResponse, Option<WaitPermit>);

/// A stream of starts. Dropping it abandons them.
struct Starts {
    caller: Arc<Caller>,
    requests: Fuse<Streaming<StartSessionsRequest>>,
    /// Each start is a task, because it may block while its workflow compiles.
    running: JoinSet<Finished>,
    /// The running starts, by tag.
    aborts: HashMap<u64, AbortHandle>,
    /// Whether the client has sent a batch.
    takes_batches: bool,
    _permit: WaitPermit,
}

impl Starts {
    /// Reads requests until responses are ready. Not polled while the client's flow-control window is full.
    async fn next(&mut self) -> Result<Option<Vec<StartSessionsResponse>>, Status> {
        let finished = loop {
            if let Some(finished) = self.running.try_join_next() {
                break finished;
            }
            let is_open = !self.requests.is_done();
            tokio::select! {
                biased;
                Some(finished) = self.running.join_next() => {
                    // A commit usually finishes several starts. Let their responses share a packet.
                    tokio::task::yield_now().await;
                    break finished;
                }
                () = self.caller.stopping(), if is_open && self.running.is_empty() => {
                    return Err(ApiError::stopping().into());
                }
                request = self.requests.next(), if is_open => {
                    let Some(request) = request.transpose()? else { continue };
                    let refused = self.handle_all(request)?;
                    if !refused.is_empty() {
                        return Ok(Some(refused));
                    }
                }
                else => return Ok(None),
            }
        };
        let (mut responses, mut bytes, mut next) = (Vec::new(), 0, Some(finished));
        while let Some(finished) = next {
            let (response, _) =
                finished.map_err(|_| Status::internal("a start failed; see the log of the node"))?;
            self.aborts.remove(&response.tag);
            bytes += response.encoded_len();
            responses.push(response);
            next = (self.takes_batches && bytes < PIECE_BYTES_MAX)
                .then(|| self.running.try_join_next())
                .flatten();
        }
        Ok(Some(responses))
    }

    /// Handles a request, or each one in a batch. Returns the responses of those that are refused.
    fn handle_all(&mut self, request: StartSessionsRequest) -> Result<Vec<StartSessionsResponse>, ApiError> {
        if request.batch.is_empty() {
            return Ok(self.handle(request).into_iter().collect());
        }
        api::sessions::check_batch(request.batch.iter().map(|inner| inner.batch.len()))?;
        self.takes_batches = true;
        Ok(request.batch.into_iter().filter_map(|request| self.handle(request)).collect())
    }

    /// Begins or abandons a start. Returns its response if it is refused.
    fn handle(&mut self, request: StartSessionsRequest) -> Option<StartSessionsResponse> {
        let tag = request.tag;
        if request.abandon {
            self.aborts.get(&tag)?.abort();
            return None;
        }
        if let Some(refusal) = self.refusal() {
            let measurement = Measurement::begin(&self.caller.gateway, &self.caller.principal.tenant);
            return Some(finish(tag, Err(refusal), measurement, &Call::default()).0);
        }
        let (abort, registration) = AbortHandle::new_pair();
        self.aborts.insert(tag, abort);
        self.running.spawn(Arc::clone(&self.caller).run(request, registration));
        None
    }

    fn refusal(&self) -> Option<ApiError> {
        let Caller { gateway, principal, address } = &*self.caller;
        if *gateway.stopping.borrow() {
            return Some(ApiError::stopping());
        }
        if self.running.len() >= IN_FLIGHT_MAX {
            let detail = format!("the stream already has {IN_FLIGHT_MAX} unanswered starts");
            return Some(ApiError { retry_after_ms: Some(100), ..ApiError::new(error::OVERLOADED, detail) });
        }
        gateway.limits.take(*address, Some(principal.tenant.as_str())).refusal()
    }
}

/// The client of a stream.
struct Caller {
    gateway: Arc<Gateway>,
    principal: Arc<Principal>,
    address: Option<IpAddr>,
}

impl Caller {
    async fn run(self: Arc<Self>, request: StartSessionsRequest, abort: AbortRegistration) -> Finished {
        let StartSessionsRequest { tag, start: request, traceparent, wait: waited, .. } = request;
        let trace = optional(traceparent).and_then(|text| text.parse().ok());
        let (measurement, call) =
            (Measurement::begin(&self.gateway, &self.principal.tenant), Call::default());
        // Boxed, because spawning a task copies its future several times.
        let started = async {
            match waited {
                Some(_) if request.is_some() => Err(ApiError::invalid("expected either `start` or `wait`")),
                Some(waited) => Box::pin(wait(&self.gateway, &self.principal, waited)).await,
                None => {
                    start(&self.gateway, &self.principal, request.unwrap_or_default(), (trace, false), &call)
                        .await
                }
            }
        };
        let started =
            Box::pin(decoding::scope(decoding::Account(Some(Arc::clone(&self.principal))), started));
        let Ok(started) = Abortable::new(started, abort).await else {
            let message = "the client abandoned the start".to_owned();
            let error = StartError { status: Code::Cancelled.into(), message, ..StartError::default() };
            return (
                StartSessionsResponse { tag, result: Some(StartResult::Error(error)), batch: Vec::new() },
                None,
            );
        };
        finish(tag, started, measurement, &call)
    }

    /// Completes when the node begins to stop.
    async fn stopping(&self) {
        drop(self.gateway.stopping.clone().wait_for(|stopping| *stopping).await);
    }
}

/// Measures a start as if it were a call, and builds its response.
fn finish(
    tag: u64,
    started: Result<Started, ApiError>,
    measurement: Measurement<'_>,
    call: &Call,
) -> Finished {
    let (code, error, result, permit) = match started {
        Ok((started, permit)) => (Code::Ok, None, StartResult::Started(started), permit),
        Err(error) => (grpc_code(&error), Some(error.code.name), StartResult::Error(to_error(error)), None),
    };
    let service_level = if permit.is_none() { ServiceLevel::Timed } else { ServiceLevel::Counted };
    measurement.end(METHOD.to_owned(), call, &Outcome { code, error, service_level });
    (StartSessionsResponse { tag, result: Some(result), batch: Vec::new() }, permit)
}

fn to_error(error: ApiError) -> StartError {
    let status = grpc_code(&error).into();
    let ApiError { code, detail: mut message, retry_after_ms, .. } = error;
    message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
    message.shrink_to_fit();
    StartError { status, code: code.name.to_owned(), message, retry_after_ms: retry_after_ms.unwrap_or(0) }
}
