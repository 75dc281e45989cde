//! Sends batches of spans to the receiver, by OTLP over HTTP
//! (<https://opentelemetry.io/docs/specs/otlp/#otlphttp>).

use std::{env, time::Duration};

use bytes::Bytes;
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use opentelemetry_sdk::Resource;
use percent_encoding::percent_decode_str;
use prometheus_client::metrics::counter::Counter;
use prost::Message as _;
use reqwest::{
    Client, Response,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
    redirect,
};

use super::{
    encode,
    queue::{Batch, Export},
};
use crate::config;

/// The first of these variables that is set has the headers for the receiver.
const HEADER_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"];
/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRIES_MAX: u32 = 3;
/// Pause before the first retry. It doubles with each further one.
const BACKOFF: Duration = Duration::from_millis(100);
/// The longest pause that a receiver can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Maximum size of a response that is read.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The client of the receiver.
pub(super) struct Exporter {
    http: Client,
    url: String,
    resource: Resource,
    scope: InstrumentationScope,
    dropped: Counter,
    /// Number of spans that were dropped since the last complete success.
    failed_spans: u64,
}

/// Why the receiver did not take all spans of a batch.
struct Failure {
    reason: String,
    spans: u64,
    /// The minimum pause before a retry; `None` if the batch must not be sent again.
    retry_after: Option<Duration>,
}

impl Exporter {
    /// Creates the exporter of the node with this name. `dropped` counts the spans that the receiver does not take.
    pub(super) fn new(config: &config::Traces, node: &str, dropped: Counter) -> Result<Self, String> {
        let given = HEADER_VARIABLES.into_iter().find_map(|name| Some((name, env::var(name).ok()?)));
        let headers = given.map(|(name, list)| headers(&list).map_err(|error| format!("{name}: {error}")));
        let http = Client::builder()
            .user_agent(concat!("orchestra/", env!("CARGO_PKG_VERSION")))
            .default_headers(headers.transpose()?.unwrap_or_default())
            .timeout(TIMEOUT)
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
        Ok(Self { http, url: config.endpoint()?, resource, scope, dropped, failed_spans: 0 })
    }

    async fn send_with_retries(&self, batch: Batch) -> Result<(), Failure> {
        let request = Bytes::from(encode::request(&self.resource, &self.scope, &batch.bytes));
        for retry in 0..RETRIES_MAX {
            let sent = self.send(request.clone(), batch.spans).await;
            let Err(Failure { retry_after: Some(asked), .. }) = sent else { return sent };
            let backoff = (BACKOFF * (1 << retry)).mul_f64(random::within(1.0..1.5));
            tokio::time::sleep(asked.clamp(backoff, RETRY_AFTER_MAX)).await;
        }
        self.send(request, batch.spans).await
    }

    async fn send(&self, request: Bytes, spans: u64) -> Result<(), Failure> {
        let request = self.http.post(&self.url).header(CONTENT_TYPE, "application/x-protobuf").body(request);
        let response = request.send().await.map_err(|error| {
            // The URL may contain a key.
            let error = error.without_url();
            let causes =
                std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            let reason = format!("network error: {}", causes.last().unwrap_or(&error));
            Failure { reason, spans, retry_after: Some(Duration::ZERO) }
        })?;
        let status = response.status();
        if !status.is_success() {
            let asked = response.headers().get(RETRY_AFTER).and_then(|text| text.to_str().ok()?.parse().ok());
            let is_temporary = matches!(status.as_u16(), 429 | 502..=504);
            let retry_after = is_temporary.then(|| Duration::from_secs(asked.unwrap_or(0)));
            return Err(Failure { reason: format!("status code: {status}"), spans, retry_after });
        }
        match decode(response).await.and_then(|response| response.partial_success) {
            Some(partial) if partial.rejected_spans > 0 => Err(Failure {
                reason: format!("some spans were rejected: {}", partial.error_message),
                spans: partial.rejected_spans.unsigned_abs().min(spans),
                retry_after: None,
            }),
            _ => Ok(()),
        }
    }
}

