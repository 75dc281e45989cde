//! `StartSessions`: forwards each start of a stream as a call of its own, to its own region.

use std::{collections::HashMap, sync::Arc};

use api::{Operation, error, headers, sizes};
use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, Method},
    response::Response,
};
use bytes::Bytes;
use edge::upload::{Messages, check_message_len};
use futures_util::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::{self, Fuse, FuturesUnordered},
};
use offload::offload;
use prost::Message;
use proto::{api::StartError, batches};
use tonic::{Code, Status, Streaming};

use crate::{dispatch, grpc, plan::Plan, state::Shared, uploads::Reservation};

/// Maximum unanswered starts of a stream, as at a node.
const IN_FLIGHT_MAX: usize = edge::accept::STREAMS_MAX as usize;

/// `StartSessionsRequest` with the start still encoded, so that it keeps the fields of later releases.
#[derive(Message)]
struct TaggedStart {
    #[prost(uint64, tag = "1")]
    tag: u64,
    #[prost(bytes = "bytes", tag = "2")]
    start: Bytes,
    #[prost(string, tag = "3")]
    traceparent: String,
    #[prost(bool, tag = "4")]
    abandon: bool,
    #[prost(bytes = "bytes", optional, tag = "5")]
    wait: Option<Bytes>,
    #[prost(message, repeated, tag = "6")]
    batch: Vec<TaggedStart>,
}

/// `StartSessionsResponse` with the response still encoded.
#[derive(Message)]
struct TaggedResult {
    #[prost(uint64, tag = "1")]
    tag: u64,
    #[prost(bytes = "bytes", optional, tag = "2")]
    started: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    error: Option<StartError>,
    #[prost(message, repeated, tag = "4")]
    batch: Vec<TaggedResult>,
}

pub(crate) async fn serve(router: Arc<Shared>, request: Request) -> Response {
    let admit = {
        let (router, headers) = (Arc::clone(&router), request.headers().clone());
        move |len| check_message_len(len).and_then(|()| Reservation::at_once(&router, &headers, len))
    };
    let service = tower::service_fn(move |request: tonic::Request<Streaming<TaggedStart>>| {
        let (metadata, _, requests) = request.into_parts();
        let mut headers = metadata.into_headers();
        // The deadline of the stream is not that of its starts.
        headers.remove("grpc-timeout");
        let starts = Starts {
            router: Arc::clone(&router),
            headers,
            requests: requests.fuse(),
            running: FuturesUnordered::new(),
            aborts: HashMap::new(),
            takes_batches: false,
        };
        let responses = stream::try_unfold(Box::new(starts), |mut starts| async {
            Ok::<_, Status>(
                starts.next().await?.map(|group| (stream::iter(group).map(Ok::<_, Status>), starts)),
            )
        });
        let mut response = tonic::Response::new(responses.try_flatten().boxed());
        response.metadata_mut().insert(headers::BATCHES, 1.into());
        std::future::ready(Ok::<_, Status>(response))
    });
    let mut server =
        tonic::server::Grpc::new(tonic_prost::ProstCodec::<TaggedResult, TaggedStart>::default())
            .max_decoding_message_size(sizes::LARGE_BODY_BYTES_MAX);
    let request = request.map(|body| Messages::new(tonic::body::Body::new(body), admit));
    server.streaming(service, request).await.map(Body::new)
}

struct Starts {
    router: Arc<Shared>,
    headers: HeaderMap,
    requests: Fuse<Streaming<TaggedStart>>,
    running: FuturesUnordered<BoxFuture<'static, (u64, Result<Bytes, Status>)>>,
    /// The running starts, by tag.
    aborts: HashMap<u64, AbortHandle>,
    /// Whether the client has sent a batch.
    takes_batches: bool,
}

