//! Benchmark of the time that a token takes from the vendor to a client. Both run in this process, so each token can
//! say when it left.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use proto::api;
use testkit::{Loopback, Piece, ScriptedVendor, ServerEvents, free_address};
use tokio::time::Instant;

use crate::cluster::{BenchCluster, CONFIG};

const WORKFLOW: &str =
    "name: tokens\nsteps: [{id: a, agent: {role: default, prompt: Count., cache: false}}]\n";
/// Length of an answer, and the time between its tokens.
const TOKENS: usize = 100;
const PAUSE: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Three nodes with one shard, and their vendor.
pub(crate) struct Streaming {
    nodes: BenchCluster,
    /// Tokens count the microseconds since this.
    epoch: Instant,
    _vendor: ScriptedVendor,
}

impl Streaming {
    pub(crate) async fn start(directory: &Path) -> anyhow::Result<Self> {
        let epoch = Instant::now();
        let vendor = ScriptedVendor::start(free_address()?, move |_| {
            let tokens = stream::iter(0..TOKENS).then(move |_| async move {
                tokio::time::sleep(PAUSE).await;
                Piece::Text(format!("{};", epoch.elapsed().as_micros()))
            });
            tokens.chain(stream::iter([Piece::End])).boxed()
        });
        let vendor = vendor.await?;
        let config = format!("{}{}", CONFIG.replace("shards = 4", "shards = 1"), vendor.config());
        let nodes = BenchCluster::start_with(Box::new(Loopback), directory, 3, &config).await?;
        nodes.apply(WORKFLOW).await?;
        nodes.cluster.until_balanced().await?;
        Ok(Self { nodes, epoch, _vendor: vendor })
    }

    /// The median for a client of the leader, and for one of another node, in milliseconds.
    pub(crate) async fn medians(&self) -> anyhow::Result<[f64; 2]> {
        let leader = self.nodes.cluster.until_leader(0).await?;
        Ok([self.median(leader).await?, self.median((leader + 1) % 3).await?])
    }

    async fn median(&self, node: usize) -> anyhow::Result<f64> {
        let request = api::StartSessionRequest {
            workflow: "tokens".into(),
            input_json: "{}".into(),
            ..Default::default()
        };
        let http = reqwest::Client::builder().timeout(TIMEOUT).build()?;
        let id = self.nodes.start_session(node, request).await?.id;
        let url = format!("{}/v1/sessions/{id}/stream", self.nodes.cluster.url(node));
        let mut events = ServerEvents::open(http.get(url)).await?;
        let (opened, mut text, mut delays) = (self.epoch.elapsed(), String::new(), Vec::new());
        while let Some((_, item)) = events.read().await? {
            let arrived = self.epoch.elapsed();
            ensure!(item["type"] != "reset", "the stream was reset: {item}");
            text.push_str(item["text"].as_str().unwrap_or_default());
            while let Some(end) = text.find(';') {
                let sent = Duration::from_micros(text[..end].parse().context("a token is not a time")?);
                text.replace_range(..=end, "");
                // Earlier tokens have waited for the client.
                if sent >= opened {
                    delays.push(arrived.saturating_sub(sent));
                }
            }
        }
        ensure!(
            delays.len() > TOKENS / 2,
            "only {} tokens were sent while the stream was open",
            delays.len()
        );
        delays.sort_unstable();
        Ok(delays[delays.len() / 2].as_secs_f64() * 1_000.0)
    }
}
