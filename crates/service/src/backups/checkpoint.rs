//! Checkpoints on this node's disk.

use std::path::PathBuf;

use ::backup::{File, Manifest, Shard, Signature, Source};
use bytes::Bytes;
use consensus::{Group, Node, backup::Error};
use futures_util::Stream;
use machine::Read as _;
use tokio_util::io::ReaderStream;

use super::CopyKeys;
use crate::shards::Shards;

/// Maximum checkpoints kept. Each retains table files until it is deleted, or replaced by newer ones.
const CHECKPOINTS_MAX: usize = 2;
/// Size of the read buffer in bytes.
const READ_BYTES: usize = 256 << 10;

/// Directory of the checkpoints.
pub(super) fn directory(node: &Node) -> PathBuf {
    node.data_directory().join("checkpoints")
}

/// Makes a checkpoint of every shard, with everything acknowledged so far.
pub(super) async fn checkpoint(
    shards: &Shards,
    config: &serde_json::Value,
    keys: &CopyKeys,
) -> Result<Manifest, ::backup::Error> {
    let node = shards.node();
    let mut manifest = copy_state(node, config).await?;
    // The backup of a standby may be out of date, so it replaces none of the owner's.
    manifest.origin = origin(shards).filter(|_| node.groups().values().all(Group::is_owned));
    let at = directory(node).join(&manifest.id);
    if let Err(error) = manifest.add_keys(&at, &keys.masters, &keys.recipients).await {
        // If this fails, a later checkpoint removes it.
        let _ = std::fs::remove_dir_all(&at);
        return Err(error);
    }
    Ok(manifest)
}

async fn copy_state(node: &Node, config: &serde_json::Value) -> Result<Manifest, Error> {
    let (all, now) = (directory(node), node.clock().wall());
    std::fs::create_dir_all(&all)?;
    let entries: Result<Vec<_>, _> = all.read_dir()?.collect();
    let mut existing: Vec<PathBuf> = entries?.into_iter().map(|entry| entry.path()).collect();
    existing.sort();
    for old in existing.iter().take((existing.len() + 1).saturating_sub(CHECKPOINTS_MAX)) {
        std::fs::remove_dir_all(old)?;
    }
    // Ids sort by time.
    let id = format!("{:020}-{:08}", now.0, rand::random::<u32>() % 100_000_000);
    let made = node.checkpoint(&all.join(&id)).await?;
    let identity = node.identity();
    let shard = |of: consensus::backup::CheckpointShard| Shard {
        shard: of.shard.0,
        position: of.position.0,
        digest: of.digest.to_string(),
    };
    let file = |of: storage::CheckpointFile| File {
        name: of.name,
        bytes: of.bytes,
        shared: of.immutable,
        path: String::new(),
        sha256: String::new(),
    };
    Ok(Manifest {
        format: ::backup::PLAIN_FORMAT,
        id,
        created_at: now.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster_id(node),
        origin: None,
        region: identity.region.0,
        database: made.database,
        shards: made.shards.into_iter().map(shard).collect(),
        files: made.files.into_iter().map(file).collect(),
        config: config.clone(),
        signature: Signature::Missing,
    })
}

/// A checkpoint on this node's disk.
pub(super) struct LocalCheckpoint(pub(super) PathBuf);

impl Source for LocalCheckpoint {
    async fn open(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
        use futures_util::StreamExt as _;
        let opened = tokio::fs::File::open(self.0.join(name)).await.map_err(|error| error.to_string())?;
        let parts = ReaderStream::with_capacity(opened, READ_BYTES);
        Ok(parts.map(|part| part.map_err(|error| error.to_string())))
    }
}

/// The id of the cluster, as manifests have it.
fn cluster_id(node: &Node) -> String {
    format!("{:032x}", node.identity().cluster)
}

/// The cluster with which the history of a world's region began. A restored one names no owner, and begins its own.
fn origin(shards: &Shards) -> Option<String> {
    let row = shards.node().groups().values().next()?.latest().shard();
    (shards.mesh().is_some() && row.owner != 0 && row.origin != 0).then(|| format!("{:032x}", row.origin))
}

/// The [series](Manifest::series) of this node's backups.
pub(super) fn series(shards: &Shards) -> String {
    origin(shards).unwrap_or_else(|| cluster_id(shards.node()))
}

/// Whether this cluster answers for the backups of its series. In a world, only the owner does: the newest backup would
/// otherwise be that of a standby that is cut off.
pub(super) fn is_in_charge(shards: &Shards) -> bool {
    let acts = |group: &Group| group.is_owned() && group.may_act();
    shards.mesh().is_none() || shards.node().groups().values().all(acts)
}
