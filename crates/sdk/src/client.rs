//! Starts sessions, and follows and steers them.
//!
//! ```no_run
//! use sdk::{api::StartSessionRequest, client::Client};
//! use serde_json::{Value, json};
//! use tonic::transport::Channel;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), sdk::client::Error> {
//! let client = Client::new(Channel::from_static("http://127.0.0.1:7101").connect_lazy());
//! let session = client.start(StartSessionRequest { queue: "trips".into(), ..Default::default() }).await?;
//! session.signal("paid", &json!(17)).await?;
//! println!("{}", session.result::<Value>().await?);
//! # Ok(())
//! # }
//! ```
//!
//! - **Invariant:** a request is repeated only under its idempotency key, or if it changes nothing.
//! - **Not here:** TLS, keepalive and the choice of a node, which are settings of the channel.

use std::{sync::Arc, time::Duration};

use backon::{BackoffBuilder as _, ExponentialBuilder};
use parking_lot::Mutex;
use proto::api::{
    ApproveStepRequest, CallHttpRequest, CancelSessionRequest, Event, ReadValueRequest, SessionError,
    SignalSessionRequest, StartSessionRequest, StartSessionResponse, StreamEventsRequest, StreamItem,
    StreamSessionRequest, WaitSessionRequest, session_service_client::SessionServiceClient,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tonic::{Code, Extensions, Request, Status, Streaming, transport::Channel};

use crate::{TokenSource, starter::Starter};

/// How long one request waits for the end of a session, in milliseconds.
const WAIT_MS: u32 = 60_000;
/// For how long a request is repeated while its node is unavailable or overloaded.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The pauses between those requests, before their jitter.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(BACKOFF_MAX)
    .without_max_times();
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster has refused a call, or cannot be reached.
    #[error("{}", .0.message())]
    Call(#[from] Status),
    /// The cluster has refused a request of [`Client::http`].
    #[error("{detail}")]
    Http {
        /// The HTTP status.
        status: u32,
        /// The stable code.
        code: String,
        /// What was wrong.
        detail: String,
    },
    /// The session has failed, or was canceled.
    #[error("session {id} ended with {}: {}", .error.code, .error.message)]
    Ended {
        /// The session.
        id: String,
        /// Why. The code of a cancellation is `canceled`.
        error: SessionError,
    },
    /// An output or a response does not have the expected type.
    #[error("the result is not what was expected")]
    Decode(#[from] serde_json::Error),
}

impl Error {
    /// The stable code of the refusal, such as `not_found`, or that of the session's failure.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Call(status) => status.metadata().get("orchestra-code")?.to_str().ok(),
            Self::Http { code, .. } | Self::Ended { error: SessionError { code, .. }, .. } => Some(code),
            Self::Decode(_) => None,
        }
    }
}

/// A client of a node or a router. Its clones share one stream of starts.
#[derive(Debug, Clone)]
pub struct Client {
    starter: Arc<Starter>,
    keys: Arc<StartKeys>,
}

impl Client {
    /// Uses a channel to a gRPC port.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        Self { starter: Arc::new(Starter::new(channel)), keys: Arc::default() }
    }

    /// Uses a channel to the gRPC port of a cluster that requires a bearer token.
    ///
    /// # Errors
    ///
    /// The token is not a valid header value.
    pub fn with_token(channel: Channel, token: &str) -> Result<Self, Error> {
        Ok(Self { starter: Arc::new(Starter::with_token(channel, token)?), keys: Arc::default() })
    }

    /// The same for tokens that expire. A call whose token is refused is made once more with the next one. A stream
    /// ends with its token: go on after its last item.
    #[must_use]
    pub fn with_token_source(channel: Channel, source: TokenSource) -> Self {
        Self { starter: Arc::new(Starter::with_token_source(channel, source)), keys: Arc::default() }
    }

    /// Starts a session. A request without an idempotency key gets a random one, so that it can be repeated.
    ///
    /// # Errors
    ///
    /// The cluster refuses the start, or has been unavailable for 30 seconds.
    pub async fn start(&self, request: StartSessionRequest) -> Result<Session, Error> {
        Ok(self.session(self.send_start(request).await?.id))
    }

    /// Starts a session and returns its output. For a session of less than a minute, that is one message each way.
    ///
    /// # Errors
    ///
    /// As for [`Client::start`] and [`Session::result`].
    pub async fn run<T: DeserializeOwned>(&self, request: StartSessionRequest) -> Result<T, Error> {
        let started = self.send_start(StartSessionRequest { wait_ms: WAIT_MS, ..request }).await?;
        self.session(started.id.clone()).result_after(started).await
    }

    /// The handle of a session that exists.
    #[must_use]
    pub fn session(&self, id: impl Into<String>) -> Session {
        Session { client: self.clone(), id: id.into() }
    }

    /// Makes any JSON request of the HTTP API, such as `GET /v1/budgets`. It is not repeated.
    ///
    /// # Errors
    ///
    /// The cluster refuses it, or the response is no `T`.
    pub async fn http<T: DeserializeOwned>(
        &self,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<T, Error> {
        let body_json = body.map(Value::to_string).unwrap_or_default();
        let call =
            CallHttpRequest { method: method.into(), path: path.into(), body_json, ..Default::default() };
        let send = || async { self.service().call_http(self.request(call.clone())).await };
        let response = self.starter.authorized(true, send).await?.into_inner();
        let json = if response.body_json.is_empty() { "null" } else { &response.body_json };
        if response.status < 400 {
            return Ok(serde_json::from_str(json)?);
        }
        let problem: Value = serde_json::from_str(json)?;
        let [code, detail] =
            ["code", "detail"].map(|field| problem[field].as_str().unwrap_or_default().to_owned());
        Err(Error::Http { status: response.status, code, detail })
    }

    async fn send_start(&self, mut request: StartSessionRequest) -> Result<StartSessionResponse, Error> {
        self.keys.complete(&mut request);
        let started = repeat(|| self.starter.start(request.clone())).await?;
        self.keys.learn(&started);
        Ok(started)
    }

    /// Makes a call that is safe to repeat.
    async fn call<T, F: Future<Output = tonic::Result<T>>>(&self, send: impl Fn() -> F) -> Result<T, Error> {
        repeat(|| self.starter.authorized(true, &send)).await
    }

    fn service(&self) -> SessionServiceClient<Channel> {
        self.starter.client.clone()
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.starter.metadata(), Extensions::new(), message)
    }
}

