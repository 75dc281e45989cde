//! Addresses and configurations of all clusters and routers, before anything starts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Context as _;
use testkit::{Cluster, HostSpec, Hosts};

use super::{
    stall::Clocks,
    world::{Holder, Router},
};
use crate::{
    certificates::{Certificates, QUIC_PORT},
    disk::Disk,
    net::{CONFIG, Host, Network},
};

/// Names of the regions.
pub(super) const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Number of shards of each region.
pub(super) const SHARDS: usize = 2;
/// The line of `[partner]` that leaves a diverged cluster as it is, for `recovery.rs` to read and repair.
const NO_REJOIN: &str = "rejoin = false\n";
/// Size of the witness: a node in each region, or with two regions one in a third place.
const WITNESS_NODES: usize = 3;

/// The disks of all nodes that hold sessions, by the directory of the node.
pub(super) type Disks = Arc<Mutex<BTreeMap<PathBuf, Disk>>>;

/// Hosts whose addresses are known before their nodes start.
struct Known {
    hosts: Vec<HostSpec>,
    token: String,
    ca: Option<Vec<u8>>,
    disks: Option<Disks>,
}

impl Hosts for Known {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        if let Some(disks) = &self.disks {
            let at = directory.join("data");
            std::fs::create_dir_all(&at)?;
            let disk = Disk::mount(&at, number as u64);
            let disk = disk.with_context(|| format!("cannot mount a disk at {}", at.display()))?;
            disks.lock().unwrap_or_else(PoisonError::into_inner).insert(directory.to_owned(), disk);
        }
        Ok(self.hosts[number].clone())
    }

    fn token(&self) -> Option<String> {
        Some(self.token.clone())
    }

    fn ca(&self) -> Option<Vec<u8>> {
        self.ca.clone()
    }
}

pub(super) struct Plan {
    pub(super) network: Network,
    /// The region of each host; the witness may have one in a further place.
    pub(super) hosts: Vec<(Host, usize)>,
    pub(super) disks: Disks,
    pub(super) clocks: Clocks,
    /// With these, the clusters that hold sessions use TLS, and QUIC between regions.
    pub(super) certificates: Option<Certificates>,
    /// The configuration of the vendor.
    vendor: String,
    regions: usize,
    witness: Vec<HostSpec>,
    /// The nodes that hold the sessions of a region, by that region and the one they are in.
    holders: BTreeMap<(usize, usize), Vec<HostSpec>>,
}

fn grpc_urls<'a>(hosts: impl IntoIterator<Item = &'a HostSpec>) -> Vec<String> {
    hosts.into_iter().map(|host| format!("http://{}", host.grpc)).collect()
}

/// The configuration of a node for the release under test, or for another one, which may refuse `partner.rejoin`.
pub(super) fn config_for_release(config: &str, is_other: bool) -> String {
    let plain = config.replace(NO_REJOIN, "");
    if is_other { plain } else { plain.replace("[partner]\n", &format!("[partner]\n{NO_REJOIN}")) }
}

impl Plan {
    /// The sessions of the first region are held by clusters of `nodes` nodes, the others by single nodes.
    pub(super) fn new(
        network: Network,
        clocks: Clocks,
        vendor: String,
        regions: usize,
        nodes: usize,
    ) -> anyhow::Result<Self> {
        let (hosts, witness, holders) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut plan = Self {
            network,
            hosts,
            disks: Disks::default(),
            clocks,
            certificates: None,
            vendor,
            regions,
            witness,
            holders,
        };
        for place in 0..WITNESS_NODES {
            let host = plan.add(place)?;
            plan.witness.push(host);
        }
        for (home, place) in (0..regions).flat_map(|home| (0..regions).map(move |place| (home, place))) {
            let count = if home == 0 { nodes } else { 1 };
            let hosts = (0..count).map(|_| plan.add(place)).collect::<anyhow::Result<_>>()?;
            plan.holders.insert((home, place), hosts);
        }
        Ok(plan)
    }

