//! Hosts that are chosen before their nodes start, so that the configurations of other clusters can name them.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::Context as _;
use testkit::{Cluster, HostSpec, Hosts, Loopback};

use crate::disk::Disk;

/// Disks in memory, by the directory of their node.
pub(crate) type Disks = Arc<Mutex<BTreeMap<PathBuf, Disk>>>;

/// The hosts of one cluster.
#[derive(Clone, Default)]
pub(crate) struct KnownHosts {
    pub(crate) nodes: Vec<HostSpec>,
    /// The token that the nodes require.
    pub(crate) token: Option<String>,
    /// The CA of the nodes (PEM), if they use TLS.
    pub(crate) ca: Option<Vec<u8>>,
    /// If set, every node gets a disk of its own, which is added here.
    pub(crate) disks: Option<Disks>,
}

impl KnownHosts {
    /// Free ports on loopback, for nodes without tokens and TLS.
    pub(crate) fn on_loopback(directory: &Path, count: usize) -> anyhow::Result<Self> {
        let nodes = (0..count).map(|node| Loopback.place(node, directory));
        Ok(Self { nodes: nodes.collect::<anyhow::Result<_>>()?, ..Self::default() })
    }

    pub(crate) fn http_urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.url(node.http)).collect()
    }

    pub(crate) fn grpc_urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.url(node.grpc)).collect()
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("{}://{address}", if self.ca.is_some() { "https" } else { "http" })
    }

    /// Starts a node on each host, and waits until they form a cluster.
    pub(crate) async fn start(&self, directory: &Path, config: &str) -> anyhow::Result<Cluster> {
        Box::pin(Cluster::start_on(Box::new(self.clone()), directory, self.nodes.len(), config)).await
    }
}

impl Hosts for KnownHosts {
    fn place(&mut self, number: usize, directory: &Path) -> anyhow::Result<HostSpec> {
        if let Some(disks) = &self.disks {
            let mount_point = directory.join("data");
            std::fs::create_dir_all(&mount_point)?;
            let disk = Disk::mount(&mount_point, number as u64);
            let disk = disk.with_context(|| format!("cannot mount a disk at {}", mount_point.display()))?;
            disks.lock().unwrap_or_else(PoisonError::into_inner).insert(directory.to_owned(), disk);
        }
        self.nodes.get(number).cloned().context("the node has no addresses")
    }

    fn token(&self) -> Option<String> {
        self.token.clone()
    }

    fn ca(&self) -> Option<Vec<u8>> {
        self.ca.clone()
    }
}
