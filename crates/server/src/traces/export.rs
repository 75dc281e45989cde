//! Sends batches of spans to the receiver, by OTLP over HTTP
//! (<https://opentelemetry.io/docs/specs/otlp/#otlphttp>).

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use opentelemetry_sdk::Resource;
use prometheus_client::metrics::counter::Counter;
use prost::Message as _;
use providers::{Redactor, retry_after};
use reqwest::{
    Body, Client, Response,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
    redirect,
};
use tokio::time::Instant;

use super::{
    encode,
    queue::{Batch, Export},
};
use crate::config;

const RETRIES_MAX: u32 = 3;
/// Pause before the first retry. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(100);
/// Maximum size of a response that is read.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Minimum interval between log lines about rejected spans.
const REJECTIONS_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum length of a receiver's message in the log.
const MESSAGE_BYTES_MAX: usize = 256;

/// The client of the receiver.
pub(super) struct Exporter {
    http: Client,
    url: String,
    timeout: Duration,
    /// Removes the values of headers from what the receiver says.
    secrets: Redactor,
    resource: Resource,
    scope: InstrumentationScope,
    dropped: Counter,
    /// Number of spans in the batches that have failed since the last success.
    failed_spans: u64,
    rejections_logged_at: Option<Instant>,
}

/// Why a request failed.
struct Failure {
    reason: String,
    /// The minimum pause before a retry; `None` if the request must not be sent again.
    retry_after: Option<Duration>,
}

impl Exporter {
    /// Creates the exporter of the node with this name. `dropped` counts the spans that the receiver does not take.
    pub(super) fn new(config: &config::Traces, node: &str, dropped: Counter) -> Result<Self, String> {
        let (headers, timeout) = (config::Traces::headers()?, config::Traces::timeout()?);
        let secrets = Redactor::default();
        let values = headers.values().filter_map(|value| value.to_str().ok());
        values.flat_map(str::split_whitespace).for_each(|word| secrets.learn(word));
        let http = Client::builder()
            .user_agent(concat!("orchestra/", env!("CARGO_PKG_VERSION")))
            .default_headers(headers)
            // The headers are meant for the receiver only.
            .redirect(redirect::Policy::none())
            .build()
            .map_err(|error| error.to_string())?;
        let resource = Resource::builder()
            .with_service_name("orchestra")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
            .build();
        let scope =
            InstrumentationScope::builder("orchestra").with_version(env!("CARGO_PKG_VERSION")).build();
        let url = config.endpoint()?;
        Ok(Self {
            http,
            url,
            timeout,
            secrets,
            resource,
            scope,
            dropped,
            failed_spans: 0,
            rejections_logged_at: None,
        })
    }

    async fn send_with_retries(&self, spans: Vec<u8>) -> Result<Response, Failure> {
        let request =
            [encode::request_head(&self.resource, &self.scope, spans.len()), spans].map(Bytes::from);
        let began = Instant::now();
        let left = || self.timeout.saturating_sub(began.elapsed());
        for retry in 0..RETRIES_MAX {
            let sent = self.send(request.clone(), left()).await;
            let backoff = (BACKOFF * (1 << retry)).mul_f64(random::within(1.0..1.5));
            let pause = sent.as_ref().err().and_then(|failure| Some(failure.retry_after?.max(backoff)));
            let Some(pause) = pause.filter(|pause| *pause < left()) else { return sent };
            tokio::time::sleep(pause).await;
        }
        self.send(request, left()).await
    }

