//! The world of `dev --regions`, whose machines are loopback addresses, and the processes that follow from it.
//!
//! The world decides what runs where, as it does for `up`. This module adds what a world file cannot say: the settings
//! of a single node's file, QUIC without TLS for clients, and founding without `regions init`.
//!
//! - **Invariant:** the data directories that release 0.4 wrote still start, so paths and `partner.name` are fixed.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use server::{
    Config,
    config::{Machine, Node, Partner, World},
};
use tls::DevCertificates;

use super::{HTTP, PORTS_PER_NODE};
use crate::commands::up::Planned;

/// Names of the regions.
pub(super) const NAMES: [&str; 3] = ["eu", "us", "ap"];
/// Distance between the ports of two routers: they have 7000, 7010 and 7020.
const PORTS_PER_ROUTER: u16 = 10;
/// Distance from the gRPC port of a node to its port for QUIC, in every world.
const GRPC_TO_QUIC: u16 = 2;

/// A world on this machine.
pub(super) struct LocalWorld {
    /// The content of its file.
    pub(super) text: String,
    world: World,
    /// The settings of all nodes.
    settings: Config,
    data_dir: PathBuf,
    regions: u16,
    /// Size of every owner and standby.
    nodes: u16,
}

/// The address of a machine. The first one is 127.0.0.1, where clients look for a node by default.
fn host(region: u16, machine: u16) -> String {
    format!("127.{region}.0.{}", machine + 1)
}

fn region_name(region: u16) -> &'static str {
    NAMES[usize::from(region)]
}

impl LocalWorld {
    pub(super) fn new(settings: Config, data_dir: &Path, regions: u16, nodes: u16) -> anyhow::Result<Self> {
        let mut text = format!("[world]\nname = \"dev\"\n\n[witness]\nhosts = [{:?}]\n", host(0, 0));
        for region in 0..regions {
            let hosts: Vec<String> = (0..nodes).map(|machine| host(region, machine)).collect();
            let (name, number) = (region_name(region), region + 1);
            text += &format!("\n[regions.{name}]\nnumber = {number}\nhosts = {hosts:?}\n");
        }
        let world = World::parse(&text).map_err(anyhow::Error::msg)?;
        Ok(Self { text, world, settings, data_dir: data_dir.to_owned(), regions, nodes })
    }

    /// The addresses of all machines.
    pub(super) fn hosts(&self) -> Vec<String> {
        self.world.hosts()
    }

    fn machine(&self, region: u16, machine: u16) -> anyhow::Result<Machine> {
        self.world.machine(&host(region, machine), &self.data_dir).map_err(anyhow::Error::msg)
    }

    /// The only node of the witness. It outlives the loss of any region.
    pub(super) fn witness(&self) -> anyhow::Result<Planned> {
        let derived = self.machine(0, 0)?.witnesses.remove("witness").context("the world has no witness")?;
        let mut config = self.with_settings(derived);
        (config.node.found, config.node.shards, config.node.machine) = (true, 1, None);
        self.node("witness", config)
    }

    /// The nodes in a region, and last its router. With certificates, the standbys use QUIC.
    pub(super) fn region(
        &self,
        location: u16,
        certificates: Option<&DevCertificates>,
    ) -> anyhow::Result<Vec<Planned>> {
        let mut planned = Vec::new();
        for machine in 0..self.nodes {
            for (name, derived) in self.machine(location, machine)?.nodes {
                let region = derived.node.region - 1;
                let mut config = self.with_settings(derived);
                if machine == 0 && region == location {
                    (config.node.found, config.node.standby, config.node.wait) = (true, false, false);
                }
                config.node.peers = self.moved_peers(region, location, config.node.peer.port());
                let partner = config.partner.as_mut().context("a region has no standby")?;
                region_name(region).clone_into(&mut partner.name);
                if let Some(certificates) = certificates {
                    use_quic(partner, config.node.grpc, certificates)?;
                }
                let suffix = if machine == 0 { String::new() } else { format!("-{machine}") };
                planned.push(self.node(&format!("{}/{name}{suffix}", region_name(location)), config)?);
            }
        }
        planned.push(self.router(location)?);
        Ok(planned)
    }

