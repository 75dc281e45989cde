//! The work on Restate: its nodes, with the fastest settings that are known here, and the requests to them.
//!
//! Its documentation advises a cluster not to sync its log. A loss of power can then lose acknowledged steps, which it
//! cannot in Orchestra. So the targets are about a Restate that syncs, and the other is measured for reference.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, bail};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use serde_json::{Value, json};
use testkit::{Daemon, free_address, wait_until};

use super::{
    handler::{Handler, JSON},
    load::{Ended, SESSION_TIMEOUT, System, random_key},
    usage::Server,
    vendor::Vendor,
    work,
};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Settings that save processor time and weaken no guarantee: no metrics, larger batches, and no compression of what is
/// short-lived or on loopback. Without that compression, Restate writes more bytes than it has to.
const TUNING: &str = "\
disable-prometheus = true
rocksdb-disable-statistics = true
rocksdb-perf-level = \"disable\"
rocksdb-disable-wal-compression = true
rocksdb-disable-l0-l1-compression = true
networking.disable-compression = true
worker.max-command-batch-size = 256
";

/// The cluster to start.
#[derive(Clone, Copy)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    /// Whether the log is synced to disk before a step is acknowledged.
    pub(super) is_synced: bool,
    pub(super) retention: Duration,
    /// The time between two runs of the cleaner. Each scans all sessions that are kept.
    pub(super) cleanup_interval: Duration,
}

/// Few partitions have larger batches: on two cores, a step costs about half of what it does with the default of 24.
/// Each applies its log on one thread, and the load needs the other cores.
pub(super) fn partitions() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2))
}

/// The addresses of a node.
#[derive(Clone, Copy)]
struct Addresses {
    peer: SocketAddr,
    ingress: SocketAddr,
    admin: SocketAddr,
}

/// `first` is the address of the node that founds the cluster.
fn config(setup: Setup, number: usize, addresses: Addresses, first: SocketAddr) -> String {
    let Addresses { peer, ingress, admin } = addresses;
    let (is_first, is_unsynced) = (number == 0, !setup.is_synced);
    let (replication, partitions) = (setup.nodes / 2 + 1, partitions());
    let (retention, cleanup_interval) = (setup.retention.as_secs(), setup.cleanup_interval.as_secs());
    format!(
        r#"node-name = "node-{number}"
auto-provision = {is_first}
listen-mode = "tcp"
bind-address = "{peer}"
advertised-address = "http://{peer}"
ingress.bind-address = "{ingress}"
admin.bind-address = "{admin}"
metadata-client.addresses = ["http://{first}"]
default-replication = {replication}
default-num-partitions = {partitions}
default-idempotency-retention = "{retention}s"
default-journal-retention = "{retention}s"
worker.cleanup-interval = "{cleanup_interval}s"
log-server.rocksdb-disable-wal-fsync = {is_unsynced}
log-filter = "warn"
disable-telemetry = true
{TUNING}"#
    )
}

struct Node {
    process: Daemon,
    addresses: Addresses,
    data: PathBuf,
}

/// A running cluster. Dropping it kills it.
pub(super) struct Restate {
    nodes: Vec<Node>,
    /// Uses HTTP/1.1, with which Restate's ingress was faster than with HTTP/2.
    http: reqwest::Client,
    handler: Handler,
    _temp: tempfile::TempDir,
}

impl Restate {
    /// Starts the nodes, and waits until each has run a session.
    pub(super) async fn start(
        program: &Path,
        directory: &Path,
        setup: Setup,
        vendor: &Vendor,
    ) -> anyhow::Result<Self> {
        let temp = tempfile::tempdir_in(directory)?;
        let mut nodes: Vec<Node> = Vec::new();
        for number in 0..setup.nodes {
            let addresses =
                Addresses { peer: free_address()?, ingress: free_address()?, admin: free_address()? };
            let first = nodes.first().map_or(addresses.peer, |node| node.addresses.peer);
            let data = temp.path().join(format!("node-{number}"));
            let file = data.with_extension("toml");
            std::fs::write(&file, config(setup, number, addresses, first))?;
            let mut command = Command::new(program);
            command.args(["--no-logo", "--config-file"]).arg(&file).arg("--base-dir").arg(&data);
            let process = Daemon::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
            let process = process.with_context(|| format!("start {}", program.display()))?;
            nodes.push(Node { process, addresses, data });
        }
        let http = reqwest::Client::builder().no_proxy().timeout(SESSION_TIMEOUT).build()?;
        let restate = Self { nodes, http, handler: Handler::start(vendor)?, _temp: temp };
        let service = json!({"uri": format!("http://{}", restate.handler.address)});
        let register = async || restate.administer("deployments", &service).await.ok();
        wait_until("Restate to register the service", START_TIMEOUT, register).await?;
        for client in 0..setup.nodes {
            let mut failure = None;
            let run = async || {
                restate.session(client, work::input(1)).await.map_err(|error| failure = Some(error)).ok()
            };
            let ready = wait_until("Restate to run a session", START_TIMEOUT, run).await;
            ready.with_context(|| format!("the last attempt at node {client}: {failure:?}"))?;
        }
        Ok(restate)
    }

    async fn administer(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let url = format!("http://{}/{path}", self.nodes[0].addresses.admin);
        let request = self.http.post(url).header(ACCEPT, JSON).json(body);
        Ok(request.send().await?.error_for_status()?.json().await?)
    }
}

impl System for Restate {
    async fn session(&self, client: usize, input: String) -> anyhow::Result<Ended> {
        let ingress = self.nodes[client % self.nodes.len()].addresses.ingress;
        let request = self.http.post(format!("http://{ingress}/Reader/answer"));
        let request = request.header("idempotency-key", random_key()).header(CONTENT_TYPE, JSON);
        let response = request.body(input).send().await?;
        let status = response.status();
        if !status.is_success() {
            let problem = response.text().await?;
            bail!("Restate returned {status}: {problem}");
        }
        let id =
            response.headers().get("x-restate-id").context("the response has no id")?.to_str()?.to_owned();
        Ok(Ended { id, output: response.json().await? })
    }

    /// The cleaner does not remove sessions in the order of their ends, so they have to be counted.
    async fn removed(&self, ended: &[String]) -> anyhow::Result<usize> {
        let query = "select count(*) as kept from sys_invocation_status where status = 'completed'";
        let table = self.administer("query", &json!({"query": query})).await?;
        let kept = table["rows"][0]["kept"].as_u64().with_context(|| format!("{table} has no count"))?;
        Ok(ended.len().saturating_sub(kept.try_into()?))
    }

    fn servers(&self) -> anyhow::Result<Vec<Server>> {
        Ok(self
            .nodes
            .iter()
            .map(|node| Server { pid: node.process.pid(), data: node.data.clone() })
            .collect())
    }
}
