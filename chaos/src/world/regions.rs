//! Three regions on loopback: in each an owner, standbys for the two others, and a router. And their witness.

use std::{net::SocketAddr, path::Path};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use testkit::{Cluster, positions};

use super::wait::until;
use crate::{
    api::Api,
    launcher::{Deployment, KnownHosts, Layout, NAMES, RouterSite, Site},
    relay::Relay,
    standbys::has_reached,
};

/// How the processes of a region are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// SIGKILL: their connections are closed.
    Kill,
    /// SIGSTOP: their connections fall silent.
    Freeze,
}

/// All processes. Dropping this kills them.
pub(super) struct Regions {
    deployment: Deployment,
    /// The relays in front of each cluster, beginning with the founder of each region.
    relays: Vec<Vec<Relay>>,
}

impl Regions {
    /// Starts clusters of `nodes` nodes. The first region is the home of schedules, memory and locks.
    pub(super) async fn start(
        directory: &Path,
        nodes: usize,
        routers: &[SocketAddr; 3],
    ) -> anyhow::Result<Self> {
        let (mut sites, mut relays) = (Vec::new(), Vec::new());
        for distance in 0..NAMES.len() {
            for region in 0..NAMES.len() {
                let location = (region + distance) % NAMES.len();
                let hosts = KnownHosts::on_loopback(directory, nodes)?;
                let in_front = try_join_all(hosts.nodes.iter().map(|host| Relay::start(host.grpc))).await?;
                let replication_urls = in_front.iter().map(Relay::url).collect();
                let partner_settings = format!("location = {:?}\n", NAMES[location]);
                sites.push(Site { region, location, hosts, replication_urls, partner_settings });
                relays.push(in_front);
            }
        }
        let witness = KnownHosts::on_loopback(directory, nodes)?;
        // The heartbeats of more than 27 replicas would leave two cores little time for anything else.
        let shards = if nodes == 1 { 2 } else { 1 };
        let layout = Layout {
            sites,
            router_settings: format!("home = {:?}\nwitness = {:?}\n", NAMES[0], witness.http_urls()),
            witness,
            witness_config: "[node]\nshards = 1\n".to_owned(),
            routers: routers.map(|address| RouterSite { address, prefix: Vec::new() }).into(),
            node_settings: format!("shards = {shards}\nworker_lease_ms = 4000\nworker_reconnect_ms = 1000\n"),
            tables: String::new(),
        };
        let mut regions = Self { deployment: layout.start(directory).await?, relays };
        for location in 0..NAMES.len() {
            regions.until_router_is_ready(location).await?;
        }
        Ok(regions)
    }

    async fn until_router_is_ready(&mut self, location: usize) -> anyhow::Result<()> {
        let router = &mut self.deployment.routers[location];
        let url = router.url();
        router.process()?.until_ready(&reqwest::Client::new(), &url).await
    }

    /// Clients of the nodes that founded a region.
    pub(super) fn founders(&self, region: usize) -> anyhow::Result<Vec<Api>> {
        self.deployment.holders[region].cluster.urls().iter().map(|url| Api::new(url)).collect()
    }

    /// Cuts the standbys off from the cluster that founded a region, or reconnects them. Routers and the witness
    /// notice nothing, so that cluster remains the owner.
    pub(super) fn cut_standbys(&self, region: usize, is_cut: bool) {
        for relay in &self.relays[region] {
            relay.set_cut(is_cut);
        }
    }

    /// Waits until every node has what any node has now.
    pub(super) async fn until_copied(&self) -> anyhow::Result<()> {
        for (region, name) in NAMES.iter().enumerate() {
            let holders = self.deployment.holders.iter().filter(|holder| holder.region == region);
            // The first node is one of the owner.
            let urls: Vec<String> = holders.flat_map(|holder| holder.cluster.urls()).collect();
            let mut wanted: Option<Vec<u64>> = None;
            until(&format!("the standbys of {name} to catch up"), async || {
                for url in &urls {
                    let found = positions(&Api::new(url)?.get("/v1/standby").await?);
                    let found = found.context("the status has no shards")?;
                    let wanted = wanted.get_or_insert_with(|| found.clone());
                    anyhow::ensure!(has_reached(&found, wanted), "{url} is at {found:?} of {wanted:?}");
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    pub(super) fn lose_nodes(&mut self, location: usize, loss: Loss) -> anyhow::Result<()> {
        match loss {
            Loss::Kill => self.deployment.each_node(location, Cluster::kill),
            Loss::Freeze => self.deployment.each_node(location, Cluster::pause),
        }
    }

    pub(super) fn lose_router(&mut self, location: usize, loss: Loss) -> anyhow::Result<()> {
        let router = &mut self.deployment.routers[location];
        match loss {
            Loss::Kill => router.kill(),
            Loss::Freeze => router.process()?.pause(),
        }
    }

    /// Starts or resumes the processes of a region, with the data and the configuration that they had.
    pub(super) async fn bring_back(&mut self, location: usize, loss: Loss) -> anyhow::Result<()> {
        if loss == Loss::Freeze {
            return self.deployment.resume(location);
        }
        self.deployment.restart(location)?;
        self.until_router_is_ready(location).await
    }
}