    async fn send(&self, parts: [Bytes; 2], timeout: Duration) -> Result<Response, Failure> {
        let request = self
            .http
            .post(&self.url)
            .header(CONTENT_TYPE, "application/x-protobuf")
            // Without it, the body would be sent in chunks, which not every receiver accepts.
            .header(CONTENT_LENGTH, parts.iter().map(Bytes::len).sum::<usize>())
            .body(Body::wrap_stream(stream::iter(parts.map(Ok::<_, Infallible>))));
        let response = request.timeout(timeout).send().await.map_err(|error| {
            // The URL may contain a key.
            let error = error.without_url();
            let causes =
                std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            let reason = format!("network error: {}", causes.last().unwrap_or(&error));
            Failure { reason, retry_after: Some(Duration::ZERO) }
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let is_temporary = matches!(status.as_u16(), 429 | 502..=504);
        let retry_after = is_temporary.then(|| retry_after(response.headers()).unwrap_or_default());
        Err(Failure { reason: format!("status code: {status}"), retry_after })
    }

    /// Counts the spans that the receiver has rejected from a batch of `spans`.
    fn count_rejected(&mut self, partial: &ExportTracePartialSuccess, spans: u64) {
        let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0).min(spans);
        self.dropped.inc_by(rejected);
        if rejected > 0 && self.rejections_logged_at.is_none_or(|at| at.elapsed() >= REJECTIONS_LOG_INTERVAL)
        {
            self.rejections_logged_at = Some(Instant::now());
            let mut reason = self.secrets.redact(&partial.error_message);
            reason.truncate(reason.floor_char_boundary(MESSAGE_BYTES_MAX));
            tracing::warn!(rejected, reason, "the receiver of traces rejected some spans");
        }
    }
}

impl Export for Exporter {
    /// Logs when exports begin to fail and when they succeed again, not every batch.
    async fn export(&mut self, batch: Batch) {
        match self.send_with_retries(batch.bytes).await {
            Ok(response) => {
                if self.failed_spans > 0 {
                    let failed_spans = std::mem::take(&mut self.failed_spans);
                    tracing::info!(failed_spans, "resumed exporting traces");
                }
                if let Some(partial) = decode(response).await.and_then(|body| body.partial_success) {
                    self.count_rejected(&partial, batch.spans);
                }
            }
            Err(Failure { reason, .. }) => {
                if self.failed_spans == 0 {
                    tracing::warn!(reason, "cannot export traces to `traces.otlp`; dropping spans");
                }
                self.failed_spans += batch.spans;
                self.dropped.inc_by(batch.spans);
            }
        }
    }
}

/// The body of a successful response; `None` if it is incomplete, too large or not an OTLP response.
async fn decode(mut response: Response) -> Option<ExportTraceServiceResponse> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.ok()? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return None;
        }
    }
    ExportTraceServiceResponse::decode(&*body).ok()
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, sync::Arc};

    use axum::{
        http::{HeaderMap, StatusCode, header::RETRY_AFTER},
        response::IntoResponse as _,
    };
    use parking_lot::Mutex;

    use super::*;

    /// The documented default.
    const TIMEOUT_SECS: u64 = 10;

    fn exporter(receiver: &tokio::net::TcpListener) -> Exporter {
        let config = format!("otlp = \"http://{}\"", receiver.local_addr().unwrap());
        Exporter::new(&toml::from_str(&config).unwrap(), "node", Counter::default()).unwrap()
    }

    /// Exports ten spans to a receiver that gives exactly these responses. Returns how many were dropped.
    async fn dropped(responses: impl IntoIterator<Item = axum::response::Response>) -> u64 {
        let responses = Arc::new(Mutex::new(VecDeque::from_iter(responses)));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut exporter = exporter(&listener);
        // Left over unless the exporter sends a request too many.
        responses.lock().push_back(StatusCode::OK.into_response());
        let left = Arc::clone(&responses);
        let respond = async move |headers: HeaderMap, body: Bytes| {
            assert_eq!(headers[CONTENT_LENGTH], body.len().to_string());
            assert!(body.ends_with(b"spans"));
            responses.lock().pop_front().unwrap()
        };
        let routes = axum::Router::new().route("/v1/traces", axum::routing::post(respond));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        exporter.export(Batch { bytes: b"spans".into(), spans: 10 }).await;
        assert_eq!(left.lock().len(), 1);
        exporter.dropped.get()
    }

    #[tokio::test]
    async fn only_temporary_failures_are_retried() {
        let cases: [(&[u16], u64); 4] =
            [(&[429, 502, 504, 200], 0), (&[503, 503, 503, 503], 10), (&[500], 10), (&[503, 400], 10)];
        for (statuses, expected) in cases {
            let responses =
                statuses.iter().map(|&status| StatusCode::from_u16(status).unwrap().into_response());
            assert_eq!(dropped(responses).await, expected, "{statuses:?}");
        }
    }

    #[tokio::test]
    async fn retries_wait_as_long_as_the_receiver_asks() {
        let began = Instant::now();
        let busy = (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "1")]).into_response();
        assert_eq!(dropped([busy, "any body".into_response()]).await, 0);
        assert!(began.elapsed() >= Duration::from_secs(1));
    }

    #[tokio::test]
    async fn no_retry_is_made_after_the_timeout() {
        let busy = (StatusCode::SERVICE_UNAVAILABLE, [(RETRY_AFTER, TIMEOUT_SECS)]).into_response();
        assert_eq!(dropped([busy]).await, 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_receiver_holds_a_batch_no_longer_than_the_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (mut exporter, began) = (exporter(&listener), Instant::now());
        exporter.export(Batch { bytes: Vec::new(), spans: 10 }).await;
        assert_eq!((began.elapsed().as_secs(), exporter.dropped.get()), (TIMEOUT_SECS, 10));
    }

    #[tokio::test]
    async fn redirects_are_not_followed() {
        assert_eq!(dropped([axum::response::Redirect::temporary("/v1/traces").into_response()]).await, 10);
    }

    #[tokio::test]
    async fn rejected_spans_count_as_dropped() {
        for (rejected_spans, expected) in [(0, 0), (3, 3), (11, 10), (-1, 0)] {
            let partial_success =
                Some(ExportTracePartialSuccess { rejected_spans, error_message: "old".into() });
            let body = ExportTraceServiceResponse { partial_success }.encode_to_vec();
            assert_eq!(dropped([body.into_response()]).await, expected);
        }
    }
}
