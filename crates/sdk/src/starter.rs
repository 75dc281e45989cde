//! Starts sessions over a shared stream, which costs the client and the node less than a call for each.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use sdk::{api::StartSessionRequest, starter::Starter};
//! use tonic::transport::Channel;
//!
//! # #[tokio::main]
//! # async fn main() -> tonic::Result<()> {
//! let node = Channel::from_static("http://127.0.0.1:7101").http2_keep_alive_interval(Duration::from_secs(3));
//! let starter = Starter::new(node.connect_lazy());
//! let request = StartSessionRequest {
//!     queue: "orders".into(),
//!     input_json: r#"{"id": 7}"#.into(),
//!     idempotency_key: "order-7".into(),
//!     wait_ms: 30_000,
//!     ..Default::default()
//! };
//! let session = starter.start(request).await?;
//! println!("{} is {}: {}", session.id, session.status, session.output_json);
//! # Ok(())
//! # }
//! ```
//!
//! - **Invariant:** a start without a key is sent at most once. Only its caller knows whether it is safe to repeat.
//! - **Not here:** TLS, keepalive and the choice of a node, which are settings of the channel.

use std::sync::Arc;

use futures_util::{Stream, StreamExt as _, stream};
use hashbrown::HashMap;
use parking_lot::Mutex;
use prost::Message as _;
use proto::api::{
    StartError, StartSessionRequest, StartSessionResponse, StartSessionsRequest, StartSessionsResponse,
    session_service_client::SessionServiceClient, start_sessions_response::Result as StartResult,
};
use tokio::{
    sync::{mpsc, oneshot},
    task::AbortHandle,
};
use tonic::{Code, Extensions, Request, Result, Status, metadata::MetadataMap, transport::Channel};

use crate::{TokenSource, token::authorization};

/// Maximum unanswered starts. A node accepts no more on a stream.
const IN_FLIGHT_MAX: usize = 1_024;
/// Room for the unanswered starts, for abandoning each, and for as many that were answered as they were abandoned.
const REQUESTS_LEN: usize = 3 * IN_FLIGHT_MAX;
/// A larger start is a call of its own. On the stream, it would hold up the starts of other callers, and a refusal
/// would fail them.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Leaves room for the largest response, that of `CallHttp` with 16 MiB.
const RESPONSE_BYTES_MAX: usize = 17 << 20;

/// Starts sessions at a node. Share one between tasks: their starts run concurrently.
///
/// The first start opens the stream, and so does the next one after it has broken. Even while idle, it counts
/// towards the node's `http.waiting_per_tenant`.
#[derive(Debug)]
pub struct Starter {
    pub(crate) client: SessionServiceClient<Channel>,
    /// Has the token, which a source replaces.
    metadata: Mutex<MetadataMap>,
    source: Option<TokenSource>,
    link: Mutex<Option<Link>>,
}