/// The handle of a session.
#[derive(Debug, Clone)]
pub struct Session {
    client: Client,
    id: String,
}

/// A decision on an approval, or on the question of a task.
#[derive(Debug, Clone, Copy)]
pub enum Verdict<'a> {
    /// Go on with the value that was shown.
    Approve,
    /// Go on with this value instead.
    Edit(&'a Value),
    /// Do not go on, for this reason.
    Reject(&'a str),
}

impl Session {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for its end, however long that takes, and returns its output. Dropping the future does not cancel it.
    ///
    /// # Errors
    ///
    /// It has failed or was canceled, it does not exist, or its output is no `T`.
    pub async fn result<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.result_after(StartSessionResponse::default()).await
    }

    async fn result_after<T: DeserializeOwned>(&self, mut state: StartSessionResponse) -> Result<T, Error> {
        let Self { client, id } = self;
        while state.status != "completed" {
            if let Some(error) = state.error {
                return Err(Error::Ended { id: id.clone(), error });
            }
            let wait = || client.request(WaitSessionRequest { id: id.clone(), wait_ms: WAIT_MS });
            state = client.call(|| async { client.service().wait_session(wait()).await }).await?.into_inner();
        }
        if state.output_url.is_empty() {
            return Ok(serde_json::from_str(&state.output_json)?);
        }
        let read = || async {
            let request = client.request(ReadValueRequest { id: id.clone(), url: state.output_url.clone() });
            let (mut pieces, mut json) =
                (client.service().read_value(request).await?.into_inner(), Vec::new());
            while let Some(piece) = pieces.message().await? {
                json.extend_from_slice(&piece.data);
            }
            Ok(json)
        };
        Ok(serde_json::from_slice(&client.call(read).await?)?)
    }

    /// Its events from the number `from_seq` on, until it ends. If the stream breaks, go on after the last one.
    ///
    /// # Errors
    ///
    /// It does not exist, or the cluster is unavailable.
    pub async fn events(&self, from_seq: u64) -> Result<Streaming<Event>, Error> {
        let request =
            || self.client.request(StreamEventsRequest { id: self.id.clone(), from_seq, follow: true });
        Ok(self
            .client
            .call(|| async { self.client.service().stream_events(request()).await })
            .await?
            .into_inner())
    }

    /// What its agents and workers write, until it ends: from the beginning, or after the item with this id.
    ///
    /// # Errors
    ///
    /// It does not exist, or the cluster is unavailable.
    pub async fn stream(&self, after: Option<&str>) -> Result<Streaming<StreamItem>, Error> {
        let message = StreamSessionRequest { id: self.id.clone(), after: after.unwrap_or_default().into() };
        let open =
            || async { self.client.service().stream_session(self.client.request(message.clone())).await };
        Ok(self.client.call(open).await?.into_inner())
    }

    /// Sends it a signal, once.
    ///
    /// # Errors
    ///
    /// It does not exist, has ended, or has too many signals that nothing has received.
    pub async fn signal(&self, name: &str, payload: &Value) -> Result<(), Error> {
        let (id, payload_json) = (self.id.clone(), payload.to_string());
        let message =
            SignalSessionRequest { id, name: name.into(), payload_json, idempotency_key: random_key() };
        let send =
            || async { self.client.service().signal_session(self.client.request(message.clone())).await };
        self.client.call(send).await.map(drop)
    }

    /// Decides the approval or question whose `step` the inbox shows, or else the only one that waits.
    ///
    /// # Errors
    ///
    /// No such step waits, or several do. Or the verdict could be meant for an earlier approval of the session
    /// (`already_decided`): use [`Session::decide`] then.
    pub async fn approve(&self, step: Option<&str>, verdict: Verdict<'_>) -> Result<(), Error> {
        self.send_verdict(step.unwrap_or_default(), "", verdict).await
    }

    /// Decides exactly the approval or question that the inbox shows with this `step` and `digest`.
    ///
    /// # Errors
    ///
    /// It is decided already, or has changed.
    pub async fn decide(&self, step: &str, digest: &str, verdict: Verdict<'_>) -> Result<(), Error> {
        self.send_verdict(step, digest, verdict).await
    }

    async fn send_verdict(&self, step: &str, digest: &str, verdict: Verdict<'_>) -> Result<(), Error> {
        let (decision, value_json, reason) = match verdict {
            Verdict::Approve => ("approve", String::new(), ""),
            Verdict::Edit(value) => ("edit", value.to_string(), ""),
            Verdict::Reject(reason) => ("reject", String::new(), reason),
        };
        let message = ApproveStepRequest {
            id: self.id.clone(),
            step: step.into(),
            decision: decision.into(),
            value_json,
            reason: reason.into(),
            idempotency_key: random_key(),
            digest: digest.into(),
        };
        let send =
            || async { self.client.service().approve_step(self.client.request(message.clone())).await };
        self.client.call(send).await.map(drop)
    }

    /// Cancels it, with its children.
    ///
    /// # Errors
    ///
    /// It does not exist, or has completed or failed.
    pub async fn cancel(&self, reason: &str) -> Result<(), Error> {
        let message = CancelSessionRequest {
            id: self.id.clone(),
            reason: reason.into(),
            idempotency_key: random_key(),
        };
        let send =
            || async { self.client.service().cancel_session(self.client.request(message.clone())).await };
        self.client.call(send).await.map(drop)
    }
}

