//! Gives every node and router of the regions a host in the emulated network, and its settings.

use std::{path::Path, sync::Arc};

use testkit::HostSpec;

use super::stall::Clocks;
use crate::{
    certificates::{Certificates, QUIC_PORT},
    launcher::{Disks, KnownHosts, Layout, RouterSite, Site},
    net::{CONFIG, Host, Network},
};

/// Number of shards of each region.
pub(super) const SHARDS: usize = 2;
/// Without `rejoin`, a diverged cluster stays as it is, for `recovery.rs` to read and repair.
const PARTNER_SETTINGS: &str = "token_env = \"CHAOS_TOKEN\"\nrejoin = false\n";
/// Size of the witness: a node in each region, or with two regions one in a third place.
const WITNESS_NODES: usize = 3;

/// The machines of a run.
pub(super) struct Plan {
    pub(super) network: Network,
    /// The location of each host; the witness may have one in a further place.
    pub(super) hosts: Vec<(Host, usize)>,
    /// The disks of all nodes that hold sessions.
    pub(super) disks: Disks,
    pub(super) clocks: Clocks,
}

impl Plan {
    /// Adds the hosts of all processes, which connect with plain TCP. The sessions of the first region are held by
    /// clusters of `nodes` nodes, the others by single nodes. `vendor` is the configuration of the vendor.
    pub(super) fn layout(&mut self, vendor: &str, regions: usize, nodes: usize) -> anyhow::Result<Layout> {
        let witness = self.add_cluster(0..WITNESS_NODES)?;
        let mut sites = Vec::new();
        for region in 0..regions {
            for location in 0..regions {
                let mut hosts =
                    self.add_cluster(std::iter::repeat_n(location, if region == 0 { nodes } else { 1 }))?;
                hosts.disks = Some(Arc::clone(&self.disks));
                let (replication_urls, partner_settings) = (hosts.grpc_urls(), PARTNER_SETTINGS.to_owned());
                sites.push(Site { region, location, hosts, replication_urls, partner_settings });
            }
        }
        let mut routers = Vec::new();
        for location in 0..regions {
            let host = self.add_host(location)?;
            routers.push(RouterSite { address: host.http, prefix: host.command });
        }
        Ok(Layout {
            sites,
            witness,
            witness_config: format!("[node]\ninsecure = true\nshards = 1\nheartbeat_ms = 300\n{CONFIG}"),
            routers,
            node_settings: format!(
                "insecure = true\nshards = {SHARDS}\ndisk_free_min_mib = 1\nflush_seconds = 1\n"
            ),
            tables: format!("[log]\nlevel = \"warn,regions=info\"\n{CONFIG}{vendor}"),
            router_settings: "insecure = true\n".to_owned(),
        })
    }

    /// Adds one host in each of these locations.
    fn add_cluster(&mut self, locations: impl Iterator<Item = usize>) -> anyhow::Result<KnownHosts> {
        let nodes = locations.map(|location| self.add_host(location)).collect::<anyhow::Result<_>>()?;
        Ok(KnownHosts { nodes, token: Some(self.network.token().to_owned()), ..KnownHosts::default() })
    }

    fn add_host(&mut self, location: usize) -> anyhow::Result<HostSpec> {
        let number = self.hosts.len();
        self.hosts.push((Network::host(number), location));
        let mut host = self.network.add_node(number)?;
        host.env.extend(self.clocks.env(location)?);
        Ok(host)
    }
}

/// Makes the clusters with sessions use TLS, and QUIC between regions. Returns their CA.
pub(super) fn use_quic(layout: &mut Layout, directory: &Path) -> anyhow::Result<Vec<u8>> {
    let hosts = layout.sites.iter().flat_map(|site| &site.hosts.nodes);
    let Certificates { ca_file, ca, config } = Certificates::issue(&directory.join("tls"), hosts)?;
    for site in &mut layout.sites {
        site.hosts.ca = Some(ca.clone());
        site.replication_urls =
            site.hosts.nodes.iter().map(|host| format!("quic://{}:{QUIC_PORT}", host.grpc.ip())).collect();
        site.partner_settings += &format!("listen = \"0.0.0.0:{QUIC_PORT}\"\nca = {ca_file:?}\n");
    }
    layout.node_settings = layout.node_settings.replace("insecure = true\n", "");
    layout.tables.insert_str(0, &config);
    layout.router_settings += &format!("ca = {ca_file:?}\n");
    Ok(ca)
}