    /// Connects the regions with QUIC instead of plain TCP.
    pub(super) fn use_quic(&mut self, directory: &Path) -> anyhow::Result<()> {
        let hosts = self.holders.values().flatten();
        self.certificates = Some(Certificates::issue(&directory.join("tls"), hosts)?);
        Ok(())
    }

    fn add(&mut self, place: usize) -> anyhow::Result<HostSpec> {
        let number = self.hosts.len();
        self.hosts.push((Network::host(number), place));
        let mut host = self.network.add_node(number)?;
        host.env.extend(self.clocks.env(place)?);
        Ok(host)
    }

    fn on(&self, hosts: &[HostSpec]) -> Known {
        Known { hosts: hosts.to_vec(), token: self.network.token().to_owned(), ca: None, disks: None }
    }

    pub(super) async fn start_witness(&self, directory: &Path) -> anyhow::Result<Cluster> {
        let config = format!("[node]\ninsecure = true\nshards = 1\nheartbeat_ms = 300\n{CONFIG}");
        let hosts = Box::new(self.on(&self.witness));
        Cluster::start_on(hosts, &directory.join("witness"), WITNESS_NODES, &config).await
    }

    /// Starts the cluster in the region `place` that holds the sessions of the region `home`. It owns them if that is
    /// the same region.
    pub(super) async fn start_holder(
        &self,
        directory: &Path,
        home: usize,
        place: usize,
    ) -> anyhow::Result<Holder> {
        let others = self.holders.iter().filter(|((of, at), _)| *of == home && *at != place);
        let others = others.flat_map(|(_, hosts)| hosts);
        let (urls, partner, security) = match &self.certificates {
            Some(Certificates { ca_file, config, .. }) => (
                others.map(|host| format!("quic://{}:{QUIC_PORT}", host.grpc.ip())).collect(),
                format!("listen = \"0.0.0.0:{QUIC_PORT}\"\nca = {ca_file:?}\n"),
                config.as_str(),
            ),
            None => (grpc_urls(others), String::new(), "insecure = true\n"),
        };
        let config = |standby: bool| {
            format!(
                "[log]\nlevel = \"warn,server::partner=info\"\n[partner]\nclusters = {}\nname = {:?}\nurls = {urls:?}\n\
                 witness = {:?}\ntoken_env = \"CHAOS_TOKEN\"\n{NO_REJOIN}{partner}\
                 [node]\nregion = {}\nshards = {SHARDS}\n\
                 standby = {standby}\ndisk_free_min_mib = 1\nflush_seconds = 1\n{security}{CONFIG}{}",
                self.regions,
                NAMES[home],
                grpc_urls(&self.witness),
                home + 1,
                self.vendor
            )
        };
        let hosts = &self.holders[&(home, place)];
        let directory = directory.join(format!("{}-in-{}", NAMES[home], NAMES[place]));
        let ca = self.certificates.as_ref().map(|certificates| certificates.ca.clone());
        let on = Box::new(Known { ca, disks: Some(Arc::clone(&self.disks)), ..self.on(hosts) });
        let cluster = Cluster::start_on(on, &directory, hosts.len(), &config(home != place)).await?;
        Ok(Holder { home, place, directory, cluster, configs: [true, false].map(config) })
    }

    /// The router of a region.
    pub(super) fn router(&mut self, directory: &Path, place: usize) -> anyhow::Result<Router> {
        let (host, name) = (self.add(place)?, NAMES[place]);
        let mut config = format!("region = {name:?}\nlisten = \"{}\"\ninsecure = true\n", host.http);
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        config.extend(self.certificates.iter().map(|of| format!("ca = {:?}\n", of.ca_file)));
        for (home, of) in NAMES[..self.regions].iter().enumerate() {
            let hosts = self.holders.iter().filter(|((of, _), _)| *of == home).flat_map(|(_, hosts)| hosts);
            let urls: Vec<String> = hosts.map(|host| format!("{scheme}://{}", host.http)).collect();
            config += &format!("[regions.{of}]\nnumber = {}\nurls = {urls:?}\n", home + 1);
        }
        let directory = directory.join(format!("router-{name}"));
        Ok(Router { directory, address: host.http, prefix: host.command, config, process: None })
    }
}
