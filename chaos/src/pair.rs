//! Two clusters of one node each, one of which owns all sessions, with an emulated link between them.

use std::{fmt, time::Duration};

use clap::ValueEnum as _;
use ids::{RegionId, SessionId, ShardId, Timestamp};
use serde_json::json;
use tempfile::TempDir;
use testkit::{NodeProcess, NodeSpec, SendAdmitted as _, client, wait_until};

use crate::{
    certificates::{Certificates, QUIC_PORT},
    net::{CONFIG, Link, Network},
    standbys::{read_positions, until_copied},
};

/// Number of sessions until every shard has some.
const FIRST_SESSIONS: usize = 64;
pub(crate) const SHARDS: u16 = 4;
/// Number of steps of every session.
pub(crate) const STEPS: usize = 3;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// How the clusters connect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Transport {
    /// TLS over TCP.
    Tcp,
    /// QUIC, which adjusts to how long packets wait.
    Quic,
    /// QUIC with CUBIC.
    QuicCubic,
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().as_ref().map_or("", |value| value.get_name()))
    }
}

/// The link between the clusters.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// Round-trip time.
    pub rtt: Duration,
    /// Share of lost packets.
    pub loss: f64,
    /// Bandwidth in Mbit/s; 0 for no limit.
    pub mbit: u64,
    /// Longest time that packets wait for a link that is busy. Further ones are lost. 0 for no limit.
    pub queue: Duration,
}

impl Shape {
    /// Shapes the link in both directions.
    pub(crate) fn apply(&self, network: &Network) {
        let link = Link {
            delay: self.rtt / 2,
            jitter: self.rtt / 16,
            loss: self.loss,
            rate: self.mbit * 1_000_000 / 8,
            queue: self.queue,
            ..Link::default()
        };
        set(network, link);
    }
}

/// Cuts the link in both directions.
pub(crate) fn cut(network: &Network) {
    set(network, Link { cut: true, ..Link::default() });
}

fn set(network: &Network, link: Link) {
    let (owner, standby) = (Network::host(0), Network::host(1));
    network.switch().set(owner, standby, link);
    network.switch().set(standby, owner, link);
}

/// The owner and its standby. Dropping them ends their processes.
pub(crate) struct Pair {
    pub(crate) http: reqwest::Client,
    /// URLs of the two nodes.
    pub(crate) urls: [String; 2],
    pub(crate) nodes: [Option<NodeProcess>; 2],
    pub(crate) network: Network,
    _directory: TempDir,
}

impl Pair {
    /// Starts the clusters. Returns `None` where the machine does not support it.
    pub(crate) async fn start(transport: Transport, shape: &Shape) -> anyhow::Result<Option<Self>> {
        let Some(network) = Network::start(1)? else { return Ok(None) };
        let mut network = network.with_small_packets();
        let directory = tempfile::tempdir()?;
        let hosts = [network.add_node(0)?, network.add_node(1)?];
        shape.apply(&network);
        let Certificates { ca_file, ca, config: tls } = Certificates::issue(directory.path(), &hosts)?;
        let http = client(Some(network.token()), Some(&ca))?.timeout(TIMEOUT).build()?;
        let mut nodes = [None, None];
        for (number, role) in [format!("shards = {SHARDS}"), "standby = true".into()].into_iter().enumerate()
        {
            let (host, partner) = (&hosts[number], &hosts[1 - number]);
            let (url, congestion) = match transport {
                Transport::Tcp => (format!("https://{}", partner.grpc), "cubic"),
                Transport::Quic => (format!("quic://{}:{QUIC_PORT}", partner.grpc.ip()), "delay"),
                Transport::QuicCubic => (format!("quic://{}:{QUIC_PORT}", partner.grpc.ip()), "cubic"),
            };
            let listen = format!("{}:{QUIC_PORT}", host.grpc.ip());
            let spec = NodeSpec {
                directory: directory.path().join(format!("cluster-{number}")),
                http: host.http,
                grpc: host.grpc,
                peer: host.peer,
                command: host.command.clone(),
                program: None,
                name: String::new(),
                join: Vec::new(),
                config: format!(
                    "{CONFIG}{tls}[partner]\nurls = [{url:?}]\nlisten = {listen:?}\ntoken_env = \
                     \"CHAOS_TOKEN\"\nca = {ca_file:?}\ncongestion = {congestion:?}\n[node]\n{role}\n"
                ),
                env: host.env.clone(),
            };
            let mut node = NodeProcess::spawn(&spec)?;
            node.until_ready(&http, &format!("https://{}", host.http)).await?;
            nodes[number] = Some(node);
        }
        let urls = hosts.each_ref().map(|host| format!("https://{}", host.http));
        let pair = Self { http, urls, nodes, network, _directory: directory };
        // It first has to hear that the other cluster has not taken over.
        wait_until("the owner to take requests", TIMEOUT, async || {
            let active = pair.http.get(format!("{}/health/active", pair.urls[0])).send().await.ok()?;
            active.status().is_success().then_some(())
        })
        .await?;
        // The standby begins to follow each shard once it has heard of the owner.
        for _ in 0..FIRST_SESSIONS {
            pair.start_session(1).await?;
        }
        pair.until_copied().await?;
        Ok(Some(pair))
    }

    /// Waits until the standby has all that the owner has now.
    pub(crate) async fn until_copied(&self) -> anyhow::Result<()> {
        until_copied(&self.http, &self.urls, TIMEOUT).await
    }

    /// Position of every shard at a node.
    pub(crate) async fn positions(&self, node: usize) -> anyhow::Result<Vec<u64>> {
        read_positions(&self.http, &self.urls[node]).await
    }

    /// Starts a session of [`STEPS`] steps whose input consists of random letters.
    pub(crate) async fn start_session(&self, input_bytes: usize) -> anyhow::Result<()> {
        self.start_in(rand::random_range(0..SHARDS), input_bytes).await
    }

    /// The same in a given shard.
    pub(crate) async fn start_in(&self, shard: u16, input_bytes: usize) -> anyhow::Result<()> {
        let id = SessionId::mint(RegionId(0), ShardId(shard), Timestamp(0), rand::random());
        let input: String = std::iter::repeat_with(|| char::from(rand::random_range(b'a'..=b'z')))
            .take(input_bytes)
            .collect();
        let steps: Vec<_> =
            (0..STEPS).map(|number| json!({"id": format!("s{number}"), "value": "size(input)"})).collect();
        let workflow = json!({"name": "link", "steps": steps});
        let body = json!({"workflow": workflow, "input": input, "id": id.to_string()});
        let response =
            self.http.post(format!("{}/v1/sessions", self.urls[0])).json(&body).send_admitted().await?;
        anyhow::ensure!(response.status().is_success(), "{}", response.text().await?);
        Ok(())
    }
}
