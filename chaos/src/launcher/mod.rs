//! Starts regions on this machine, and stops, suspends and restarts their processes.
//!
//! Every process gets a configuration of its own, as in a deployment by hand. A world file would fix the addresses, but
//! runs need to choose them: each node has a network namespace of its own.

mod hosts;
mod layout;

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Context as _;
use testkit::{Cluster, NodeProcess};

pub(crate) use self::{
    hosts::{Disks, KnownHosts},
    layout::{Layout, RouterSite, Site},
};

/// Names of the regions. Their numbers count from 1.
pub(crate) const NAMES: [&str; 3] = ["eu", "us", "ap"];

/// A cluster that holds the sessions of a region, as their owner or as a standby.
pub(crate) struct Holder {
    /// The region of the sessions.
    pub(crate) region: usize,
    /// The region that the nodes are in.
    pub(crate) location: usize,
    pub(crate) directory: PathBuf,
    pub(crate) cluster: Cluster,
    /// The configurations for a new copy of the owner: of the first node, and of those that join it.
    pub(crate) configs: [String; 2],
}

/// The router of a region, which keeps its address and configuration across restarts.
pub(crate) struct Router {
    directory: PathBuf,
    address: SocketAddr,
    /// The command that runs the program on its host.
    prefix: Vec<String>,
    config: String,
    process: Option<NodeProcess>,
}

impl Router {
    /// A router that has yet to be started.
    pub(crate) fn new(directory: PathBuf, address: SocketAddr, prefix: Vec<String>, config: String) -> Self {
        Self { directory, address, prefix, config, process: None }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Starts the process, without waiting for it.
    pub(crate) fn start(&mut self) -> anyhow::Result<()> {
        let started = NodeProcess::spawn_router(&self.directory, self.address, &self.prefix, &self.config)?;
        self.process = Some(started);
        Ok(())
    }

    /// The running process.
    pub(crate) fn process(&mut self) -> anyhow::Result<&mut NodeProcess> {
        self.process.as_mut().context("the router is not running")
    }

    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        self.process.take().context("the router is not running")?.kill()
    }

    /// The last lines of the log of a running router.
    pub(crate) fn log_tail(&self) -> String {
        self.process.as_ref().map(NodeProcess::log_tail).unwrap_or_default()
    }
}

/// The processes of all regions. Dropping this kills them.
pub(crate) struct Deployment {
    /// The first owner of each region, by region, and then the standbys.
    pub(crate) holders: Vec<Holder>,
    /// One node in each region, and with two regions one in a third place.
    pub(crate) witness: Cluster,
    /// The routers, by location.
    pub(crate) routers: Vec<Router>,
}

impl Deployment {
    /// Calls a method of [`Cluster`], such as `kill`, for every node in a location, that of the witness included.
    pub(crate) fn each_node(
        &mut self,
        location: usize,
        call: fn(&mut Cluster, usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for Holder { cluster, .. } in self.holders.iter_mut().filter(|holder| holder.location == location) {
            cluster.members().into_iter().try_for_each(|node| call(cluster, node))?;
        }
        call(&mut self.witness, location)
    }

    /// Kills everything in a location with SIGKILL.
    pub(crate) fn kill(&mut self, location: usize) -> anyhow::Result<()> {
        self.each_node(location, Cluster::kill)?;
        self.routers[location].kill()
    }

    /// Starts everything in a location with the data and the configuration that it had, without waiting.
    pub(crate) fn restart(&mut self, location: usize) -> anyhow::Result<()> {
        self.each_node(location, Cluster::spawn)?;
        self.routers[location].start()
    }

    /// Suspends everything in a location with SIGSTOP.
    pub(crate) fn pause(&mut self, location: usize) -> anyhow::Result<()> {
        self.each_node(location, Cluster::pause)?;
        self.routers[location].process()?.pause()
    }

    pub(crate) fn resume(&mut self, location: usize) -> anyhow::Result<()> {
        self.each_node(location, Cluster::resume)?;
        self.routers[location].process()?.resume()
    }
}
