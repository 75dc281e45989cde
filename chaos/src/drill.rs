//! Disaster recovery drill: under load, between two backups, a cluster loses all nodes and disks. Measures the
//! time until the restored cluster commits (RTO) and how much acknowledged work is lost (RPO).

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;
use testkit::Cluster;
use tokio::time::Instant;

use crate::{
    Verdict,
    acknowledged::{Clients, NAME, check_survivors, find, orchestra},
    api::Api,
    scratch::{self, keep_if_failed},
};

const CLIENTS: usize = 16;

/// Options of the drill.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Seed for the timing of the backups and the loss.
    pub seed: u64,
    /// Sessions before the first backup.
    pub sessions: usize,
    /// Backups before the loss.
    pub backups: usize,
    /// Size of the lost cluster.
    pub nodes: usize,
    /// Size of the restored cluster.
    pub nodes_after: usize,
}

/// Runs the drill on loopback, with its data in the system's temporary directory.
///
/// # Errors
///
/// The drill cannot be completed, so there is no verdict.
pub async fn run(options: &Options) -> anyhow::Result<Verdict> {
    let temp = scratch::directory("drill")?;
    let store = temp.path().join("store").display().to_string();
    let mut random = StdRng::seed_from_u64(options.seed);
    let cluster = Cluster::start(&temp.path().join("lost"), options.nodes, "").await?;
    let apis = cluster.urls().iter().map(|url| Api::new(url)).collect::<anyhow::Result<Vec<_>>>()?;
    let clients = Clients::start(&apis, CLIENTS, Duration::ZERO).await?;
    clients.wait_for(options.sessions).await?;

    let mut backup_started = Instant::now();
    for _ in 0..options.backups.max(1) {
        backup_started = Instant::now();
        let url = cluster.url(random.random_range(0..options.nodes));
        let store = store.clone();
        tokio::task::spawn_blocking(move || orchestra(&["backup", "create", "--to", &store, "--url", &url]))
            .await??;
        tokio::time::sleep(Duration::from_millis(random.random_range(500..2_500))).await;
    }
    // All nodes are killed while clients are still writing.
    drop(cluster);
    let lost_at = Instant::now();
    let acknowledged = clients.stop().await?;
    std::fs::remove_dir_all(temp.path().join("lost"))?;

    let at = temp.path().join("restored");
    let restored_at = Instant::now();
    restore(&store, &at)?;
    let copied = restored_at.elapsed();
    let mut cluster = Cluster::start(&at, 1, "").await?;
    let api = Api::new(&cluster.url(0))?;
    api.start(NAME, "the first after the loss", &json!({"n": 0})).await.context("first commit")?;
    let committed = restored_at.elapsed();
    for _ in 1..options.nodes_after {
        cluster.add().await?;
    }
    cluster.until_healthy().await?;
    let healthy = restored_at.elapsed();

    let (total, mut lost, mut violations) = (acknowledged.len(), 0, Vec::new());
    let mut oldest_lost: Option<Instant> = None;
    for (number, (key, session)) in acknowledged.iter().enumerate() {
        let api = Api::new(&cluster.url(number % options.nodes_after))?;
        match find(&api, key, session).await? {
            Some(found) => violations.extend(found.err()),
            None if session.at >= backup_started => {
                lost += 1;
                oldest_lost = Some(oldest_lost.map_or(session.at, |oldest| oldest.min(session.at)));
            }
            None => violations.push(format!(
                "{} ({key}) was acknowledged {:?} before the backup started, but is missing from it",
                session.id,
                backup_started - session.at
            )),
        }
    }
    let survivors = acknowledged.iter().filter(|(_, session)| session.at < backup_started);
    violations.extend(check_survivors(&Api::new(&cluster.url(0))?, survivors, &mut random).await?);
    let lines = vec![
        format!(
            "seed {}, {} nodes lost, restored with {} nodes",
            options.seed, options.nodes, options.nodes_after
        ),
        format!("sessions acknowledged {total}, lost {lost}, all acknowledged after the last backup started"),
        format!(
            "RPO: lost {:.2} s of acknowledged sessions; the last backup started {:.2} s before the loss",
            oldest_lost.map_or(0.0, |oldest| (lost_at - oldest).as_secs_f64()),
            (lost_at - backup_started).as_secs_f64()
        ),
        format!(
            "RTO: restored in {:.2} s, first commit after {:.2} s, all {} nodes after {:.2} s",
            copied.as_secs_f64(),
            committed.as_secs_f64(),
            options.nodes_after,
            healthy.as_secs_f64()
        ),
        format!("repeat with: chaos drill --seed {}", options.seed),
    ];
    drop(cluster);
    Ok(keep_if_failed(Verdict { lines, violations, kept: None }, temp))
}

fn restore(store: &str, at: &Path) -> anyhow::Result<()> {
    let data = at.join("node-0/data").display().to_string();
    orchestra(&["backup", "verify", "--from", store])?;
    orchestra(&["backup", "restore", "--from", store, "--data-dir", &data])?;
    Ok(())
}
