//! Restoring and verifying backups.

use std::{path::Path, sync::Arc};

use consensus::{
    Member,
    backup::{Relation, ScrubbedShard, scrub_checkpoint},
};
use ids::RegionId;
use keyring::{Masters, Ring};
use storage::Identity;

use crate::{Error, Manifest, Shard, Store};

/// Result of verifying a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// Number of rows read, in all shards.
    pub rows: u64,
    /// Problems found. Empty if the backup is sound.
    pub problems: Vec<String>,
}

impl Manifest {
    async fn fetch(&self, store: &Store, to: &Path, with_rings: bool) -> Result<(), Error> {
        for file in &self.files {
            // The store is not trusted: a file name in a manifest must not lead out of the target directory.
            if Path::new(&file.name).file_name() != Some(file.name.as_ref()) {
                let reason = format!("it contains the invalid file name {:?}", file.name);
                return Err(Error::Damaged { path: format!("the manifest of backup {}", self.id), reason });
            }
            if with_rings || !file.is_ring() {
                store.fetch(file, &to.join(&file.name)).await?;
            }
        }
        Ok(())
    }

    /// Downloads all files, and returns the ring. That comes first, so that a wrong key wastes no download.
    async fn fetch_all(
        &self,
        store: &Store,
        to: &Path,
        masters: &Masters,
    ) -> Result<Option<Arc<Ring>>, Error> {
        let ring = self.ring(store, masters).await?;
        self.fetch(store, to, true).await?;
        Ok(ring)
    }

    fn shard_count(&self) -> u16 {
        u16::try_from(self.shards.len()).unwrap_or(u16::MAX)
    }
}

/// Restores a backup into an empty directory, reads every row, and compares the result with the manifest.
///
/// # Errors
///
/// The store or the disk fails, or `masters` cannot decrypt the backup. Missing and damaged files are not errors, but
/// returned as problems.
pub async fn verify(
    store: &Store,
    manifest: &Manifest,
    scratch: &Path,
    masters: &Masters,
) -> Result<Verified, Error> {
    let ring = match manifest.fetch_all(store, scratch, masters).await {
        Ok(ring) => ring,
        // Finding damage is the purpose of this function, not a failure.
        Err(error @ (Error::Damaged { .. } | Error::Store(object_store::Error::NotFound { .. }))) => {
            return Ok(Verified { rows: 0, problems: vec![error.to_string()] });
        }
        Err(error) => return Err(error),
    };
    let (path, shards) = (scratch.to_owned(), manifest.shard_count());
    let read = tokio::task::spawn_blocking(move || scrub_checkpoint(&path, shards, ring)).await;
    let read = read.map_err(|_| consensus::backup::Error::Panicked)??;
    let (mut rows, mut problems) = (0, Vec::new());
    for (ScrubbedShard { at, rows: found }, expected) in read.into_iter().zip(&manifest.shards) {
        let shard = at.shard;
        match found {
            Ok(found) => rows += found,
            Err(error) => problems.push(error.to_string()),
        }
        let found = Shard { shard: shard.0, position: at.position.0, digest: at.digest.to_string() };
        if found != *expected {
            let difference = format!("expected {expected:?}, found {found:?}");
            problems.push(format!("shard {shard} does not match the manifest: {difference}"));
        }
    }
    Ok(Verified { rows, problems })
}

/// Creates the data directory of a node that founds a new cluster from a backup, and returns the node's identity.
/// The keys of an encrypted backup are wrapped anew, by the first of `masters`.
///
/// # Errors
///
/// The directory is not empty, a file is missing or damaged, or the store or the disk fails. If `masters` cannot
/// decrypt the backup, nothing is written.
pub async fn restore(
    store: &Store,
    manifest: &Manifest,
    path: &Path,
    name: &str,
    masters: &Masters,
) -> Result<Identity, Error> {
    let wrapped = match manifest.ring(store, masters).await? {
        Some(ring) => Some(ring.wrap_for(masters).await?),
        None => None,
    };
    let identity = Identity {
        cluster: rand::random(),
        node: consensus::new_node_id(),
        region: RegionId(manifest.region),
        shards: manifest.shard_count(),
        joined: false,
    };
    // The node announces its addresses when it starts.
    let member = Member { name: name.to_owned(), ..Member::default() };
    let fill = async |state: &Path| -> Result<(), Error> {
        // Without the rings of the backup: only the new master key is to open the directory.
        manifest.fetch(store, state, false).await?;
        Ok(wrapped.as_ref().map_or(Ok(()), |wrapped| wrapped.save(state))?)
    };
    let new = (identity.clone(), Relation::Successor);
    consensus::backup::create_cluster(path, new, member, masters, fill).await?;
    Ok(identity)
}

