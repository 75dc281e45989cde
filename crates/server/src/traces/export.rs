//! Sends batches of spans to the OTLP receiver, on a thread of its own.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use ids::Timestamp;
use opentelemetry::{
    InstrumentationScope, KeyValue,
    trace::{SpanContext, SpanId, Status, TraceFlags, TraceId, TraceState},
};
use opentelemetry_otlp::{Protocol, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    trace::{
        BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanEvents, SpanExporter, SpanLinks,
        SpanProcessor as _,
    },
};
use prometheus_client::metrics::counter::Counter;

use super::Span;
use crate::{config, metrics::DroppedSpans};

/// Queue length and maximum batch size, in spans. A node that runs thousands of sessions per second produces tens
/// of thousands of spans, and each request costs as much as a hundred of them.
const QUEUE_MAX: usize = 16_384;
const BATCH_MAX: usize = 4_096;
/// Maximum delay of an incomplete batch.
const SEND_INTERVAL: Duration = Duration::from_secs(1);

/// The spans that wait for export.
pub(super) struct Queue {
    processor: BatchSpanProcessor,
    scope: InstrumentationScope,
    /// Number of spans whose export has not begun. The limit applies here, because the processor does not report what
    /// it drops.
    len: Arc<AtomicUsize>,
    overflowed: Counter,
}

impl Queue {
    /// Starts the thread that exports the spans of the node with this name.
    pub(super) fn start(config: &config::Traces, node: &str, dropped: &DroppedSpans) -> Result<Self, String> {
        let exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(config.endpoint()?)
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Self::with_exporter(exporter, node, dropped))
    }

    fn with_exporter(exporter: impl SpanExporter + 'static, node: &str, dropped: &DroppedSpans) -> Self {
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_MAX)
            .with_max_export_batch_size(BATCH_MAX)
            .with_scheduled_delay(SEND_INTERVAL)
            .build();
        let len = Arc::default();
        let exporter = MonitoredExporter {
            exporter,
            queue_len: Arc::clone(&len),
            dropped: dropped.because("export_failed"),
            failed: AtomicUsize::new(0),
        };
        let mut processor = BatchSpanProcessor::builder(exporter).with_batch_config(batches).build();
        let resource = Resource::builder()
            .with_service_name("orchestra")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
            .build();
        processor.set_resource(&resource);
        let scope =
            InstrumentationScope::builder("orchestra").with_version(env!("CARGO_PKG_VERSION")).build();
        Self { processor, scope, len, overflowed: dropped.because("queue_full") }
    }

    /// Adds a span, or drops it if the queue is full.
    pub(super) fn push(&self, span: Span) {
        let add_one = |len| (len < QUEUE_MAX).then_some(len + 1);
        if self.len.fetch_update(Ordering::Acquire, Ordering::Relaxed, add_one).is_err() {
            self.overflowed.inc();
            return;
        }
        let Span { name, kind, context, parent, from, to, attributes, failed } = span;
        self.processor.on_end(SpanData {
            span_context: SpanContext::new(
                TraceId::from(context.trace),
                SpanId::from(context.span),
                TraceFlags::SAMPLED,
                false,
                TraceState::default(),
            ),
            parent_span_id: SpanId::from(parent),
            parent_span_is_remote: true,
            span_kind: kind,
            name,
            start_time: time(from),
            end_time: time(to.max(from)),
            attributes,
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: failed.map_or(Status::Unset, Status::error),
            instrumentation_scope: self.scope.clone(),
        });
    }

    /// Exports the remaining spans, and ends the thread.
    pub(super) fn stop(&self, timeout: Duration) -> OTelSdkResult {
        self.processor.shutdown_with_timeout(timeout)
    }
}

fn time(at: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(at.0)
}

/// Counts spans, and logs when exports begin to fail and when they succeed again. The SDK's own logging would report
/// every batch.
#[derive(Debug)]
struct MonitoredExporter<E> {
    exporter: E,
    queue_len: Arc<AtomicUsize>,
    dropped: Counter,
    /// Number of spans in the batches that have failed since the last success.
    failed: AtomicUsize,
}

impl<E: SpanExporter> SpanExporter for MonitoredExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        self.queue_len.fetch_sub(spans, Ordering::Release);
        let result = self.exporter.export(batch).await;
        if result.is_err() {
            self.dropped.inc_by(spans as u64);
        }
        match &result {
            Ok(()) => match self.failed.swap(0, Ordering::Relaxed) {
                0 => {}
                failed_spans => tracing::info!(failed_spans, "resumed exporting traces"),
            },
            Err(error) if self.failed.fetch_add(spans, Ordering::Relaxed) == 0 => {
                // The exporter calls every failure internal, even a refusal by the receiver.
                let reason = match error {
                    OTelSdkError::InternalFailure(reason) => reason.clone(),
                    other => other.to_string(),
                };
                tracing::warn!(reason, "cannot export traces to `traces.otlp`; dropping spans");
            }
            Err(_) => {}
        }
        result
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use ids::TraceContext;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Holds each batch until the test has received its size.
    #[derive(Debug)]
    struct SlowExporter(mpsc::SyncSender<usize>);

    impl SpanExporter for SlowExporter {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0.send(batch.len()).map_err(|error| OTelSdkError::InternalFailure(error.to_string()))
        }
    }

    #[test]
    fn every_span_is_exported_or_counted_as_dropped() {
        let (dropped, (sender, batches)) = (DroppedSpans::default(), mpsc::sync_channel(0));
        let queue = Queue::with_exporter(SlowExporter(sender), "node", &dropped);
        let context = TraceContext { trace: 1, span: 1, sampled: true };
        let mut earlier_drops = 0;
        // The second round shows that exported spans make room again.
        for _ in 0..2 {
            for _ in 0..2 * QUEUE_MAX {
                queue.push(Span::within(context, context, "span", (Timestamp(0), Timestamp(1))));
            }
            let drops = usize::try_from(dropped.because("queue_full").get()).unwrap() - earlier_drops;
            assert!((QUEUE_MAX - BATCH_MAX..=QUEUE_MAX).contains(&drops), "{drops} spans were dropped");
            let mut exported = 0;
            while exported + drops < 2 * QUEUE_MAX {
                exported += batches.recv_timeout(TIMEOUT).expect("spans were dropped, but not counted");
            }
            assert_eq!(exported + drops, 2 * QUEUE_MAX);
            earlier_drops += drops;
        }
        assert_eq!(dropped.because("export_failed").get(), 0);
    }
}
