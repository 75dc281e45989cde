//! The gauges that warn before a node fails or data is lost: limits, clocks, damage and releases.

use std::collections::BTreeSet;

use consensus::{Node, Verdict};
use sla::alert::{Gauge, Gauges};

use super::{Exporter, budgets};
use crate::host::{self, DiskSpace};

/// What each of these gauges means, for `/metrics`.
pub(super) const HELP: [(Gauge, &str); 13] = [
    (Gauge::CapacityShare, "Usage of the fullest resource in [capacity], as a share; absent without limits"),
    (Gauge::DiskShare, "Used space on the disk of the data directory, as a share"),
    (Gauge::OpenFilesShare, "Open files and sockets, as a share of their limit"),
    (Gauge::ClockOffsetSeconds, "Distance of this node's clock from the majority's; absent if none agrees"),
    (
        Gauge::ProvidersDown,
        "Providers whose circuit on this node is not closed, unless no call was tried lately",
    ),
    (Gauge::ReplicasStopped, "Replicas on this node that have stopped, for good or for a repair"),
    (Gauge::ShardsDiffering, "Shards led by this node whose replicas differed in the last comparison"),
    (Gauge::Releases, "Different releases that the members run, as far as this node knows"),
    (
        Gauge::BackupDamaged,
        "1 if the last verification of a backup found damage; absent if none is scheduled",
    ),
    (Gauge::BackupUnverified, "1 if the verification of backups is overdue; absent if none is scheduled"),
    (Gauge::ScrubFailed, "1 if the last scrub of this node found damage; absent if none is scheduled"),
    (Gauge::ArchiveWaitingSeconds, "Longest wait of a session to be archived; absent without an archive"),
    (
        Gauge::TenantBudgetShare,
        "The highest share of its monthly budget that a tenant has spent; absent without budgets",
    ),
];

/// Those of these gauges whose value is known.
pub(super) fn read(exporter: &Exporter) -> Gauges {
    let (mut gauges, node) = (Gauges::default(), &*exporter.node);
    for usage in exporter.cluster.capacity_usage() {
        gauges.add(Gauge::CapacityShare, host::share(usage.used, usage.limit));
    }
    for share in budgets::shares(exporter) {
        gauges.add(Gauge::TenantBudgetShare, share);
    }
    if let Ok(space) = DiskSpace::measure(node.data_directory()) {
        gauges.add(Gauge::DiskShare, space.used_share());
    }
    if let Some((open, limit)) = host::open_files() {
        gauges.add(Gauge::OpenFilesShare, host::share(open, limit));
    }
    let status = node.status();
    if let Some(offset_ms) = status.clock_offset_ms {
        gauges.add(Gauge::ClockOffsetSeconds, offset_ms.unsigned_abs() as f64 / 1e3);
    }
    let providers = exporter.cluster.providers();
    let down = providers.iter().filter(|provider| provider.is_down);
    gauges.add(Gauge::ProvidersDown, down.count() as f64);
    gauges.add(Gauge::ReplicasStopped, status.broken.len() as f64);
    gauges.add(Gauge::ShardsDiffering, shards_differing(node) as f64);
    gauges.add(Gauge::Releases, releases(node) as f64);

    let upkeep = exporter.backups.upkeep().status();
    if let Some(verification) = upkeep.verification {
        gauges.add(Gauge::BackupDamaged, f64::from(u8::from(verification.is_damaged())));
        gauges.add(Gauge::BackupUnverified, f64::from(u8::from(verification.overdue)));
    }
    if let Some(scrub) = upkeep.scrub {
        gauges.add(Gauge::ScrubFailed, f64::from(u8::from(scrub.is_damaged())));
    }
    if let Some(archive) = upkeep.archive {
        gauges.add(Gauge::ArchiveWaitingSeconds, archive.waiting_seconds as f64);
    }
    gauges
}

/// Counts only the shards that this node leads, because a former leader keeps its last comparison forever.
fn shards_differing(node: &Node) -> usize {
    let led = node.groups().values().filter(|group| group.leads());
    let comparisons = led.filter_map(|group| group.last_consistency_check());
    comparisons.filter(|(comparison, _)| matches!(comparison.verdict(), Verdict::Differs)).count()
}

fn releases(node: &Node) -> usize {
    let members = node.peers().nodes();
    let current = node.releases().into_iter().filter(|(id, _)| members.contains(id));
    current.map(|(_, release)| release.version).collect::<BTreeSet<_>>().len()
}