impl Starter {
    /// Uses a channel to a node or a router.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        let client = SessionServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        Self { client, metadata: Mutex::default(), source: None, link: Mutex::default() }
    }

    /// The same for a cluster that requires a bearer token.
    ///
    /// # Errors
    ///
    /// The token is not a valid header value.
    pub fn with_token(channel: Channel, token: &str) -> Result<Self> {
        let starter = Self::new(channel);
        starter.set_token(token)?;
        Ok(starter)
    }

    /// The same for tokens that expire. A start whose token is refused is sent once more with the next one, if it has
    /// an idempotency key.
    #[must_use]
    pub fn with_token_source(channel: Channel, source: TokenSource) -> Self {
        Self { source: Some(source), ..Self::new(channel) }
    }

    fn set_token(&self, token: &str) -> Result<()> {
        let value = authorization(token);
        let value = value.ok_or_else(|| Status::invalid_argument("the token is not a valid header value"))?;
        self.metadata.lock().insert("authorization", value);
        Ok(())
    }

    /// The headers of a call.
    pub(crate) fn metadata(&self) -> MetadataMap {
        self.metadata.lock().clone()
    }

    /// Sends a request with the current token of the source, and if that is refused and `may_repeat`, with the next.
    pub(crate) async fn authorized<T, F: Future<Output = Result<T>>>(
        &self,
        mut may_repeat: bool,
        send: impl Fn() -> F,
    ) -> Result<T> {
        let Some(source) = &self.source else { return send().await };
        loop {
            let token = source.get().await?;
            self.set_token(&token)?;
            let refused = match send().await {
                Err(status) if status.code() == Code::Unauthenticated => status,
                result => return result,
            };
            source.forget(&token).await;
            if !std::mem::take(&mut may_repeat) {
                return Err(refused);
            }
        }
    }

    /// Starts a session.
    ///
    /// The channel's timeout applies only to a start of more than 4 MiB: use `tokio::time::timeout`. Dropping the
    /// future ends the node's wait, but the session may still start, and is not canceled.
    ///
    /// # Errors
    ///
    /// Those of the call `StartSession`, with the same metadata, and `overloaded` while 1,024 starts are unanswered.
    /// After `Unavailable` the session may have started: repeat the request with its idempotency key.
    pub async fn start(&self, request: StartSessionRequest) -> Result<StartSessionResponse> {
        self.start_in_trace(request, String::new()).await
    }

    /// Starts a session below a span of the caller, given as W3C Trace Context.
    ///
    /// # Errors
    ///
    /// As for [`Starter::start`].
    pub async fn start_in_trace(
        &self,
        request: StartSessionRequest,
        traceparent: String,
    ) -> Result<StartSessionResponse> {
        if self.source.is_none() {
            return self.start_once(request, traceparent).await;
        }
        // A stream that ends with its token may have started the session before.
        let may_repeat = !request.idempotency_key.is_empty();
        Box::pin(self.authorized(may_repeat, || self.start_once(request.clone(), traceparent.clone()))).await
    }

    async fn start_once(
        &self,
        request: StartSessionRequest,
        traceparent: String,
    ) -> Result<StartSessionResponse> {
        // The longest tag, until the stream assigns one.
        let request =
            StartSessionsRequest { tag: u64::MAX, start: Some(request), traceparent, ..Default::default() };
        if request.encoded_len() > REQUEST_BYTES_MAX {
            let mut call =
                Request::from_parts(self.metadata(), Extensions::new(), request.start.unwrap_or_default());
            if let Some(parent) = request.traceparent.parse().ok().filter(|_| !request.traceparent.is_empty())
            {
                call.metadata_mut().insert("traceparent", parent);
            }
            let mut client = self.client.clone();
            return Ok(Box::pin(client.start_session(call)).await?.into_inner());
        }
        let mut sent = self.send(request)?;
        (&mut sent.response).await.map_err(|_| ended())?
    }

    fn send(&self, request: StartSessionsRequest) -> Result<Sent> {
        let mut link = self.link.lock();
        link.take_if(|link| link.pending.lock().is_err());
        link.get_or_insert_with(|| Link::open(self.client.clone(), self.metadata())).send(request)
    }
}

/// The callers of unanswered starts by tag, or the error that ended their stream.
type Pending = Mutex<Result<HashMap<u64, oneshot::Sender<Result<StartSessionResponse>>>>>;

/// One stream. Dropping it cancels the call.
#[derive(Debug)]
struct Link {
    requests: mpsc::Sender<StartSessionsRequest>,
    pending: Arc<Pending>,
    last_tag: u64,
    reader: AbortHandle,
}

impl Link {
    fn open(client: SessionServiceClient<Channel>, metadata: MetadataMap) -> Self {
        let (requests, queue) = mpsc::channel(REQUESTS_LEN);
        let call = Request::from_parts(metadata, Extensions::new(), batched(queue));
        let pending = Arc::new(Mutex::new(Ok(HashMap::new())));
        let mut end = End { pending: Arc::clone(&pending), status: ended() };
        let reader = tokio::spawn(async move {
            if let Err(status) = read(client, call, &end.pending).await {
                end.set(status);
            }
        });
        Self { requests, pending, last_tag: 0, reader: reader.abort_handle() }
    }

