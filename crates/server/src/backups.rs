//! Checkpoints of this node, and scheduled backups. The leader of shard 0 makes backups; every node monitors their
//! age.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::backup::{File, Manifest, Shard, Source, Store};
use bytes::Bytes;
use consensus::{Node, Throttle, backup::Error};
use futures_util::Stream;
use ids::{ShardId, Timestamp};
use tokio_util::io::ReaderStream;

use crate::{app::App, config};

/// Maximum checkpoints kept. Each retains table files until it is deleted, or replaced by newer ones.
const CHECKPOINTS_MAX: usize = 2;
/// Size of the read buffer in bytes.
const READ_BYTES: usize = 256 << 10;
/// Shard whose leader makes backups.
const BACKUP_SHARD: ShardId = ShardId(0);

/// Directory of the checkpoints.
pub(crate) fn directory(node: &Node) -> PathBuf {
    node.data_directory().join("checkpoints")
}

/// Makes a checkpoint of every shard, with everything acknowledged so far.
pub(crate) async fn checkpoint(node: &Node, config: &serde_json::Value) -> Result<Manifest, Error> {
    let (all, now) = (directory(node), node.clock().wall());
    std::fs::create_dir_all(&all)?;
    let entries: Result<Vec<_>, _> = all.read_dir()?.collect();
    let mut existing: Vec<PathBuf> = entries?.into_iter().map(|entry| entry.path()).collect();
    existing.sort();
    for old in existing.iter().take((existing.len() + 1).saturating_sub(CHECKPOINTS_MAX)) {
        std::fs::remove_dir_all(old)?;
    }
    // Ids sort by time.
    let id = format!("{:020}-{:08}", now.0, random::any::<u32>() % 100_000_000);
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
        format: ::backup::FORMAT,
        id,
        created_at: now.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster_id(node),
        region: identity.region.0,
        database: made.database,
        shards: made.shards.into_iter().map(shard).collect(),
        files: made.files.into_iter().map(file).collect(),
        config: config.clone(),
    })
}

/// A checkpoint on this node's disk.
struct LocalCheckpoint(PathBuf);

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

/// State of scheduled backups.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    newest: Mutex<Option<(String, Timestamp)>>,
    overdue: AtomicBool,
    /// Whether backups are scheduled.
    enabled: AtomicBool,
}

impl Schedule {
    /// The newest backup, and when it was started.
    pub(crate) fn newest(&self) -> Option<(String, Timestamp)> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether backups are scheduled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    fn set_newest(&self, newest: Option<(String, Timestamp)>) {
        *self.newest.lock().unwrap_or_else(PoisonError::into_inner) = newest;
    }

    /// Updates whether backups are overdue, by the age of the newest known one or, if none is known, the time
    /// since `watched_since`. Returns whether they have just become overdue.
    fn update_overdue(&self, watched_since: Timestamp, now: Timestamp, every: Duration) -> bool {
        let at = self.newest().map_or(watched_since, |(_, at)| at);
        let is_overdue = age(at, now) >= 2 * every;
        !self.overdue.swap(is_overdue, Ordering::Relaxed) && is_overdue
    }

    /// Whether the newest backup is too old.
    pub(crate) fn is_overdue(&self) -> bool {
        self.overdue.load(Ordering::Relaxed)
    }
}

/// Makes scheduled backups while this node leads shard 0, and always monitors their age.
pub(crate) async fn run(app: Arc<App>, config: config::Backup, every: Duration) {
    app.backups.enabled.store(true, Ordering::Relaxed);
    let watched_since = app.sessions.node().clock().wall();
    let mut tick = tokio::time::interval((every / 10).clamp(Duration::from_secs(1), Duration::from_secs(60)));
    let mut stopping = app.stopping.clone();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            // An error means that the sender was dropped: the node has stopped.
            _ = stopping.wait_for(|stop| *stop) => return,
        }
        // Check before the attempt, and whatever its result: backups also become overdue while the store is
        // unreachable.
        let now = app.sessions.node().clock().wall();
        if app.backups.update_overdue(watched_since, now, every) {
            tracing::error!(to = config.to, ?every, "backup is overdue");
        }
        tokio::select! {
            result = back_up_if_due(&app, &config, every) => if let Err(error) = result {
                tracing::error!(%error, to = config.to, "backup failed");
            },
            // An unfinished backup does not count. The next one reuses the files it has written.
            _ = stopping.wait_for(|stop| *stop) => return,
        }
    }
}

async fn back_up_if_due(app: &App, config: &config::Backup, every: Duration) -> Result<(), ::backup::Error> {
    let (store, node, schedule) = (Store::open(&config.to)?, app.sessions.node(), &app.backups);
    let newest = store.newest(Some(&cluster_id(node))).await?;
    let started = newest.as_ref().and_then(|manifest| Some((manifest.id.clone(), time_of(&manifest.id)?)));
    let is_due = started.as_ref().is_none_or(|(_, at)| age(*at, node.clock().wall()) >= every);
    schedule.set_newest(started);
    let is_leader = node.groups().get(&BACKUP_SHARD).is_some_and(|group| group.leads());
    if !is_due || !is_leader {
        return Ok(());
    }
    let manifest = checkpoint(node, &app.config).await?;
    let at = directory(node).join(&manifest.id);
    let pace = Throttle::new(config.mib_per_second << 20);
    let result = ::backup::create(&store, &LocalCheckpoint(at.clone()), manifest, &pace).await;
    remove(&at);
    let (manifest, written) = result?;
    tracing::info!(
        id = manifest.id,
        bytes = manifest.bytes(),
        new_bytes = written.new_bytes,
        "created backup"
    );
    for id in ::backup::keep_newest(&store, &manifest.cluster, config.keep).await? {
        tracing::info!(id, "deleted old backup");
    }
    schedule.set_newest(time_of(&manifest.id).map(|at| (manifest.id, at)));
    schedule.overdue.store(false, Ordering::Relaxed);
    Ok(())
}

/// The id of the cluster, as manifests have it.
fn cluster_id(node: &Node) -> String {
    format!("{:032x}", node.identity().cluster)
}

fn remove(checkpoint: &Path) {
    if let Err(error) = std::fs::remove_dir_all(checkpoint) {
        tracing::warn!(%error, path = %checkpoint.display(), "cannot remove checkpoint; retrying later");
    }
}

fn age(at: Timestamp, now: Timestamp) -> Duration {
    Duration::from_micros(now.0.saturating_sub(at.0))
}

/// Start time of a backup, from its id.
fn time_of(id: &str) -> Option<Timestamp> {
    id.split('-').next()?.parse().ok().map(Timestamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_become_overdue_while_the_store_is_unreachable() {
        let (schedule, every) = (Schedule::default(), Duration::from_secs(60));
        let at = |seconds: u64| Timestamp(seconds * 1_000_000);
        // No backup is known, as the store has never been reachable.
        assert!(!schedule.update_overdue(at(1_000), at(1_119), every) && !schedule.is_overdue());
        assert!(schedule.update_overdue(at(1_000), at(1_120), every) && schedule.is_overdue());
        let again = schedule.update_overdue(at(1_000), at(1_130), every);
        assert!(!again && schedule.is_overdue(), "reported once");
        schedule.set_newest(Some(("b".to_owned(), at(1_125))));
        assert!(!schedule.update_overdue(at(1_000), at(1_200), every) && !schedule.is_overdue());
        // And again, once the store becomes unreachable.
        assert!(schedule.update_overdue(at(1_000), at(1_245), every) && schedule.is_overdue());
    }
}
