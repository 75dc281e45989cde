//! Sends batches of spans to the receiver, and retries what may succeed.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use bytes::Bytes;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceResponse,
};
use opentelemetry_sdk::Resource;
use prometheus_client::metrics::counter::Counter;
use providers::Redactor;
use tokio::time::Instant;

use super::{
    TraceExport, TraceProtocol, encode,
    grpc::GrpcReceiver,
    http::HttpReceiver,
    queue::{Batch, Export},
};

pub(super) const USER_AGENT: &str = concat!("orchestra/", env!("CARGO_PKG_VERSION"));
/// The pauses before the retries of a batch.
const BACKOFF: ExponentialBuilder =
    ExponentialBuilder::new().with_min_delay(Duration::from_millis(100)).with_max_times(3);
/// Maximum size of a response that is read.
pub(super) const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Minimum interval between log lines about rejected spans.
const REJECTIONS_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum length of a receiver's message in the log.
const MESSAGE_BYTES_MAX: usize = 256;

/// The client of the receiver.
pub(super) struct Exporter {
    receiver: Receiver,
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

enum Receiver {
    Http(HttpReceiver),
    // Much larger than the other one.
    Grpc(Box<GrpcReceiver>),
}

/// Why a request failed.
pub(super) struct Failure {
    pub(super) reason: String,
    /// The minimum pause before a retry; `None` if the request must not be sent again.
    pub(super) retry_after: Option<Duration>,
}

impl Exporter {
    /// Creates the exporter of the node with this name. `dropped` counts the spans that the receiver does not take.
    pub(super) fn new(config: &TraceExport, node: &str, dropped: Counter) -> Result<Self, String> {
        let secrets = Redactor::default();
        let values = config.headers.values().filter_map(|value| value.to_str().ok());
        values.flat_map(str::split_whitespace).for_each(|word| secrets.learn(word));
        let receiver = match config.protocol {
            TraceProtocol::Http => Receiver::Http(HttpReceiver::new(config)?),
            TraceProtocol::Grpc => Receiver::Grpc(Box::new(GrpcReceiver::new(config)?)),
        };
        let resource = Resource::builder()
            .with_service_name("orchestra")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
            .with_attributes(config.resource.iter().cloned().map(|(key, value)| KeyValue::new(key, value)))
            .build();
        let scope =
            InstrumentationScope::builder("orchestra").with_version(env!("CARGO_PKG_VERSION")).build();
        Ok(Self {
            receiver,
            timeout: config.timeout,
            secrets,
            resource,
            scope,
            dropped,
            failed_spans: 0,
            rejections_logged_at: None,
        })
    }

    async fn send_with_retries(&mut self, spans: Vec<u8>) -> Result<ExportTraceServiceResponse, Failure> {
        let request =
            [encode::request_head(&self.resource, &self.scope, spans.len()), spans].map(Bytes::from);
        let (began, timeout) = (Instant::now(), self.timeout);
        let left = || timeout.saturating_sub(began.elapsed());
        for backoff in BACKOFF.build() {
            let sent = self.send(request.clone(), left()).await;
            let backoff = backoff.mul_f64(rand::random_range(1.0..1.5));
            let pause = sent.as_ref().err().and_then(|failure| Some(failure.retry_after?.max(backoff)));
            let Some(pause) = pause.filter(|pause| *pause < left()) else { return sent };
            tokio::time::sleep(pause).await;
        }
        self.send(request, left()).await
    }

    async fn send(
        &mut self,
        parts: [Bytes; 2],
        timeout: Duration,
    ) -> Result<ExportTraceServiceResponse, Failure> {
        match &mut self.receiver {
            Receiver::Http(receiver) => receiver.send(parts, timeout).await,
            Receiver::Grpc(receiver) => receiver.send(parts, timeout).await,
        }
    }

    /// What a receiver has said, without secrets and not too long.
    fn for_log(&self, message: &str) -> String {
        let mut message = self.secrets.redact(message);
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message
    }

    /// Counts the spans that the receiver has rejected from a batch of `spans`.
    fn count_rejected(&mut self, partial: &ExportTracePartialSuccess, spans: u64) {
        let rejected = u64::try_from(partial.rejected_spans).unwrap_or(0).min(spans);
        self.dropped.inc_by(rejected);
        if rejected > 0 && self.rejections_logged_at.is_none_or(|at| at.elapsed() >= REJECTIONS_LOG_INTERVAL)
        {
            self.rejections_logged_at = Some(Instant::now());
            let reason = self.for_log(&partial.error_message);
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
                if let Some(partial) = response.partial_success {
                    self.count_rejected(&partial, batch.spans);
                }
            }
            Err(Failure { reason, .. }) => {
                if self.failed_spans == 0 {
                    tracing::warn!(reason = self.for_log(&reason), "cannot export traces; dropping spans");
                }
                self.failed_spans += batch.spans;
                self.dropped.inc_by(batch.spans);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, sync::Arc};

    use axum::{
        http::{
            HeaderMap, StatusCode,
            header::{CONTENT_LENGTH, RETRY_AFTER},
        },
        response::IntoResponse as _,
    };
    use parking_lot::Mutex;
    use prost::Message as _;

    use super::*;
    use crate::traces::{ClientFlag, SpanNames};

    const TIMEOUT_SECS: u64 = 10;

    fn exporter(receiver: &tokio::net::TcpListener, protocol: TraceProtocol) -> Exporter {
        let options = TraceExport {
            url: format!("http://{}/v1/traces", receiver.local_addr().unwrap()).parse().unwrap(),
            protocol,
            headers: HeaderMap::new(),
            timeout: Duration::from_secs(TIMEOUT_SECS),
            resource: Vec::new(),
            share: 1.0,
            client_flag: ClientFlag::Required,
            span_names: SpanNames::default(),
            content: false,
        };
        Exporter::new(&options, "node", Counter::default()).unwrap()
    }

    /// Exports ten spans to a receiver that gives exactly these responses. Returns how many were dropped.
    async fn dropped(responses: impl IntoIterator<Item = axum::response::Response>) -> u64 {
        let responses = Arc::new(Mutex::new(VecDeque::from_iter(responses)));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut exporter = exporter(&listener, TraceProtocol::Http);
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
        let (mut exporter, began) = (exporter(&listener, TraceProtocol::Http), Instant::now());
        exporter.export(Batch { bytes: Vec::new(), spans: 10 }).await;
        assert_eq!((began.elapsed().as_secs(), exporter.dropped.get()), (TIMEOUT_SECS, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_receiver_of_grpc_holds_a_batch_no_longer_than_the_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut exporter = exporter(&listener, TraceProtocol::Grpc);
        let began = Instant::now();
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
