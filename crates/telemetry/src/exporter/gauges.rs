//! The gauges that alert rules refer to.

use consensus::has_quorum;
use prometheus_client::metrics::MetricType;
use service::capacity::memory_bytes;
use sla::{
    alert::{Gauge, Gauges},
    metrics::Snapshot,
};

use super::{Exporter, certificates, risks};

/// Maximum number of old dead letters that a scrape counts in a shard.
const COUNTED_MAX: usize = 1_000;

/// All gauges whose value is known.
pub(super) fn read(exporter: &Exporter) -> Gauges {
    let mut gauges = risks::read(exporter);
    let load = exporter.queues.workers().load();
    gauges.add(Gauge::QueueDepth, to_f64(load.waiting));
    gauges.add(Gauge::StrandedTasks, to_f64(exporter.queues.workers().stranded()));
    let old =
        exporter.node.groups().hosted().map(|group| machine::old_dead_letters(&group.latest(), COUNTED_MAX));
    gauges.add(Gauge::OldDeadLetters, to_f64(old.sum()));
    if load.is_used {
        gauges.add(Gauge::Workers, to_f64(load.workers));
    }
    if let Some(share) = memory_share() {
        gauges.add(Gauge::ProcessMemoryShare, share);
    }
    if let Some(redis) = &exporter.redis {
        let status = redis.status();
        gauges.add(Gauge::RedisDown, to_f64(usize::from(status.error.is_some())));
        if status.info.memory_max > 0 {
            gauges.add(Gauge::RedisMemoryShare, status.info.memory_share());
        }
    }
    gauges.add(Gauge::WritesStopped, to_f64(usize::from(exporter.node.status().writes_stopped.is_some())));
    let ages = exporter.node.quorum_ages().into_values();
    gauges.add(Gauge::ShardsWithoutQuorum, to_f64(ages.filter(|age| !has_quorum(*age)).count()));
    if let Some(tls) = &exporter.tls {
        let expiring = certificates::expiring(tls, exporter.node.clock().wall());
        gauges.add(Gauge::CertificatesExpiring, to_f64(expiring));
    }
    if exporter.regions.partner().is_some() {
        gauges.add(Gauge::GeoDegraded, to_f64(usize::from(exporter.node.is_degraded())));
    }
    if let Some(troubles) = exporter.regions.troubles() {
        gauges.add(Gauge::StandbysCutOff, to_f64(troubles.cut_off));
        gauges.add(Gauge::StandbysDiverged, to_f64(troubles.diverged));
        gauges.add(Gauge::PartnersForeign, to_f64(troubles.foreign));
        gauges.add(Gauge::RivalOwners, to_f64(usize::from(troubles.has_rival)));
        gauges.add(Gauge::RecentTakeover, to_f64(usize::from(troubles.has_taken_over)));
        gauges.add(Gauge::NodesWithOrphans, to_f64(usize::from(troubles.has_orphans)));
    }
    if exporter.backups.is_enabled() {
        gauges.add(Gauge::BackupOverdue, to_f64(usize::from(exporter.backups.is_overdue())));
    }
    gauges
}

/// Adds the gauges as metrics, except those that are exposed elsewhere.
pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let gauges = exporter.map(read).unwrap_or_default();
    let shown = [
        (Gauge::QueueDepth, "Tasks waiting for a worker, in shards led by this node"),
        (Gauge::Workers, "Workers connected to this node; absent if no queue is in use"),
        (Gauge::ProcessMemoryShare, "Memory of the process, as a share of its limit"),
        (Gauge::GeoDegraded, "1 if `geo` sessions go on without another region; absent without standbys"),
        (
            Gauge::StandbysCutOff,
            "Standbys that are silent or cut off from the owner; absent without standbys",
        ),
        (Gauge::StandbysDiverged, "Standbys that cannot follow the owner; absent without standbys"),
        (
            Gauge::PartnersForeign,
            "Partners that hold other sessions or another history; absent without standbys",
        ),
        (Gauge::RivalOwners, "1 if another cluster is the owner in the same epoch; absent without standbys"),
        (Gauge::RecentTakeover, "1 at an owner within 15 minutes of a takeover; absent without standbys"),
        (Gauge::NodesWithOrphans, "1 if this node keeps orphans; absent without standbys"),
        (Gauge::StrandedTasks, "Tasks that wait in a queue without workers"),
        (
            Gauge::OldDeadLetters,
            "Dead letters that are older than seven days, up to 1,000 in each replica on this node",
        ),
        (Gauge::RedisDown, "1 if this node cannot reach Redis; absent without Redis"),
        (Gauge::RedisMemoryShare, "Memory of the fullest Redis server, as a share of its limit"),
        (Gauge::CertificatesExpiring, "Certificates of this node that expire within 30 days; only with TLS"),
        (Gauge::ShardsWithoutQuorum, "Shards whose leader has had no quorum for 3 s, or that have no leader"),
    ];
    for (gauge, help) in shown.into_iter().chain(risks::HELP) {
        snapshot.single(MetricType::Gauge, &format!("orchestra_{}", gauge.name()), help, gauges.get(gauge));
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^53")]
fn to_f64(count: usize) -> f64 {
    count as f64
}

/// Share of the available memory in use: of the control group's limit, or of the machine's memory if that is less.
#[expect(clippy::cast_precision_loss, reason = "bytes of memory, far below 2^53")]
fn memory_share() -> Option<f64> {
    Some(memory_bytes()? as f64 / headroom::machine_bytes() as f64)
}

#[cfg(test)]
mod tests {
    #[test]
    fn memory_share_is_between_zero_and_one() {
        assert!(super::memory_share().is_some_and(|share| share > 0.0 && share < 1.0));
    }
}
