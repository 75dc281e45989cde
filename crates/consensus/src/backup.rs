//! Checkpoints of a node's state, and new clusters that begin with one.
//!
//! A new cluster has a new log. It begins after index 1, which stands for the restored state, so that a joining
//! node is behind it and receives a snapshot.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use ids::{Position, ShardId};
use keyring::{Masters, Ring};
use machine::{Feature, Key, MACHINE_VERSION, Read as _, Row, ShardRow, Tables as _};
use openraft::{Membership, impls::leader_id_adv::LeaderId};
use storage::{
    CheckpointFile, Directory, Identity, LogDb, LogOptions, MetadataEntry, RowDigest, StateDb, StateOptions,
};
use tokio::sync::oneshot;

use crate::{
    Clock as _, Member, Node, SyncError, SystemClock,
    node::RESTORED_KEY,
    raft::{LogId, StoredMembership, Vote, records},
};

/// The term and the index of the entry that stands for the restored state.
const RESTORED: u64 = 1;
/// Options for databases that are read only once.
pub(crate) const OPTIONS: StateOptions = StateOptions { block_cache_bytes: 32 << 20, cached_rows: 16 };

/// Why a checkpoint, or the creation of a new cluster, failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A shard's leader did not return the read index.
    #[error("shard {0}: its leader is unavailable; try again")]
    NoLeader(ShardId),
    /// This node does not receive what a shard has committed.
    #[error(transparent)]
    Behind(SyncError),
    /// The directory or its databases failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// An I/O operation failed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The target directory is not empty.
    #[error("{0} is not empty: restore into a new directory")]
    NotEmpty(String),
    /// This release would take the rows of a newer one for damage.
    #[error(
        "the copy has feature level {0}, and this release supports up to {MACHINE_VERSION}: use a newer one"
    )]
    Newer(u32),
    /// A background task panicked.
    #[error("the checkpoint task panicked")]
    Panicked,
}

/// A shard in a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointShard {
    /// The shard.
    pub shard: ShardId,
    /// The position of its last entry.
    pub position: Position,
    /// The digest of its rows.
    pub digest: RowDigest,
}

/// A shard whose rows were all read.
#[derive(Debug)]
pub struct ScrubbedShard {
    /// Its position and digest.
    pub at: CheckpointShard,
    /// The number of rows, or the first problem found.
    pub rows: Result<u64, storage::Error>,
}

/// The contents of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// Every shard.
    pub shards: Vec<CheckpointShard>,
    /// Every file.
    pub files: Vec<CheckpointFile>,
    /// The id of the database that the files belong to.
    pub database: String,
}

impl Node {
    /// Copies the state into a new directory on the same disk without blocking writes. The copy holds everything
    /// that any node acknowledged before the call. Each shard is as it was at one position.
    ///
    /// # Errors
    ///
    /// A shard's leader stays unavailable for 50 heartbeats, this node stops catching up with it, or an
    /// I/O operation fails.
    pub async fn checkpoint(&self, to: &Path) -> Result<Checkpoint, Error> {
        for group in self.groups().values() {
            self.sync(group).await.map_err(|error| match error {
                SyncError::NoLeader(shard) => Error::NoLeader(shard),
                SyncError::Stalled(_) => Error::Behind(error),
            })?;
        }
        // A restored database keeps its original id, but reuses file names for other contents.
        let cluster = self.identity().cluster;
        let (state, ring, to) = (self.state(), self.ring().cloned(), to.to_owned());
        let shards = self.groups().keys().copied().collect::<Vec<_>>();
        let checkpoint = move || -> Result<Checkpoint, Error> {
            let files = state.checkpoint(&to)?;
            let copy = StateDb::open_read_only_with(&to, OPTIONS, ring)?;
            let at = |shard| -> Result<CheckpointShard, Error> {
                Ok(CheckpointShard {
                    shard,
                    position: copy.view(shard).shard().position,
                    digest: copy.digest(shard)?,
                })
            };
            let shards = shards.into_iter().map(at).collect::<Result<_, _>>()?;
            Ok(Checkpoint { shards, files, database: format!("{}-{cluster:032x}", state.database_id()?) })
        };
        tokio::task::spawn_blocking(checkpoint).await.map_err(|_| Error::Panicked)?
    }
}

/// Reads every row of a copied state, shard by shard. `ring` is that of the copy, if it is encrypted.
///
/// # Errors
///
/// The path does not hold a state database of a known feature level, or a read fails.
pub fn scrub_checkpoint(
    state: &Path,
    shards: u16,
    ring: Option<Arc<Ring>>,
) -> Result<Vec<ScrubbedShard>, Error> {
    let copy = StateDb::open_read_only_with(state, OPTIONS, ring)?;
    check_level(&copy, shards)?;
    let read = |shard| -> Result<_, Error> {
        let position = copy.view(shard).shard().position;
        let at = CheckpointShard { shard, position, digest: copy.digest(shard)? };
        Ok(ScrubbedShard { at, rows: copy.scrub(shard).map(|scrubbed| scrubbed.rows) })
    };
    (0..shards).map(ShardId).map(read).collect()
}

fn check_level(db: &StateDb, shards: u16) -> Result<(), Error> {
    let levels = (0..shards).map(|shard| db.view(ShardId(shard)).shard().machine_version);
    levels.max().filter(|level| *level > MACHINE_VERSION).map_or(Ok(()), |level| Err(Error::Newer(level)))
}