impl Export for Exporter {
    /// Logs when exports begin to fail and when they succeed again, not every batch.
    async fn export(&mut self, batch: Batch) {
        match self.send_with_retries(batch).await {
            Ok(()) => match std::mem::take(&mut self.failed_spans) {
                0 => {}
                failed_spans => tracing::info!(failed_spans, "resumed exporting traces"),
            },
            Err(Failure { reason, spans, .. }) => {
                if self.failed_spans == 0 {
                    tracing::warn!(reason, "cannot export traces to `traces.otlp`; dropping spans");
                }
                self.failed_spans += spans;
                self.dropped.inc_by(spans);
            }
        }
    }
}

/// The body of a successful response; `None` if it is incomplete, too large or something else.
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

/// Parses `name=value,...` with percent-encoded values. Errors do not quote the text, which may be a secret.
fn headers(list: &str) -> Result<HeaderMap, String> {
    let header = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        let mut value =
            HeaderValue::from_bytes(&percent_decode_str(value.trim()).collect::<Vec<_>>()).ok()?;
        value.set_sensitive(true);
        Some((name.trim().parse::<HeaderName>().ok()?, value))
    };
    let invalid =
        |number| format!("item {number} is not a header; expected name=value, with %2C for a comma");
    let pairs = (1..).zip(list.split(',')).filter(|(_, pair)| !pair.trim().is_empty());
    pairs.map(|(number, pair)| header(pair).ok_or_else(|| invalid(number))).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, sync::Arc};

    use axum::{http::StatusCode, response::IntoResponse as _};
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;

    /// Exports ten spans to a receiver that gives exactly these responses. Returns how many were dropped.
    async fn dropped(responses: impl IntoIterator<Item = axum::response::Response>) -> u64 {
        let responses = Arc::new(Mutex::new(VecDeque::from_iter(responses)));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = format!("otlp = \"http://{}\"", listener.local_addr().unwrap());
        // Left over unless the exporter sends a request too many.
        responses.lock().push_back(StatusCode::OK.into_response());
        let left = Arc::clone(&responses);
        let respond = async move |_: Bytes| responses.lock().pop_front().unwrap();
        let routes = axum::Router::new().route("/v1/traces", axum::routing::post(respond));
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let dropped = Counter::default();
        let mut exporter = Exporter::new(&toml::from_str(&config).unwrap(), "node", dropped.clone()).unwrap();
        exporter.export(Batch { bytes: Vec::new(), spans: 10 }).await;
        assert_eq!(left.lock().len(), 1);
        dropped.get()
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
    async fn redirects_are_not_followed() {
        assert_eq!(dropped([axum::response::Redirect::temporary("/v1/traces").into_response()]).await, 10);
    }

    #[tokio::test]
    async fn rejected_spans_count_as_dropped() {
        for (rejected_spans, expected) in [(0, 0), (3, 3), (11, 10)] {
            let partial_success =
                Some(ExportTracePartialSuccess { rejected_spans, error_message: "old".into() });
            let body = ExportTraceServiceResponse { partial_success }.encode_to_vec();
            assert_eq!(dropped([body.into_response()]).await, expected);
        }
    }

    #[test]
    fn headers_are_percent_decoded() {
        let parsed = headers("Authorization=Basic%20a2V5==, x-team = a%2Cb,").unwrap();
        let parsed: Vec<_> =
            parsed.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        assert_eq!(parsed, [("authorization", "Basic a2V5=="), ("x-team", "a,b")]);
        for invalid in ["a=b,secret", "a=b,Authorization: Basic secret==", "a=b,c=secret%0A"] {
            let error = headers(invalid).unwrap_err();
            assert!(error.starts_with("item 2 ") && !error.contains("secret"), "{error}");
        }
    }
}
