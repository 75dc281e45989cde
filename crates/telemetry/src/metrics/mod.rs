//! Metrics for `/metrics`, in the `OpenMetrics` format or the older text format.

mod cache;

use std::{sync::atomic::AtomicU64, time::Duration};

use ids::ShardId;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Unit,
};
use sla::{RESPONSE_SECONDS, metrics::Registry};

pub(crate) use self::cache::CacheLookups;
use crate::gen_ai::ModelCalls;

/// Labels of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestLabels {
    /// The pattern of the path.
    pub route: String,
    /// The name of the method.
    pub method: String,
    /// The status of the response.
    pub status: u16,
}

/// Labels of a gRPC call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct CallLabels {
    /// The name of the method.
    pub method: String,
    /// The name of the status code.
    pub code: String,
}

/// A single label `name`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct NameLabels {
    pub(crate) name: String,
}

/// A single label `shard`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShardLabels {
    shard: u16,
}

/// Time from proposal to apply of log entries, and the number of their commands, on the leader.
#[derive(Debug, Clone)]
pub(crate) struct Commits {
    seconds: Family<ShardLabels, Histogram, fn() -> Histogram>,
    commands: Family<ShardLabels, Counter>,
}

impl Commits {
    fn new() -> Self {
        let seconds: fn() -> Histogram =
            || Histogram::new([0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0]);
        Self { seconds: Family::new_with_constructor(seconds), commands: Family::default() }
    }

    pub(crate) fn committed(&self, shard: ShardId, commands: usize, took: Duration) {
        let labels = ShardLabels { shard: shard.0 };
        self.seconds.get_or_create(&labels).observe(took.as_secs_f64());
        self.commands.get_or_create(&labels).inc_by(commands as u64);
    }
}

/// A single label `reason`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

/// Spans that were not exported.
#[derive(Debug, Clone, Default)]
pub(crate) struct DroppedSpans(Family<ReasonLabels, Counter>);

impl DroppedSpans {
    /// The counter for a reason.
    pub(crate) fn because(&self, reason: &'static str) -> Counter {
        self.0.get_or_create(&ReasonLabels { reason }).clone()
    }
}

/// What a node counts as it happens.
pub struct Metrics {
    pub(crate) registry: Registry,
    /// HTTP requests.
    pub requests: Family<RequestLabels, Counter>,
    /// Durations of HTTP requests.
    pub request_seconds: Histogram,
    /// gRPC calls.
    pub calls: Family<CallLabels, Counter>,
    /// Durations of gRPC calls.
    pub call_seconds: Histogram,
    /// Sessions created through this node.
    pub sessions_started: Counter,
    /// Starts that this node has refused as their shard's overloaded leader.
    pub starts_refused: Counter,
    /// Sessions whose end this node has applied.
    pub sessions_ended: Counter,
    pub(crate) commits: Commits,
    pub(crate) model_calls: ModelCalls,
    pub(crate) cache_lookups: CacheLookups,
    pub(crate) dropped_spans: DroppedSpans,
    auth_failures: Family<ReasonLabels, Counter>,
    pub(crate) work_running: Gauge,
    pub(crate) shards_led: Gauge,
    pub(crate) log_syncs: Gauge<u64, AtomicU64>,
    pub(crate) state_unflushed_bytes: Gauge<u64, AtomicU64>,
    pub(crate) state_bytes: Gauge<u64, AtomicU64>,
    pub(crate) writes_stopped: Gauge,
    pub(crate) backup_age: Gauge,
    pub(crate) backup_overdue: Gauge,
    pub(crate) provider_in_flight: Family<NameLabels, Gauge>,
    pub(crate) provider_open: Family<NameLabels, Gauge>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Counts a request that is refused for its credential.
    pub fn count_auth_failure(&self, reason: &'static str) {
        self.auth_failures.get_or_create(&ReasonLabels { reason }).inc();
    }

