//! Backups of a running cluster, in a directory or an object store.
//!
//! A store holds `backups/<id>/manifest.json`, beside it the files that only this backup has, and
//! `files/<database>/<name>`, the table and blob files shared by all backups of a database. They never change, so a
//! backup uploads only those that are new since the last one. The manifest is written last: without a manifest
//! there is no backup. While a backup is being written, `backups/<id>/begun` exists, and no files are deleted.
//!
//! Where no node has all shards, a backup has several [parts](Part): checkpoints of different databases, with one
//! manifest.
//!
//! `verified/<series>.json` has the result of the last scheduled verification of a [series](Manifest::series).
//! [`archive`] uses the same kinds of store.
//!
//! - **Invariant:** every file that a manifest names is complete in the store before the manifest is written.
//! - **Invariant:** only what a backup has written is deleted, so a store may hold other files too.
//! - **Not here:** how files are read from a node ([`Source`]), Raft.

pub mod archive;
mod bucket;
mod choice;
mod keys;
mod layout;
mod manifest;
mod parts;
mod recover;
mod restore;
mod s3;
mod signature;
mod store;
mod upload;
mod verified;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};

pub use choice::Choice;
pub use consensus::{
    Throttle,
    recover::{MissingShards, Recovered},
};
pub use manifest::{FORMAT, File, Manifest, PLAIN_FORMAT, Shard, region_of_directory};
pub use parts::{Part, split_file_name};
pub use recover::recover;
pub use restore::{Verified, free_bytes, restore, verify};
pub use signature::{Signature, Signer, SigningKey};
pub use store::Store;

/// Why a backup cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location is not a valid store.
    #[error("invalid backup store {url}: {reason}; expected a directory or s3://bucket/prefix")]
    InvalidLocation {
        /// The given location.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The environment variables of an object store are invalid.
    #[error("backup store: {0}")]
    Settings(String),
    /// A store operation failed. The library's error is no `source`: it quotes its causes, which would be repeated.
    #[error("backup store: {}", with_root_cause(.0))]
    Store(object_store::Error),
    /// A file could not be read from the node.
    #[error("cannot read {name} from the node: {reason}")]
    Source {
        /// The file.
        name: String,
        /// Cause.
        reason: String,
    },
    /// A file in the store is missing or damaged.
    #[error("{path} in the backup store is damaged: {reason}")]
    Damaged {
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// No backup has this id.
    #[error("there is no backup {0} in the store (see `backup list`)")]
    NoBackup(String),
    /// No backup was named, and the newest one may be of the wrong cluster.
    #[error(
        "the store has backups of several clusters; choose one with --id, or the newest of a cluster with --cluster:{}",
        list_newest(.0)
    )]
    SeveralClusters(Vec<Manifest>),
    /// No backup was named, and the newest one may be of the wrong region.
    #[error("the store has backups of several regions; choose one with --region:{}", list_newest(.0))]
    SeveralRegions(Vec<Manifest>),
    /// The manifest was written by a newer version.
    #[error("backup {id} has format {found}; this version supports up to {known}")]
    Newer {
        /// The backup.
        id: String,
        /// Its format.
        found: u32,
        /// Newest format that this version supports.
        known: u32,
    },
    /// Nothing shows that the manifest comes from a trusted signer.
    #[error("the manifest of backup {id} {reason}")]
    Untrusted {
        /// The backup.
        id: String,
        /// What is wrong with its signature.
        reason: String,
    },
    /// No node has contributed a shard.
    #[error("no node could make a checkpoint of shard {shard}, so there is no backup: {reason}")]
    Incomplete {
        /// The shard.
        shard: u16,
        /// What has happened to its replicas.
        reason: String,
    },
    /// A key is missing, wrong or out of reach.
    #[error("{0}")]
    Key(String),
    /// A database could not be restored or read.
    #[error(transparent)]
    Consensus(#[from] consensus::backup::Error),
    /// An I/O operation failed.
    #[error("{what}: {source}")]
    Io {
        /// Path of the file or directory.
        what: String,
        /// Cause.
        source: std::io::Error,
    },
}

impl From<object_store::Error> for Error {
    fn from(error: object_store::Error) -> Self {
        Self::Store(error)
    }
}

impl From<keyring::Error> for Error {
    fn from(error: keyring::Error) -> Self {
        Self::Key(error.to_string())
    }
}

/// The text of an error, with its first cause, such as a refused connection, unless it has that already.
fn with_root_cause(error: &object_store::Error) -> String {
    let text = error.to_string();
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    match causes.last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}

/// A line for the newest backup of each series.
fn list_newest(manifests: &[Manifest]) -> String {
    let line = |manifest: &Manifest| {
        let (Manifest { cluster, id, created_at, .. }, region) = (manifest, manifest.region_label());
        format!("\n  cluster {cluster}: backup {id} from {created_at}, region {region}")
    };
    manifests.iter().map(line).collect()
}

impl Error {
    pub(crate) fn io(what: impl std::fmt::Display) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.to_string();
        move |source| Self::Io { what, source }
    }
}

/// Source of the files of a new backup.
pub trait Source {
    /// Opens a file of the checkpoint as a stream of its bytes.
    fn open(
        &self,
        name: &str,
    ) -> impl Future<Output = Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String>> + Send;
}

/// Statistics of a new backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UploadStats {
    /// Files that were already in the store.
    pub shared_files: usize,
    /// Files that were uploaded.
    pub new_files: usize,
    /// Total size of the uploaded files in bytes.
    pub new_bytes: u64,
}

