//! Removing a session frees its space on every node.
//!
//! This looks at the state only: the log keeps the removed chunks until later entries replace them.

use std::time::Duration;

use anyhow::Context as _;
use testkit::{Cluster, wait_until};

use crate::api::Api;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Size of the tables that may be left: the rows of the shards themselves, and those that await a compaction.
const REST_BYTES: u64 = 1 << 20;

/// What a node stores.
#[derive(Debug, Clone, Copy)]
struct Space {
    chunks: u64,
    chunk_bytes: u64,
    blob_bytes: u64,
    /// Size of the tables and blob files in the directory of the state.
    file_bytes: u64,
}

impl Space {
    async fn measure(cluster: &Cluster, node: usize) -> anyhow::Result<Self> {
        let request = reqwest::get(format!("{}/metrics", cluster.url(node)));
        let metrics = request.await?.error_for_status()?.text().await?;
        Ok(Self {
            chunks: sum(&metrics, "orchestra_shard_chunks{")?,
            chunk_bytes: sum(&metrics, "orchestra_shard_chunk_bytes{")?,
            blob_bytes: sum(&metrics, "orchestra_rocksdb_blob_bytes{db=\"state\"")?,
            file_bytes: testkit::state_bytes(&cluster.directory(node))?,
        })
    }
}

/// The sum of the series that begin with `prefix`.
fn sum(metrics: &str, prefix: &str) -> anyhow::Result<u64> {
    let values =
        metrics.lines().filter_map(|line| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse::<u64>().ok());
    values.reduce(|sum, value| sum + value).with_context(|| format!("no metric begins with {prefix}"))
}

/// Waits until every node fulfills a condition. Returns the size of the largest state.
async fn until(cluster: &Cluster, what: &str, holds: impl Fn(&Space) -> bool) -> anyhow::Result<u64> {
    let mut largest = 0;
    for node in cluster.members() {
        let mut last = String::new();
        let found = wait_until(what, TIMEOUT, async || {
            let space = Space::measure(cluster, node).await;
            last = format!("node {node} has {space:?}");
            space.ok().filter(&holds)
        });
        let found = found.await;
        largest = largest.max(found.with_context(|| last)?.file_bytes);
    }
    Ok(largest)
}

/// Deletes the only session of a cluster, which has a PDF of `pdf_bytes`. Returns a line for the verdict.
pub(super) async fn check_removal(cluster: &Cluster, id: &str, pdf_bytes: u64) -> anyhow::Result<String> {
    let is_stored =
        |space: &Space| space.chunk_bytes.min(space.blob_bytes).min(space.file_bytes) >= pdf_bytes / 10 * 9;
    let before = until(cluster, "the PDF to be flushed", is_stored).await?;
    Api::new(&cluster.url(0))?.delete(&format!("/v1/sessions/{id}")).await?;
    let is_freed = |space: &Space| {
        space.chunks + space.chunk_bytes == 0
            && space.blob_bytes <= pdf_bytes / 10
            && space.file_bytes <= REST_BYTES + before / 20
    };
    let after = until(cluster, "the space to be freed", is_freed).await?;
    Ok(format!("its removal shrank the state from {} to {} KiB", before >> 10, after >> 10))
}