/// Makes up the keys of starts. They end as the node has last suggested, so their sessions start on that node.
#[derive(Debug, Default)]
struct StartKeys {
    suffix: Mutex<String>,
}

impl StartKeys {
    fn complete(&self, request: &mut StartSessionRequest) {
        if request.idempotency_key.is_empty() {
            request.idempotency_key = random_key() + self.suffix.lock().as_str();
        }
    }

    fn learn(&self, started: &StartSessionResponse) {
        self.suffix.lock().clone_from(&started.key_suffix);
    }
}

fn random_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Repeats a request while its node is unavailable or overloaded.
async fn repeat<T, F: Future<Output = tonic::Result<T>>>(send: impl Fn() -> F) -> Result<T, Error> {
    let (mut backoff, mut failed_at) = (BACKOFF.build(), None);
    loop {
        let status = match send().await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        let advice =
            status.metadata().get("retry-after").and_then(|seconds| seconds.to_str().ok()?.parse().ok());
        let delay = backoff.next().unwrap_or(BACKOFF_MAX).mul_f64(rand::random_range(0.5..1.0));
        let pause = advice.map_or(delay, advised_pause);
        // An error of the transport has a source.
        let is_passing = status.code() == Code::Unavailable
            || advice.is_some()
            || std::error::Error::source(&status).is_some();
        if !is_passing
            || failed_at.get_or_insert_with(Instant::now).elapsed().saturating_add(pause) > RETRY_TIME
        {
            return Err(status.into());
        }
        sleep(pause).await;
    }
}

/// Never sooner than a node has asked for, and not together with all others that it has refused.
fn advised_pause(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into()).mul_f64(rand::random_range(1.0..1.5))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_clients_come_back_at_different_times_and_none_too_soon() {
        let pauses: Vec<_> = (0..100).map(|_| advised_pause(2).as_millis()).collect();
        assert!(pauses.iter().all(|ms| (2_000..=3_000).contains(ms)), "{pauses:?}");
        assert!(pauses.iter().any(|ms| *ms != pauses[0]));
    }

    #[test]
    fn only_keys_that_are_made_up_get_the_latest_suffix() {
        let keys = StartKeys::default();
        let key_after = |suffix: &str, given: &str| {
            keys.learn(&StartSessionResponse { key_suffix: suffix.into(), ..Default::default() });
            let mut request = StartSessionRequest { idempotency_key: given.into(), ..Default::default() };
            keys.complete(&mut request);
            request.idempotency_key
        };
        assert_eq!(&key_after("~s3.0000000a", "")[32..], "~s3.0000000a");
        assert_eq!(key_after("~s3.0000000a", "order-7"), "order-7");
        assert_eq!(key_after("", "").len(), 32);
    }
}