/// Maximum number of attempts if files that the backup needs are deleted concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Creates a backup: uploads the files that the store lacks, then the manifest.
///
/// Uploads are throttled by `pace`. The paths and checksums of files are filled in here. Other processes may
/// create and delete backups in the same store meanwhile.
///
/// # Errors
///
/// Reading from the source or writing to the store fails. Files uploaded until then are deleted together with
/// the next old backup.
pub async fn create(
    store: &Store,
    source: &impl Source,
    manifest: Manifest,
    pace: &Throttle,
) -> Result<(Manifest, UploadStats), Error> {
    let id = manifest.id.clone();
    store.begin(&id).await?;
    let result = write(store, source, manifest, pace).await;
    if result.is_err() {
        // The manifest may be written already. If the store is unreachable, nothing more can be done.
        let _ = store.delete_manifest(&id).await;
    }
    // Always remove the marker: an unfinished backup must not block deletions either.
    let ended = store.end(&id).await;
    let created = result?;
    ended?;
    Ok(created)
}

async fn write(
    store: &Store,
    source: &impl Source,
    mut manifest: Manifest,
    pace: &Throttle,
) -> Result<(Manifest, UploadStats), Error> {
    let mut written = UploadStats::default();
    let mut known = store.known_files().await?;
    let paths: Vec<String> = manifest.files.iter().map(|file| manifest.path_of(file)).collect();
    manifest.files.iter_mut().zip(paths).for_each(|(file, path)| file.path = path);
    for _ in 0..ATTEMPTS_MAX {
        for file in &mut manifest.files {
            if let Some(sha256) = known.get(&(file.path.clone(), file.bytes)) {
                file.sha256.clone_from(sha256);
                continue;
            }
            let (length, sha256) = copy(store, source, file, pace).await?;
            if length != file.bytes {
                let reason = format!("received {length} bytes, expected {}", file.bytes);
                return Err(Error::Source { name: file.name.clone(), reason });
            }
            file.sha256 = sha256;
            written.new_files += 1;
            written.new_bytes += length;
        }
        store.write_manifest(&manifest).await?;
        // Deletions keep the files that manifests name. But a deletion that started before this manifest
        // existed may have removed files that this backup relies on.
        let present = store.files().await?;
        known = manifest
            .files
            .iter()
            .map(|file| ((file.path.clone(), file.bytes), file.sha256.clone()))
            .filter(|(at, _)| present.contains(at))
            .collect();
        if known.len() == manifest.files.len() {
            written.shared_files = manifest.files.len().saturating_sub(written.new_files);
            return Ok((manifest, written));
        }
    }
    store.delete_manifest(&manifest.id).await?;
    let missing = manifest.files.iter().find(|file| !known.contains_key(&(file.path.clone(), file.bytes)));
    let path = missing.map(|file| file.path.clone()).unwrap_or_default();
    Err(Error::Damaged { path, reason: "another process deletes it repeatedly".into() })
}

/// Puts a file into the store, and returns its length and checksum.
async fn copy(
    store: &Store,
    source: &impl Source,
    file: &File,
    pace: &Throttle,
) -> Result<(u64, String), Error> {
    let failed = |reason: String| Error::Source { name: file.name.clone(), reason };
    let bytes = source.open(&file.name).await.map_err(failed)?;
    let error = match store.write(&file.path, bytes.map(|part| part.map_err(failed)), pace).await {
        Err(Error::Store(error)) => error,
        result => return result,
    };
    let needs_checksums = store.bucket.learn(&error);
    if !needs_checksums && !bucket::is_protected(&error) {
        return Err(Error::Store(error));
    }
    let bytes = source.open(&file.name).await.map_err(failed)?.map(|part| part.map_err(failed));
    if needs_checksums {
        return store.write(&file.path, bytes, pace).await;
    }
    // A backup that has failed may have left the file, which a lock then keeps from being replaced.
    store.find(&file.path, bytes).await?.ok_or(Error::Store(error))
}

/// Deletes all but the newest `keep` backups of a [series](Manifest::series), at least one, and returns their ids.
/// Other backups stay: regions may share a store, and a restored cluster inherits that of its original.
///
/// Files that no backup needs any more are deleted as well. While a backup is being written they are left for the
/// next call, because it may rely on them. So is whatever the store keeps under a lock.
///
/// # Errors
///
/// A store operation fails.
pub async fn keep_newest(store: &Store, series: &str, keep: usize) -> Result<Vec<String>, Error> {
    let mut manifests = store.manifests().await?;
    manifests.retain(|manifest| manifest.series() == series);
    let (old, _) = manifests.split_at(manifests.len().saturating_sub(keep.max(1)));
    if old.is_empty() {
        return Ok(Vec::new());
    }
    // Manifests first: a half-deleted backup must not count as one, and backups started from now on must not rely
    // on its files.
    let mut deleted = Vec::new();
    for Manifest { id, .. } in old {
        if store.delete_manifest(id).await? {
            // A lock may have kept its marker.
            store.end(id).await?;
            deleted.push(id.clone());
        }
    }
    if deleted.len() < old.len() {
        let count = old.len() - deleted.len();
        tracing::warn!(count, "the store refuses to delete old backups; trying again after the next one");
    }
    let Some(now) = store.time_if_idle().await? else { return Ok(deleted) };
    store.remove_staged(now).await?;
    let kept = store.manifests().await?;
    let needed: BTreeSet<&str> =
        kept.iter().flat_map(|manifest| &manifest.files).map(|file| file.path.as_str()).collect();
    for (path, _) in store.files().await? {
        if layout::is_data_file(&path) && !needed.contains(path.as_str()) {
            store.delete(&path).await?;
        }
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests;