    /// Creates and registers all metrics.
    #[must_use]
    pub fn new() -> Self {
        let metrics = Self {
            requests: Family::default(),
            request_seconds: Histogram::new(RESPONSE_SECONDS),
            calls: Family::default(),
            call_seconds: Histogram::new(RESPONSE_SECONDS),
            sessions_started: Counter::default(),
            starts_refused: Counter::default(),
            sessions_ended: Counter::default(),
            commits: Commits::new(),
            model_calls: ModelCalls::new(),
            cache_lookups: CacheLookups::default(),
            dropped_spans: DroppedSpans::default(),
            auth_failures: Family::default(),
            work_running: Gauge::default(),
            shards_led: Gauge::default(),
            log_syncs: Gauge::default(),
            state_unflushed_bytes: Gauge::default(),
            state_bytes: Gauge::default(),
            writes_stopped: Gauge::default(),
            backup_age: Gauge::default(),
            backup_overdue: Gauge::default(),
            provider_in_flight: Family::default(),
            provider_open: Family::default(),
            registry: Registry::default(),
        };
        let m = &metrics;
        let mut registry = Registry::default();
        m.model_calls.register(&mut registry);
        registry.set_prefix("orchestra_");
        m.model_calls.register_embeddings(&mut registry);
        m.cache_lookups.register(&mut registry);
        registry.register("http_requests", "HTTP requests by route, method and status", m.requests.clone());
        registry.register_with_unit(
            "http_request_duration",
            "Duration of HTTP requests, excluding streams",
            Unit::Seconds,
            m.request_seconds.clone(),
        );
        registry.register("grpc_requests", "gRPC calls by method and code", m.calls.clone());
        registry.register_with_unit(
            "grpc_request_duration",
            "Duration of gRPC calls, excluding streams",
            Unit::Seconds,
            m.call_seconds.clone(),
        );
        m.register_sessions(&mut registry);
        registry.register_with_unit(
            "entry_commit_duration",
            "Time from the proposal of an entry until it is applied, on the leader of the shard",
            Unit::Seconds,
            m.commits.seconds.clone(),
        );
        registry.register(
            "commands_committed",
            "Commands that this node has committed as leader",
            m.commits.commands.clone(),
        );
        registry.register(
            "spans_dropped",
            "Spans that were not exported; only with traces",
            m.dropped_spans.0.clone(),
        );
        registry.register(
            "auth_failures",
            "Requests refused for their credential, by reason",
            m.auth_failures.clone(),
        );
        registry.register("work_running", "Work running or queued on this node", m.work_running.clone());
        registry.register("shards_led", "Shards led by this node", m.shards_led.clone());
        registry.register("log_syncs", "Syncs of the log since the node started", m.log_syncs.clone());
        registry.register(
            "state_unflushed_bytes",
            "State that is not flushed to disk yet",
            m.state_unflushed_bytes.clone(),
        );
        registry.register("state_bytes", "Size of the state's table files", m.state_bytes.clone());
        registry.register("writes_stopped", "1 while writes are stopped", m.writes_stopped.clone());
        registry.register_with_unit(
            "backup_age",
            "Time since the newest scheduled backup was started; -1 if there is none",
            Unit::Seconds,
            m.backup_age.clone(),
        );
        registry.register("backup_overdue", "1 while the newest backup is too old", m.backup_overdue.clone());
        registry.register("provider_in_flight", "Provider calls in flight", m.provider_in_flight.clone());
        registry.register(
            "provider_circuit_open",
            "1 unless the circuit breaker of the provider is closed",
            m.provider_open.clone(),
        );
        Self { registry, ..metrics }
    }

    fn register_sessions(&self, registry: &mut Registry) {
        registry.register(
            "sessions_started",
            "Sessions created through this node",
            self.sessions_started.clone(),
        );
        registry.register(
            "starts_refused",
            "Starts refused as this node is overloaded",
            self.starts_refused.clone(),
        );
        registry.register(
            "sessions_ended",
            "Sessions whose end this node has applied",
            self.sessions_ended.clone(),
        );
    }

    /// How often the cache of model answers has been used.
    #[must_use]
    pub fn cache_counts(&self) -> service::CacheCounts {
        self.cache_lookups.counts()
    }
}

/// Converts to Prometheus' text format, version 0.0.4, for clients that do not ask for `OpenMetrics`
/// (<https://prometheus.io/docs/instrumenting/exposition_formats/>). There, a counter's family has the name of its
/// samples, and there are no units or end marker. Nodes write no exemplars.
pub fn to_text_format(open_metrics: &str) -> String {
    let (mut text, mut help) = (String::with_capacity(open_metrics.len()), None);
    let mut push = |line: &str| {
        text.push_str(line);
        text.push('\n');
    };
    for line in open_metrics.lines() {
        if let Some(of) = line.strip_prefix("# HELP ") {
            // The family's name depends on the type, which comes next.
            help = of.split_once(' ').map(|(_, help)| help);
        } else if let Some((family, kind)) = line.strip_prefix("# TYPE ").and_then(|of| of.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "unknown" => ("", "untyped"),
                "info" => ("_info", "gauge"),
                "stateset" => ("", "gauge"),
                _ => ("", kind),
            };
            if let Some(help) = help.take() {
                push(&format!("# HELP {family}{suffix} {help}"));
            }
            push(&format!("# TYPE {family}{suffix} {kind}"));
        } else if !line.starts_with('#') {
            push(line);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_format_names_families_after_their_samples() {
        let open = "# HELP a_seconds Time.\n# TYPE a_seconds counter\n# UNIT a_seconds seconds\n\
                    a_seconds_total{x=\"a # {\"} 2\n# TYPE b unknown\nb 1\n# EOF\n";
        let text = "# HELP a_seconds_total Time.\n# TYPE a_seconds_total counter\na_seconds_total{x=\"a # {\"} 2\n\
                    # TYPE b untyped\nb 1\n";
        assert_eq!(to_text_format(open), text);
    }
}
