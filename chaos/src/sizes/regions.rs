//! An owner of three nodes and its standby, on loopback.

use std::{path::Path, time::Duration};

use serde_json::json;
use testkit::{Cluster, WithLogs as _, wait_until};

use crate::{api::Api, launcher::KnownHosts, standbys::until_copied};

/// Timeout of a takeover, and for a standby to catch up.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The table `[node]` of all nodes that hold the session. Space is freed after a flush.
pub(super) const NODE_CONFIG: &str =
    "[node]\nshards = 2\nflush_seconds = 1\nworker_lease_ms = 4000\nworker_reconnect_ms = 1000\n";

pub(super) struct Regions {
    pub(super) first: Cluster,
    pub(super) second: Cluster,
    witness: Option<Cluster>,
}

impl Regions {
    /// With `by_hand`, there is no witness, and the standby has one node. `more` are further tables for all nodes.
    pub(super) async fn start(directory: &Path, by_hand: bool, more: &str) -> anyhow::Result<Self> {
        let (mut witness, mut named) = (None, String::new());
        if !by_hand {
            let hosts = KnownHosts::on_loopback(directory, 1)?;
            named = format!("witness = {:?}\n", hosts.grpc_urls());
            witness = Some(hosts.start(&directory.join("witness"), "[node]\nshards = 1\n").await?);
        }
        let here = KnownHosts::on_loopback(directory, 3)?;
        let there = KnownHosts::on_loopback(directory, if by_hand { 1 } else { 3 })?;
        let config = |partner: &KnownHosts, standby: bool| {
            let urls = partner.grpc_urls();
            format!("[partner]\nurls = {urls:?}\n{named}{NODE_CONFIG}standby = {standby}\n{more}")
        };
        let configs = [config(&there, false), config(&here, true)];
        let first = here.start(&directory.join("first"), &configs[0]).await?;
        until_owner(&first).await?;
        let second = there.start(&directory.join("second"), &configs[1]).await?;
        until_owner(&first).await?;
        Ok(Self { first, second, witness })
    }

    /// Waits until the standby has all that the owner has.
    pub(super) async fn until_copied(&self) -> anyhow::Result<()> {
        let urls = [self.first.urls(), self.second.urls()].concat();
        until_copied(&reqwest::Client::builder().timeout(TIMEOUT).build()?, &urls, TIMEOUT).await
    }

    /// Kills the owner for good, and waits until the standby has taken over.
    pub(super) async fn lose_first(&mut self) -> anyhow::Result<()> {
        for node in self.first.members() {
            self.first.kill(node)?;
        }
        if self.witness.is_none() {
            let api = Api::with_timeout(&self.second.url(0), TIMEOUT)?;
            api.post("/v1/standby/promote", &json!({"force": true})).await?;
        }
        until_owner(&self.second).await
    }
}

async fn until_owner(cluster: &Cluster) -> anyhow::Result<()> {
    for url in cluster.urls() {
        let api = Api::new(&url)?;
        let is_owner = async || (api.get("/v1/standby").await.ok()?["role"] == "owner").then_some(());
        wait_until("a cluster to own the sessions", TIMEOUT, is_owner)
            .await
            .with_logs(|| cluster.log_tails())?;
    }
    Ok(())
}