/// The room that is left on the disk of a directory, in bytes.
///
/// # Errors
///
/// The directory does not exist.
pub fn free_bytes(directory: &Path) -> Result<u64, Error> {
    let disk =
        rustix::fs::statvfs(directory).map_err(|error| Error::io(directory.display())(error.into()))?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, path::PathBuf};

    use bytes::Bytes;
    use consensus::{Node, NodeOptions, SystemClock, backup::Checkpoint};
    use futures_util::{Stream, stream};
    use ids::ShardId;

    use super::*;
    use crate::{FORMAT, File, Source, Throttle, create};

    struct Files(PathBuf);

    impl Source for Files {
        async fn open(
            &self,
            name: &str,
        ) -> Result<impl Stream<Item = Result<Bytes, String>> + Send + Unpin, String> {
            let bytes = std::fs::read(self.0.join(name)).map_err(|error| error.to_string())?;
            Ok(stream::iter(vec![Ok(Bytes::from(bytes))]))
        }
    }

    fn describe(checkpoint: Checkpoint) -> Manifest {
        let shard = |at: consensus::backup::CheckpointShard| Shard {
            shard: at.shard.0,
            position: at.position.0,
            digest: at.digest.to_string(),
        };
        let file = |file: storage::CheckpointFile| File {
            name: file.name,
            bytes: file.bytes,
            shared: file.immutable,
            path: String::new(),
            sha256: String::new(),
        };
        Manifest {
            format: FORMAT,
            id: "00000000000000000001-00000000".into(),
            created_at: String::new(),
            version: String::new(),
            cluster: "c".into(),
            origin: None,
            region: 0,
            database: checkpoint.database,
            shards: checkpoint.shards.into_iter().map(shard).collect(),
            files: checkpoint.files.into_iter().map(file).collect(),
            config: serde_json::Value::Null,
            signature: crate::Signature::Missing,
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_backup_carries_and_verifies_the_blob_files_of_large_values() {
        let temp = tempfile::tempdir().unwrap();
        let path = |name: &str| temp.path().join(name);
        let (options, listener) =
            (NodeOptions::standalone(&path("node"), 1), TcpListener::bind("127.0.0.1:0").unwrap());
        let node = Node::start(options, listener, Arc::new(SystemClock)).await.unwrap();
        let text = format!("{:?}", (0..200_000).collect::<Vec<u32>>());
        node.store_value(ShardId(0), text.into()).await.unwrap();
        let checkpoint = node.checkpoint(&path("checkpoint")).await.unwrap();
        node.stop().await;

        for name in ["store", "sound", "damaged"] {
            std::fs::create_dir(path(name)).unwrap();
        }
        let (store, files) =
            (Store::open(path("store").to_str().unwrap()).unwrap(), Files(path("checkpoint")));
        let (manifest, _) =
            create(&store, &files, describe(checkpoint), &Throttle::new(1 << 30)).await.unwrap();
        assert!(manifest.files.iter().all(|file| crate::layout::is_data_file(&file.path)), "{manifest:?}");
        let blob = manifest.files.iter().find(|file| file.name.contains(".blob")).unwrap();
        assert!(blob.shared, "every backup would upload it again");
        let masters = Masters::default();
        let verified = verify(&store, &manifest, &path("sound"), &masters).await.unwrap();
        assert!(verified.problems.is_empty() && verified.rows > 10, "{verified:?}");

        restore(&store, &manifest, &path("restored"), "new", &masters).await.unwrap();
        let restored = scrub_checkpoint(&path("restored").join("state"), 1, None).unwrap().remove(0);
        assert_eq!(restored.rows.unwrap(), verified.rows);

        std::fs::write(path("store").join(&blob.path), "other").unwrap();
        let problems = verify(&store, &manifest, &path("damaged"), &masters).await.unwrap().problems;
        assert!(problems.iter().any(|problem| problem.contains(&blob.name)), "{problems:?}");
    }
}