    fn send(&mut self, request: StartSessionsRequest) -> Result<Sent> {
        let mut pending = self.pending.lock();
        let callers = pending.as_mut().map_err(|status| status.clone())?;
        if callers.len() >= IN_FLIGHT_MAX {
            let message = format!("{IN_FLIGHT_MAX} starts are already unanswered");
            return Err(refusal(Code::ResourceExhausted, "overloaded", message, 100));
        }
        let (caller, response) = oneshot::channel();
        self.last_tag += 1;
        callers.insert(self.last_tag, caller);
        drop(pending);
        // The queue is never full. If it is closed, the reader tells the caller why.
        let _ = self.requests.try_send(StartSessionsRequest { tag: self.last_tag, ..request });
        Ok(Sent { tag: self.last_tag, response, requests: self.requests.clone() })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Fails the unanswered starts when their reader is dropped, even by a runtime that shuts down.
struct End {
    pending: Arc<Pending>,
    status: Status,
}

impl End {
    fn set(&mut self, status: Status) {
        // Errors of the transport have a source. A stream that a proxy cuts short has none: tonic reports it as
        // unknown between messages, and as internal within one.
        let is_cut = matches!(status.code(), Code::Unknown | Code::Internal);
        let is_broken = is_cut || std::error::Error::source(&status).is_some();
        self.status = if is_broken { Status::unavailable(status.message()) } else { status };
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let callers = std::mem::replace(&mut *self.pending.lock(), Err(self.status.clone()));
        for (_, caller) in callers.into_iter().flatten() {
            // The caller may have given up.
            let _ = caller.send(Err(self.status.clone()));
        }
    }
}

/// A start on its way. Dropping it before its response arrives abandons it.
struct Sent {
    tag: u64,
    response: oneshot::Receiver<Result<StartSessionResponse>>,
    requests: mpsc::Sender<StartSessionsRequest>,
}

impl Drop for Sent {
    fn drop(&mut self) {
        if !self.response.is_terminated() && self.response.is_empty() {
            let abandon = StartSessionsRequest { tag: self.tag, abandon: true, ..Default::default() };
            // Fails if the stream has ended, and the start with it.
            let _ = self.requests.try_send(abandon);
        }
    }
}

/// The queued requests. Yields before each batch, so that callers who are about to run get into the same packet.
fn batched(queue: mpsc::Receiver<StartSessionsRequest>) -> impl Stream<Item = StartSessionsRequest> {
    let batches = stream::unfold(queue, |mut queue| async {
        let first = queue.recv().await?;
        tokio::task::yield_now().await;
        let mut batch = Vec::with_capacity(1 + queue.len());
        batch.push(first);
        batch.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        Some((batch, queue))
    });
    batches.flat_map(stream::iter)
}

/// Makes the call, and passes each response to its caller.
async fn read(
    mut client: SessionServiceClient<Channel>,
    call: Request<impl Stream<Item = StartSessionsRequest> + Send + 'static>,
    pending: &Pending,
) -> Result<()> {
    let mut responses = client.start_sessions(call).await?.into_inner();
    while let Some(StartSessionsResponse { tag, result, .. }) = responses.message().await? {
        let caller = pending.lock().as_mut().ok().and_then(|callers| callers.remove(&tag));
        let caller =
            caller.ok_or_else(|| Status::internal(format!("a response has the unknown tag {tag}")))?;
        // The caller may have given up.
        let _ = caller.send(match result {
            Some(StartResult::Started(started)) => Ok(started),
            Some(StartResult::Error(StartError { status, code, message, retry_after_ms })) => {
                Err(refusal(status.into(), &code, message, retry_after_ms))
            }
            None => Err(Status::internal("the response has neither a session nor an error")),
        });
    }
    Ok(())
}

/// An error as a call reports it.
fn refusal(status: Code, code: &str, message: String, retry_after_ms: u64) -> Status {
    let mut metadata = MetadataMap::new();
    if let Ok(code) = code.parse() {
        metadata.insert("orchestra-code", code);
    }
    if retry_after_ms > 0 {
        metadata.insert("retry-after", retry_after_ms.div_ceil(1_000).into());
    }
    Status::with_metadata(status, message, metadata)
}

fn ended() -> Status {
    Status::unavailable("the stream of starts has ended")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    // These never yield, so the stream stays unanswered.

    fn starter() -> Starter {
        Starter::new(Channel::from_static("http://127.0.0.1:1").connect_lazy())
    }

    #[tokio::test]
    async fn unanswered_starts_are_limited() {
        let starter = starter();
        let start = || starter.start(StartSessionRequest::default()).now_or_never();
        assert!((0..IN_FLIGHT_MAX).all(|_| start().is_none()));
        let refused = start().unwrap().unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert_eq!(refused.metadata().get("retry-after").unwrap(), "1");
    }

    #[test]
    fn starts_fail_when_the_runtime_of_their_stream_ends() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let entered = runtime.enter();
        let starter = starter();
        let mut start = Box::pin(starter.start(StartSessionRequest::default()));
        assert!(start.as_mut().now_or_never().is_none());
        drop(entered);
        drop(runtime);
        assert_eq!(start.now_or_never().unwrap().unwrap_err().code(), Code::Unavailable);
    }
}
