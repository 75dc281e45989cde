//! Derives the configurations of all clusters and routers from their addresses, and starts them in order.

use std::{net::SocketAddr, path::Path};

use futures_util::future::{try_join, try_join_all};

use super::{Deployment, Holder, KnownHosts, NAMES, Router};

/// What runs where. All settings are lines of TOML, in addition to those that follow from the addresses.
pub(crate) struct Layout {
    /// The clusters with sessions. The owners among them are in the order of their regions.
    pub(crate) sites: Vec<Site>,
    pub(crate) witness: KnownHosts,
    /// The whole configuration of the witness.
    pub(crate) witness_config: String,
    /// One router for each region.
    pub(crate) routers: Vec<RouterSite>,
    /// Settings of `[node]`, for all sites.
    pub(crate) node_settings: String,
    /// Further tables, for all sites.
    pub(crate) tables: String,
    /// Top-level settings of all routers.
    pub(crate) router_settings: String,
}

/// A cluster that holds the sessions of `region` and runs in `location`. It founds them if the two are equal.
pub(crate) struct Site {
    pub(crate) region: usize,
    pub(crate) location: usize,
    pub(crate) hosts: KnownHosts,
    /// The URLs at which the other clusters with these sessions reach its nodes.
    pub(crate) replication_urls: Vec<String>,
    /// Settings of its `[partner]`.
    pub(crate) partner_settings: String,
}

/// Where a router runs.
pub(crate) struct RouterSite {
    pub(crate) address: SocketAddr,
    /// The command that runs the program on its host.
    pub(crate) prefix: Vec<String>,
}

impl Layout {
    /// Starts all processes. Waits for the clusters, but not for the routers.
    pub(crate) async fn start(&self, directory: &Path) -> anyhow::Result<Deployment> {
        let (owners, standbys): (Vec<&Site>, Vec<&Site>) =
            self.sites.iter().partition(|site| site.region == site.location);
        let witness_directory = directory.join("witness");
        let witness = self.witness.start(&witness_directory, &self.witness_config);
        // The owners come first, because the standbys copy them.
        let (witness, mut holders) = try_join(witness, self.start_holders(directory, &owners)).await?;
        holders.extend(self.start_holders(directory, &standbys).await?);
        let mut routers: Vec<Router> =
            (0..self.routers.len()).map(|location| self.router(directory, location)).collect();
        routers.iter_mut().try_for_each(Router::start)?;
        Ok(Deployment { holders, witness, routers })
    }

    async fn start_holders(&self, directory: &Path, sites: &[&Site]) -> anyhow::Result<Vec<Holder>> {
        try_join_all(sites.iter().map(|site| self.start_holder(directory, site))).await
    }

    async fn start_holder(&self, directory: &Path, site: &Site) -> anyhow::Result<Holder> {
        let Site { region, location, .. } = *site;
        let directory = directory.join(format!("{}-in-{}", NAMES[region], NAMES[location]));
        let cluster = site.hosts.start(&directory, &self.node_config(site, region != location)).await?;
        let configs = [true, false].map(|is_standby| self.node_config(site, is_standby));
        Ok(Holder { region, location, directory, cluster, configs })
    }

    fn sites_for(&self, region: usize) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(move |site| site.region == region)
    }

    fn node_config(&self, site: &Site, is_standby: bool) -> String {
        let others = self.sites_for(site.region).filter(|other| other.location != site.location);
        let urls: Vec<&String> = others.flat_map(|other| &other.replication_urls).collect();
        format!(
            "[partner]\nclusters = {}\nname = {:?}\nurls = {urls:?}\nwitness = {:?}\n{}\
             [node]\nregion = {}\nstandby = {is_standby}\n{}{}",
            self.sites_for(site.region).count(),
            NAMES[site.region],
            self.witness.grpc_urls(),
            site.partner_settings,
            site.region + 1,
            self.node_settings,
            self.tables
        )
    }

    fn router(&self, directory: &Path, location: usize) -> Router {
        let (name, RouterSite { address, prefix }) = (NAMES[location], &self.routers[location]);
        let mut config = format!("region = {name:?}\nlisten = \"{address}\"\n{}", self.router_settings);
        for (region, name) in NAMES[..self.routers.len()].iter().enumerate() {
            let urls: Vec<String> = self.sites_for(region).flat_map(|site| site.hosts.http_urls()).collect();
            config += &format!("[regions.{name}]\nnumber = {}\nurls = {urls:?}\n", region + 1);
        }
        Router::new(directory.join(format!("router-{name}")), *address, prefix.clone(), config)
    }
}
