//! Metrics of the load on a node, and of its limits.

use edge::accept::Gate;
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use service::capacity::Usage;
use sla::metrics::Snapshot;

use super::Exporter;

/// Usage and limits of `[capacity]`.
pub(super) fn capacity(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let resources = exporter.map(|exporter| exporter.cluster.capacity_usage()).unwrap_or_default();
    let mut add = |name: &str, help: &str, value: fn(&Usage) -> u64| {
        let samples = resources.iter().map(|usage| ([usage.name.to_owned()], value(usage)));
        snapshot.family(Gauge, name, help, ["of"], (!resources.is_empty()).then_some(samples));
    };
    add("orchestra_capacity_used", "Usage of a resource that is limited in [capacity]", |usage| usage.used);
    add("orchestra_capacity_limit", "Limit of a resource in [capacity]", |usage| usage.limit);
}

/// The workers that queues need, by tenant and queue.
pub(super) fn desired_workers(snapshot: &mut Snapshot, samples: Vec<([String; 2], u64)>) {
    let help = "Workers that a queue needs in the whole cluster; take the maximum of the nodes";
    let samples = (!samples.is_empty()).then_some(samples);
    snapshot.family(Gauge, "orchestra_queue_desired_workers", help, ["tenant", "queue"], samples);
}

pub(super) fn evaluations(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let ended = exporter.map(|exporter| exporter.cluster.evaluations_ended());
    snapshot.single(Counter, "orchestra_evaluations_ended", "Evaluations that exceeded their limits", ended);
}

pub(super) fn connections(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let mut add = |kind, name: &str, help: &str, value: fn(&Gate) -> u64| {
        let samples = exporter.map(|Exporter { gates: [http, grpc], .. }| {
            [(["http".to_owned()], value(http)), (["grpc".to_owned()], value(grpc))]
        });
        snapshot.family(kind, name, help, ["listener"], samples);
    };
    add(Gauge, "orchestra_connections", "Open client connections", |gate| gate.open() as u64);
    add(Counter, "orchestra_connections_refused", "Refused client connections", Gate::refused);
}

/// The streams of tokens and output.
pub(super) fn streams(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let counts = exporter.map(|exporter| exporter.queues.workers().streams().counts());
    let all = counts.unwrap_or_default();
    let mut add =
        |kind, name: &str, help: &str, value: u64| snapshot.single(kind, name, help, counts.map(|_| value));
    add(Gauge, "orchestra_streams", "Open streams of tokens and output", all.readers as u64);
    add(
        Counter,
        "orchestra_streams_refused",
        "Streams beyond the limit of the node or of a session",
        all.refused,
    );
    add(
        Gauge,
        "orchestra_stream_buffer_bytes",
        "Memory of the tokens and output that are kept",
        all.bytes as u64,
    );
    add(Counter, "orchestra_stream_written_bytes", "Tokens and output that reached this leader", all.written);
    add(Counter, "orchestra_stream_dropped_bytes", "Tokens and output that found no room there", all.dropped);
}

/// Queue and worker metrics, under the names used by the systems that this one replaces.
pub(super) fn aliases(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let load = exporter.map(|exporter| exporter.queues.workers().load());
    let (waiting, workers) = load.map(|load| (load.waiting, load.workers)).unzip();
    for (name, help, value) in [
        ("agentexec_queue_depth", "Alias: tasks waiting for a worker, in shards led by this node", waiting),
        ("agentexec_active_workers", "Alias: workers connected to this node", workers),
        ("oao_queue_size", "Alias: tasks waiting for a worker, in shards led by this node", waiting),
    ] {
        snapshot.single(Gauge, name, help, value);
    }
    let running = exporter.map(|exporter| exporter.metrics.work_running.get());
    snapshot.single(Gauge, "oao_active_agents", "Alias: work running or queued on this node", running);
}
