//! The results of scheduled checks, and the counts of the archive.

use api::upkeep::{ArchiveStatus, CheckStatus};
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use sla::metrics::Snapshot;

use super::Exporter;

pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let status = exporter.map(|exporter| exporter.backups.upkeep().status()).unwrap_or_default();
    let now = exporter.map(|exporter| exporter.node.clock().wall()).unwrap_or_default();
    let age = |check: Option<&CheckStatus>| Some(now.since(check?.last.as_ref()?.at.0).as_secs());
    let problems = |check: Option<&CheckStatus>| Some(check?.last.as_ref()?.problems.len());
    let (verification, scrub) = (status.verification.as_ref(), status.scrub.as_ref());

    let help = "Time since the last scheduled verification of a backup";
    snapshot.single(Gauge, "orchestra_backup_verification_age_seconds", help, age(verification));
    let help = "Problems that the last scheduled verification of a backup found";
    snapshot.single(Gauge, "orchestra_backup_verification_problems", help, problems(verification));
    let help = "Time since the last scheduled scrub of this node";
    snapshot.single(Gauge, "orchestra_scrub_age_seconds", help, age(scrub));
    let help = "Damaged replicas that the last scheduled scrub of this node found";
    snapshot.single(Gauge, "orchestra_scrub_problems", help, problems(scrub));

    let count = |field: fn(&ArchiveStatus) -> u64| status.archive.as_ref().map(field);
    let help = "Sessions that this node has archived and removed";
    snapshot.single(Counter, "orchestra_archived_sessions", help, count(|archive| archive.archived));
    let help = "Runs of the archive that have failed on this node";
    snapshot.single(Counter, "orchestra_archive_failures", help, count(|archive| archive.failures));
}
