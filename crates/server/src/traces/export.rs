//! Sends batches of spans to the OTLP receiver, on a thread of its own.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use opentelemetry::KeyValue;
use opentelemetry_otlp::{Protocol, WithExportConfig as _};
use opentelemetry_sdk::{
    Resource,
    error::{OTelSdkError, OTelSdkResult},
    trace::{BatchConfigBuilder, BatchSpanProcessor, SpanData, SpanExporter, SpanProcessor as _},
};

use crate::config;

/// Queue length and maximum batch size, in spans. A node that runs thousands of sessions per second produces tens
/// of thousands of spans, and each request costs as much as a hundred of them.
const QUEUE_MAX: usize = 16_384;
const BATCH_MAX: usize = 4_096;
/// Maximum delay of an incomplete batch.
const SEND_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread that exports the spans of the node with this name.
pub(super) fn processor(config: &config::Traces, node: &str) -> Result<BatchSpanProcessor, String> {
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(config.endpoint()?)
        .build()
        .map_err(|error| error.to_string())?;
    let batches = BatchConfigBuilder::default()
        .with_max_queue_size(QUEUE_MAX)
        .with_max_export_batch_size(BATCH_MAX)
        .with_scheduled_delay(SEND_INTERVAL)
        .build();
    let exporter = LoggingExporter { exporter, failed: AtomicUsize::new(0) };
    let mut processor = BatchSpanProcessor::builder(exporter).with_batch_config(batches).build();
    let resource = Resource::builder()
        .with_service_name("orchestra")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .build();
    processor.set_resource(&resource);
    Ok(processor)
}

/// Logs when exports begin to fail, and when they succeed again. The SDK's own logging would report every batch.
#[derive(Debug)]
struct LoggingExporter {
    exporter: opentelemetry_otlp::SpanExporter,
    /// Number of spans in the batches that have failed since the last success.
    failed: AtomicUsize,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let result = self.exporter.export(batch).await;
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