impl Starts {
    /// Reads requests until responses are ready.
    async fn next(&mut self) -> Result<Option<Vec<TaggedResult>>, Status> {
        let (mut stopping, mut results) = (self.router.stopping.clone(), Vec::new());
        while results.is_empty() {
            let is_open = !self.requests.is_done();
            tokio::select! {
                biased;
                Some(finished) = self.running.next() => {
                    results.push(finished);
                    while self.takes_batches && let Some(Some(finished)) = self.running.next().now_or_never() {
                        results.push(finished);
                    }
                    results.iter().for_each(|(tag, _)| drop(self.aborts.remove(tag)));
                }
                _ = stopping.wait_for(|stopping| *stopping).map(drop), if is_open && self.running.is_empty() => {
                    return Err(Status::unavailable("the router is stopping; ask another one"));
                }
                request = self.requests.next(), if is_open => match request.transpose()? {
                    Some(TaggedStart { batch, .. }) if !batch.is_empty() => {
                        api::sessions::check_batch(batch.iter().map(|inner| inner.batch.len()))?;
                        self.takes_batches = true;
                        results.extend(batch.into_iter().filter_map(|request| self.begin(request)));
                    }
                    request => results.extend(request.and_then(|request| self.begin(request))),
                },
                else => return Ok(None),
            }
        }
        let responses = results.into_iter().map(|(tag, result)| match result {
            Ok(started) => Ok(TaggedResult { tag, started: Some(started), ..TaggedResult::default() }),
            // A node would have refused the whole stream.
            Err(status) if status.code() == Code::Unauthenticated => Err(status),
            Err(status) => {
                Ok(TaggedResult { tag, error: Some(start_error(&status)), ..TaggedResult::default() })
            }
        });
        // Without batches, there is only one.
        let join = |batch| TaggedResult { batch, ..TaggedResult::default() };
        Ok(Some(batches::pack(responses.collect::<Result<_, _>>()?, join)))
    }

    /// Begins or abandons a start. Returns its result if it is refused.
    fn begin(&mut self, request: TaggedStart) -> Option<(u64, Result<Bytes, Status>)> {
        let TaggedStart { tag, start, traceparent, abandon, wait, .. } = request;
        if abandon {
            self.aborts.get(&tag)?.abort();
            return None;
        }
        if self.running.len() >= IN_FLIGHT_MAX {
            let detail = format!("the stream already has {IN_FLIGHT_MAX} unanswered starts");
            let refusal = error::ApiError {
                retry_after_ms: Some(100),
                ..error::ApiError::new(error::OVERLOADED, detail)
            };
            return Some((tag, Err(refusal.into())));
        }
        let (operation, start) = match wait {
            Some(_) if !start.is_empty() => {
                return Some((
                    tag,
                    Err(error::ApiError::invalid("expected either `start` or `wait`").into()),
                ));
            }
            Some(wait) => (Operation::WaitSession, wait),
            None => (Operation::StartSession, start),
        };
        let path = operation.grpc()?.path;
        let (mut parts, ()) = axum::http::Request::new(()).into_parts();
        (parts.method, parts.uri, parts.headers) =
            (Method::POST, axum::http::Uri::from_static(path), self.headers.clone());
        parts.headers.remove(ids::TRACE_LABEL);
        if let Some(parent) = traceparent.parse().ok().filter(|_| !traceparent.is_empty()) {
            parts.headers.insert(ids::TRACE_LABEL, parent);
        }
        let router = Arc::clone(&self.router);
        let call = async move {
            let _reservation = Reservation::new(&router, &parts.headers, start.len()).await?;
            let (plan, body) =
                offload(start.len(), move || (Plan::from_grpc(path, &start), grpc::frame(&start)));
            let response = dispatch::answer(&router, plan?, parts, body).await;
            grpc::read(response).await
        };
        let (abort, registration) = AbortHandle::new_pair();
        self.aborts.insert(tag, abort);
        let abandoned = |_| Err(Status::cancelled("the client abandoned the start"));
        self.running.push(
            Abortable::new(call, registration)
                .map(move |result| (tag, result.unwrap_or_else(abandoned)))
                .boxed(),
        );
        None
    }
}

fn start_error(status: &Status) -> StartError {
    let metadata = |name: &str| status.metadata().get(name).and_then(|value| value.to_str().ok());
    let seconds: Option<u64> = metadata("retry-after").and_then(|seconds| seconds.parse().ok());
    StartError {
        status: status.code().into(),
        code: metadata(headers::CODE).unwrap_or_default().to_owned(),
        message: status.message().to_owned(),
        retry_after_ms: seconds.unwrap_or(0).saturating_mul(1_000),
    }
}
