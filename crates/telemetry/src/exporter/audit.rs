//! Metrics of the audit log.

use prometheus_client::metrics::MetricType::Gauge;
use sla::metrics::Snapshot;

use super::Exporter;

pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let audit = exporter.and_then(|exporter| exporter.audit.as_ref());
    let help = "Entries that wait at this node to be chained into the audit log";
    snapshot.single(Gauge, "orchestra_audit_waiting", help, audit.map(|audit| audit.waiting_count()));
    let sinks = audit.map(|audit| {
        audit.sinks().into_iter().map(|(sink, is_failing)| ([sink.to_owned()], u64::from(is_failing)))
    });
    let help = "1 if this node's last delivery to a sink of the audit log has failed";
    snapshot.family(Gauge, "orchestra_audit_sink_failing", help, ["sink"], sinks);
}