/// What a new cluster is to the one that its state comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// It takes commands, whether the other cluster still exists or not.
    Successor,
    /// It takes commands in place of a cluster that has taken none since this state.
    Survivor,
    /// It follows whichever cluster owns the shards.
    Standby,
}

/// Creates the data directory of the first node of a new cluster. `fill` writes the state into the directory
/// that it is given, with its ring if it is encrypted. If this is interrupted, it can be repeated.
///
/// # Errors
///
/// The directory is not empty, `fill` fails, `masters` cannot unwrap the ring, or an I/O operation fails.
pub async fn create_cluster<E: From<Error>>(
    path: &Path,
    (identity, relation): (Identity, Relation),
    member: Member,
    masters: &Masters,
    fill: impl AsyncFnOnce(&Path) -> Result<(), E>,
) -> Result<(), E> {
    if !Directory::begin_filling(path).map_err(Error::from)? {
        return Err(Error::NotEmpty(path.display().to_string()).into());
    }
    let state = path.join("state");
    std::fs::create_dir(&state).map_err(Error::Io)?;
    fill(&state).await?;
    let ring = Ring::load(&state, masters).await.map_err(|error| Error::Storage(error.into()))?;
    initialize(path, (state.as_path(), ring), (identity, relation), member).await.map_err(E::from)
}

/// Makes whoever holds a shard its owner, which has to claim its names again.
fn release(db: &StateDb, shard: ShardId, applied: &Bytes) -> Result<(), storage::Error> {
    let before = db.latest(shard).shard();
    let row = ShardRow { owner: 0, degraded: false, ..before.clone() }.restored(&db.latest(shard));
    if row == before {
        return Ok(());
    }
    let mut batch = db.batch(shard);
    batch.put(Key::Shard, Row::Shard(Box::new(row)));
    batch.commit(applied)
}

async fn initialize(
    path: &Path,
    (state, ring): (&Path, Option<Arc<Ring>>),
    (identity, relation): (Identity, Relation),
    member: Member,
) -> Result<(), Error> {
    let (node, shards) = (identity.node.0, identity.shards);
    let id = LogId::new(LeaderId { term: RESTORED, node_id: node }, RESTORED);
    let members = BTreeMap::from([(node, member)]);
    let members = Membership::new(vec![BTreeSet::from([node])], members).map_err(records::invalid)?;
    let applied = records::seal_applied(Some(&id), &StoredMembership::new(Some(id), members));
    let (state, log_path) = (state.to_owned(), path.join("log"));
    tokio::task::spawn_blocking(move || -> Result<(), Error> {
        let db = StateDb::open_with(&state, OPTIONS, ring)?;
        check_level(&db, shards)?;
        // The other node may have kept running since the copy was made, so that time is no outage of the new one.
        let has_ledger = db.latest(ShardId(0)).shard().has(Feature::Ledger);
        let restored_at = (relation == Relation::Successor && has_ledger)
            .then(|| Bytes::copy_from_slice(&SystemClock.wall().0.to_be_bytes()));
        db.put_node_metadata(vec![
            MetadataEntry { key: Bytes::from_static(MetadataEntry::PRESENCE_KEY), value: None },
            MetadataEntry { key: Bytes::from_static(RESTORED_KEY), value: restored_at },
        ])?;
        for shard in (0..shards).map(ShardId) {
            if relation != Relation::Standby {
                release(&db, shard, &applied)?;
            }
            db.reset_applied(shard, &applied)?;
        }
        Ok(())
    })
    .await
    .map_err(|_| Error::Panicked)??;
    // Without the ring, since it gets no entries.
    let log = LogDb::open(
        &log_path,
        LogOptions { tail_bytes: 1 << 20, queue_len: 64, batch_bytes: 1 << 20, sync: true },
    )?;
    for shard in (0..shards).map(ShardId) {
        let log = log.shard(shard)?;
        let (saved, done) = oneshot::channel();
        log.save_vote(
            records::seal_vote(&Vote::new(RESTORED, node)),
            Box::new(|result| drop(saved.send(result))),
        );
        done.await.map_err(|_| Error::Panicked)??;
        let (purged, done) = oneshot::channel();
        log.purge(RESTORED + 1, records::seal_log_id(&id), Box::new(|result| drop(purged.send(result))))?;
        done.await.map_err(|_| Error::Panicked)??;
    }
    // Last, since a directory without an identity is not a data directory.
    Directory::adopt(path, &identity)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use ids::RegionId;

    use super::*;

    #[tokio::test]
    async fn a_copy_of_a_newer_feature_level_is_neither_damaged_nor_restored() {
        let fill = async |state: &Path| -> Result<(), Error> {
            let db = StateDb::open(state, OPTIONS)?;
            let row = ShardRow { machine_version: MACHINE_VERSION + 1, ..db.latest(ShardId(1)).shard() };
            let mut batch = db.batch(ShardId(1));
            batch.put(Key::Shard, Row::Shard(Box::new(row)));
            batch.commit(b"applied")?;
            Ok(db.flush()?)
        };
        let (copy, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fill(copy.path()).await.unwrap();
        assert!(matches!(scrub_checkpoint(copy.path(), 2, None), Err(Error::Newer(_))));

        let node = crate::new_node_id();
        let identity = Identity { cluster: 1, node, region: RegionId(0), shards: 2, joined: false };
        let (new, masters) = ((identity, Relation::Successor), Masters::default());
        let created = create_cluster(data.path(), new, Member::default(), &masters, fill).await;
        assert!(matches!(created, Err(Error::Newer(_))), "{created:?}");
    }
}