    /// Combines the place of a node in the world with the settings of all nodes.
    fn with_settings(&self, derived: Config) -> Config {
        let node = Node {
            http: derived.node.http,
            grpc: derived.node.grpc,
            peer: derived.node.peer,
            advertise: derived.node.advertise,
            name: derived.node.name,
            join: derived.node.join,
            found: derived.node.found,
            standby: derived.node.standby,
            wait: derived.node.wait,
            world: derived.node.world,
            machine: derived.node.machine,
            region: derived.node.region,
            ..self.settings.node.clone()
        };
        Config { node, partner: derived.partner, mesh: derived.mesh, ..self.settings.clone() }
    }

    /// The `node.peers` of a cluster. Release 0.4 ran all its nodes on 127.0.0.1 and named them after their peer
    /// addresses, so in data from it they would not find one another.
    fn moved_peers(&self, region: u16, location: u16, peer_port: u16) -> Vec<String> {
        let first = HTTP + (location * self.regions + region) * PORTS_PER_NODE + 2;
        let moved =
            |machine| format!("127.0.0.1:{}={}:{peer_port}", first + 10 * machine, host(location, machine));
        (0..self.nodes).map(moved).collect()
    }

    /// Plans a node whose directory has its name. Its configuration and log are next to that.
    fn node(&self, name: &str, mut config: Config) -> anyhow::Result<Planned> {
        let directory = self.data_dir.join(name);
        let (file, log) = (directory.with_extension("toml"), directory.with_extension("log"));
        config.node.data_dir = directory;
        let mut planned = Planned::node(name, &config, file, Some(log))?;
        planned.process.args.push("--ignore-outages".into());
        Ok(planned)
    }

    /// Plans one router for a whole region, at 127.0.0.1, which browsers reach through a forwarded port too.
    fn router(&self, location: u16) -> anyhow::Result<Planned> {
        let mut config = self.machine(location, 0)?.router.context("a region has no router")?;
        let port = config.listen.port() + location * PORTS_PER_ROUTER;
        config.listen = SocketAddr::from(([127, 0, 0, 1], port));
        let name = format!("{}/router", region_name(location));
        let path = self.data_dir.join(&name);
        Planned::router(&name, &config, path.with_extension("toml"), Some(path.with_extension("log")))
    }
}

/// Moves replication from the gRPC ports to QUIC. A world does so only with `[tls]`, which clients would have to trust.
fn use_quic(partner: &mut Partner, grpc: SocketAddr, certificates: &DevCertificates) -> anyhow::Result<()> {
    let quic = |grpc: SocketAddr| SocketAddr::new(grpc.ip(), grpc.port() + GRPC_TO_QUIC);
    for url in &mut partner.urls {
        *url = format!("quic://{}", quic(url.trim_start_matches("http://").parse()?));
    }
    partner.listen = Some(quic(grpc));
    partner.cert = Some(certificates.cert.clone());
    partner.key = Some(certificates.key.clone());
    partner.ca = Some(certificates.ca.clone());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_have_the_paths_and_routers_of_release_0_4_and_find_its_nodes() {
        let temp = tempfile::tempdir().unwrap();
        let settings = Config::parse("[node]\nshards = 2\nname = 'mine'\nfound = true").unwrap();
        let world = LocalWorld::new(settings, temp.path(), 3, 2).unwrap();
        let files = DevCertificates { cert: "cert".into(), key: "key".into(), ca: "ca".into() };
        let planned = world.region(1, Some(&files)).unwrap();
        planned.iter().for_each(|planned| planned.write("# header").unwrap());
        assert_eq!(planned.last().unwrap().process.url(), "http://127.0.0.1:7010");
        let read = |name: &str| {
            let text = std::fs::read_to_string(temp.path().join(format!("{name}.toml"))).unwrap();
            let config = Config::parse(&text).unwrap();
            config.check().unwrap();
            assert_eq!((&config.node.data_dir, config.node.shards), (&temp.path().join(name), 2));
            config
        };

        let nodes = ["us/sessions-us", "us/sessions-us-1", "us/sessions-eu"].map(read);
        let roles = nodes.each_ref().map(|config| (config.node.found, config.node.wait));
        assert_eq!(roles, [(true, false), (false, false), (false, true)]);
        let [.., standby] = nodes;
        assert_eq!(standby.node.peers, ["127.0.0.1:7402=127.1.0.1:7102", "127.0.0.1:7412=127.1.0.2:7102"]);
        let partner = standby.partner.unwrap();
        assert_eq!((partner.name.as_str(), partner.urls[0].as_str()), ("eu", "quic://127.0.0.1:7103"));
        assert_eq!(partner.listen.unwrap().to_string(), "127.1.0.1:7103");
        assert_eq!(partner.witness, ["http://127.0.0.1:7051"]);
    }
}
