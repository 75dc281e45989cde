//! Starts the jobs that verify backups, scrub replicas and archive sessions.

use std::sync::Arc;

use gateway::Gateway;
use service::{ArchiveMode, Archiver, Shards, upkeep::scrub_on_schedule};
use tokio::task::JoinHandle;

use crate::config::{Archive, Config, Scrub};

/// The configuration has been checked. The tasks end when the node stops.
pub(super) fn spawn(config: &Config, gateway: &Gateway) -> Vec<JoinHandle<()>> {
    let (node, stopping) = (|| Arc::clone(&gateway.node), || gateway.stopping.clone());
    let upkeep = || Arc::clone(gateway.backups.upkeep());
    // Also without `[archive]`, to report shards that wait for one.
    let mode = config.archive.as_ref().map_or(ArchiveMode::Unconfigured, Archive::mode);
    let keys = gateway.backups.keys().clone();
    let archiver = Archiver::new(Shards::new(node()), Arc::clone(&gateway.sessions), upkeep(), mode, keys);
    let mut tasks = vec![tokio::spawn(archiver.run(stopping()))];
    if let Ok(Some(every)) = Scrub::interval(config.scrub.as_ref()) {
        tasks.push(tokio::spawn(scrub_on_schedule(node(), upkeep(), every, stopping())));
    }
    if let Some(backup) = &config.backup
        && let Ok(Some(every)) = backup.verification_interval()
    {
        let options = backup.options(config.sla.tier);
        tasks.push(tokio::spawn(Arc::clone(&gateway.backups).verify_on_schedule(options, every, stopping())));
    }
    tasks
}
