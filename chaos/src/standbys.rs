//! How far standbys have followed their owner. Every shard commits a tick each second, so no position ever rests.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use serde_json::Value;
use testkit::{positions, wait_until};

/// Whether every shard is at least at its wanted position.
pub(crate) fn has_reached(found: &[u64], wanted: &[u64]) -> bool {
    found.iter().zip(wanted).all(|(found, wanted)| found >= wanted)
}

/// The position of every shard at a node.
pub(crate) async fn read_positions(http: &reqwest::Client, url: &str) -> anyhow::Result<Vec<u64>> {
    let status: Value = http.get(format!("{url}/v1/standby")).send().await?.json().await?;
    positions(&status).context("the status has no shards")
}

/// Waits until each of these nodes has all that any of them has now.
pub(crate) async fn until_copied(
    http: &reqwest::Client,
    urls: &[String],
    timeout: Duration,
) -> anyhow::Result<()> {
    let (mut first, mut last) = (None, Vec::new());
    let copied = wait_until("the standbys to catch up", timeout, async || {
        let read = join_all(urls.iter().map(|url| read_positions(http, url))).await;
        last = read.into_iter().collect::<anyhow::Result<Vec<_>>>().ok()?;
        let first = first.get_or_insert_with(|| last.clone());
        last.iter().all(|found| first.iter().all(|wanted| has_reached(found, wanted))).then_some(())
    });
    copied.await.with_context(|| format!("{urls:?} are at {last:?} of {first:?}"))
}
