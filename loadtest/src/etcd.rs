//! etcd for comparison: three nodes on this machine, and puts over its gRPC protocol, measured in the same run.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::Context as _;
use testkit::{Daemon, free_address, wait_until};
use tonic::{
    Request,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use crate::drive::{self, LoadStats};

const NODES: usize = 3;
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The fields of `etcdserverpb.PutRequest` that are used.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`. Its content does not matter.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct PutResponse {}

/// Three running nodes. Dropping it kills them.
pub(crate) struct Etcd {
    nodes: Vec<Daemon>,
    channels: Vec<Channel>,
    temp: tempfile::TempDir,
}

impl Etcd {
    /// Starts three nodes. Returns `None` if etcd is not installed.
    pub(crate) async fn start(directory: &Path) -> anyhow::Result<Option<Self>> {
        if Command::new("etcd").arg("--version").stdout(Stdio::null()).status().is_err() {
            return Ok(None);
        }
        let temp = tempfile::tempdir_in(directory)?;
        let mut members = Vec::new();
        for number in 0..NODES {
            members.push((format!("n{number}"), free_address()?, free_address()?));
        }
        let all: Vec<String> =
            members.iter().map(|(name, _, peer)| format!("{name}=http://{peer}")).collect();
        let mut etcd = Self { nodes: Vec::new(), channels: Vec::new(), temp };
        for (name, client, peer) in &members {
            let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
            let mut command = Command::new("etcd");
            command
                .args(["--name", name, "--data-dir"])
                .arg(etcd.temp.path().join(name))
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
                .args(["--log-level", "error"])
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            etcd.nodes.push(Daemon::spawn(&mut command).context("start etcd")?);
        }
        for (_, client, _) in &members {
            let endpoint = Endpoint::from_shared(format!("http://{client}"))?.tcp_nodelay(true);
            let channel = wait_until("etcd to respond", START_TIMEOUT, async || {
                let channel = endpoint.connect().await.ok()?;
                put(channel.clone(), b"begin".to_vec(), Vec::new()).await.ok()?;
                Some(channel)
            });
            etcd.channels.push(channel.await?);
        }
        Ok(Some(etcd))
    }

    /// Puts new keys with this many clients.
    pub(crate) async fn puts(
        &self,
        clients: usize,
        seconds: u64,
        value: &'static str,
    ) -> anyhow::Result<LoadStats> {
        let channels = self.channels.clone();
        let call = move |client: usize, number| {
            let channel = channels[client % NODES].clone();
            async move {
                let key = format!("client-{client}-{number}").into_bytes();
                put(channel, key, value.as_bytes().to_vec()).await
            }
        };
        drive::closed(clients, seconds, call).await
    }
}

async fn put(channel: Channel, key: Vec<u8>, value: Vec<u8>) -> anyhow::Result<()> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await?;
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
    let codec: ProstCodec<PutRequest, PutResponse> = ProstCodec::default();
    grpc.unary(Request::new(PutRequest { key, value }), path, codec).await?;
    Ok(())
}
