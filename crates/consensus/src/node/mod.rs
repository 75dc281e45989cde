//! A node: the databases in its data directory, one group per shard, and the connections to its peers.

pub(crate) mod disk;
pub(crate) mod join;
mod keeper;
pub(crate) mod membership;
pub(crate) mod observer;
pub(crate) mod peers;
pub(crate) mod probe;
pub(crate) mod quorum;
mod replicas;
pub(crate) mod requests;
pub(crate) mod roster;
mod start;
pub(crate) mod stop;
mod writability;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ids::{NodeId, RegionId, ShardId, Timestamp};
use keyring::{Masters, Ring};
use storage::{Directory, Identity, LogDb, StateDb};
use tls::Tls;
use tokio::{runtime::Runtime, sync::watch};

use self::{
    join::JoinFailure,
    observer::{MeasurementStore, Observer},
    peers::Peers,
    probe::RemovalReason,
    quorum::Quorums,
    stop::{Severity, Stop},
};
use crate::{
    Clock, Groups, Leadership, Member, Permission, PlacementOptions,
    encryption::{self, Keys},
    group::{
        leadership,
        members::{self, Change, ChangeError},
        transfer::TRANSFER_TIMEOUT,
    },
    net::{Links, Service},
    versions::{Releases, Unsupported},
};

/// Timeout for stopping the Raft runtime.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Key in the node's metadata of when its directory was restored from a backup, in microseconds since 1970.
pub(crate) const RESTORED_KEY: &[u8] = b"restored";

/// Configuration of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The data directory.
    pub path: PathBuf,
    /// The identity to store in a new directory. An existing directory keeps its own.
    pub identity: Identity,
    /// The node's name and addresses.
    pub member: Member,
    /// Without them, the cluster gets no [`Layout`](crate::Layout), so every node has every shard.
    pub placement: Option<PlacementOptions>,
    /// Certificates for peer connections. Without them, peer traffic is not encrypted.
    pub tls: Option<Tls>,
    /// Peer addresses of members to ask for admission while this node is not a member.
    pub join: Vec<String>,
    /// Peer addresses, by member name, that override the ones recorded in the shards. Needed if all nodes of a
    /// cluster moved while they were down. An override ends once the shards record a new address for the member.
    pub moved: BTreeMap<String, String>,
    /// Time between two heartbeats of a shard's leader: at least three times the round trip to the farthest node. An
    /// election begins after eight to ten missing ones, or at once if the leader's host refuses connections.
    pub heartbeat: Duration,
    /// How long the calls in flight may delay a planned change of leader.
    pub drain_time: Duration,
    /// The reserve of the disk, beyond what pending flushes and a compaction need. Only removals may use it.
    pub free_bytes_min: u64,
    /// How often the state is flushed and the log purged. Happens earlier once 64 MiB are unflushed.
    pub flush_interval: Duration,
    /// Number of flushed log entries kept per shard for followers that are behind. A follower further behind gets
    /// a snapshot instead. Fewer are kept if they exceed 128 MiB, or 1 GiB for all shards.
    pub log_entries_kept: u64,
    /// Approximate number of bytes of all logs kept for other clusters; `None` if none hold the shards.
    pub log_bytes_kept: Option<u64>,
    /// Maximum rate, in bytes per second, at which the node receives snapshots, and log entries as a learner.
    pub intake_bytes_per_second: u64,
    /// Size of the state database's block cache, in bytes.
    pub block_cache_bytes: usize,
    /// Encryption of the data directory.
    pub encryption: encryption::Options,
    /// Whether this node may act for the shards that its cluster owns. Otherwise, it applies their logs only: another
    /// cluster may have taken them over.
    pub acts: watch::Receiver<Permission>,
    /// Collects measurements.
    pub observer: Arc<dyn Observer>,
}

impl NodeOptions {
    /// Options for tests and benchmarks: node 1 of cluster 1, without peers, certificates or an observer.
    #[must_use]
    pub fn standalone(path: &Path, shards: u16) -> Self {
        Self {
            path: path.to_owned(),
            identity: Identity { cluster: 1, node: NodeId(1), region: RegionId(0), shards, joined: false },
            member: Member::default(),
            placement: None,
            tls: None,
            join: Vec::new(),
            moved: BTreeMap::new(),
            heartbeat: Duration::from_millis(100),
            drain_time: Duration::from_secs(300),
            free_bytes_min: 0,
            flush_interval: Duration::from_secs(30),
            log_entries_kept: 1_000,
            log_bytes_kept: None,
            intake_bytes_per_second: 1 << 30,
            block_cache_bytes: 64 << 20,
            encryption: encryption::Options::off(),
            acts: watch::channel(Permission::UNLIMITED).1,
            observer: Arc::new(()),
        }
    }
}

/// Why a node cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory or its databases failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The data is at a feature level that this release does not support.
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    /// The data is too old to be encrypted.
    #[error(
        "encryption needs feature level 4, but the data of this node is at level {level}: start it without \
         [encryption], wait until it is ready, and stop it gracefully"
    )]
    NotFinalized {
        /// The feature level in effect.
        level: u32,
    },
    /// A shard failed to start.
    #[error("shard {shard}: {reason}")]
    Raft {
        /// The shard.
        shard: ShardId,
        /// The underlying error.
        reason: String,
    },
    /// A system call failed.
    #[error("a system call failed")]
    Runtime(#[from] io::Error),
}

/// A node's status.
#[derive(Debug, Clone)]
pub struct Status {
    /// Who leads each shard.
    pub shards: BTreeMap<ShardId, Leadership>,
    /// Why replicas on this node have stopped permanently or are being repaired, by shard.
    pub broken: BTreeMap<ShardId, String>,
    /// Why writes are stopped, if they are.
    pub writes_stopped: Option<String>,
    /// Whether the node has yet to join: to become a voter of every shard, unless there are more nodes than replicas.
    pub joining: bool,
    /// Why the last attempt to join has failed, while the node keeps trying.
    pub join_failure: Option<String>,
    /// Whether the node is draining: it accepts no new leadership.
    pub draining: bool,
    /// Number of starts of this node, including the current one.
    pub starts: u64,
    /// How far the majority's clock is ahead of this machine's, if a majority agrees.
    pub clock_offset_ms: Option<i64>,
    /// Why peers reject this process, if they do: for example, the node was removed, or another process runs with
    /// its id.
    pub refused: Option<String>,
    /// Number of log syncs since the start.
    pub log_syncs: u64,
    /// Bytes of applied state that are not flushed yet. After a crash, they are applied again.
    pub unflushed_bytes: u64,
    /// Size of the state database's table and blob files, in bytes.
    pub state_bytes: u64,
}

/// Keeps a node [starting](Node::is_starting), until it is dropped.
#[derive(Debug)]
pub struct ReadinessDelay {
    _receiver: watch::Receiver<()>,
}

/// A running node.
pub struct Node {
    groups: Groups,
    state: Arc<StateDb>,
    log: Arc<LogDb>,
    directory: Arc<Directory>,
    masters: Masters,
    keys: Option<Arc<Keys>>,
    pub(crate) service: Arc<Service>,
    links: Links,
    removal_reason: RemovalReason,
    join_failure: JoinFailure,
    measurements: Arc<MeasurementStore>,
    restored_at: Option<Timestamp>,
    /// Has a receiver for each [`ReadinessDelay`].
    starting: watch::Sender<()>,
    pub(crate) releases: Releases,
    pub(crate) quorums: Quorums,
    stopped: watch::Receiver<Option<Stop>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
    /// Raft runs on its own threads, so that no request handler delays a heartbeat. `None` once the node stops.
    runtime: Option<Runtime>,
}

impl Node {
    /// All shards of the cluster, whether or not this node has a replica.
    #[must_use]
    pub fn groups(&self) -> &Groups {
        &self.groups
    }

    /// The node's data directory.
    #[must_use]
    pub fn data_directory(&self) -> &Path {
        self.directory.path()
    }

    /// The node's keys, if it is encrypted.
    #[must_use]
    pub fn keys(&self) -> Option<&Keys> {
        self.keys.as_deref()
    }

    /// The data keys of its state and log, if it is encrypted.
    #[must_use]
    pub fn ring(&self) -> Option<&Arc<Ring>> {
        self.keys().map(Keys::ring)
    }

    /// Its master keys; none unless it is encrypted.
    #[must_use]
    pub fn masters(&self) -> &Masters {
        &self.masters
    }

    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    pub(crate) fn state(&self) -> Arc<StateDb> {
        Arc::clone(&self.state)
    }

    /// The identity stored in the data directory.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        self.directory.identity()
    }

    /// Whether the node has yet to join, or is repairing a replica. Meanwhile, its replicas may be
    /// empty.
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.directory.is_joining() || self.groups.values().any(|group| group.damage().is_some())
    }

    /// When the data directory was restored from a backup with a ledger, if it was. The cluster of the backup may have
    /// kept running until then.
    #[must_use]
    pub fn restored_at(&self) -> Option<Timestamp> {
        self.restored_at
    }

    /// Lets a layer above finish something before the node reports that it is ready.
    #[must_use]
    pub fn delay_readiness(&self) -> ReadinessDelay {
        ReadinessDelay { _receiver: self.starting.subscribe() }
    }

    /// Whether any [`ReadinessDelay`] is left.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        !self.starting.is_closed()
    }

    /// Waits until no [`ReadinessDelay`] is left.
    pub async fn until_started(&self) {
        self.starting.closed().await;
    }

    /// Completes once an error of the storage has outlasted its cause. Only a new process can write again then.
    pub fn until_stuck(&self) -> impl Future<Output = ()> + use<> {
        let mut stopped = self.stopped.clone();
        let is_stuck =
            |stop: &Option<Stop>| stop.as_ref().is_some_and(|stop| stop.severity == Severity::Stuck);
        async move {
            let has_ended = stopped.wait_for(is_stuck).await.is_err();
            if has_ended {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The node's current status.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            shards: self.groups.iter().map(|(shard, group)| (*shard, group.current_leadership())).collect(),
            broken: self.groups.iter().filter_map(|(shard, group)| Some((*shard, group.broken()?))).collect(),
            writes_stopped: self.stopped.borrow().as_ref().map(|stop| stop.reason.clone()),
            joining: self.directory.is_joining(),
            join_failure: self.join_failure.lock().clone(),
            draining: self.service.draining.load(Ordering::SeqCst),
            starts: self.directory.starts(),
            clock_offset_ms: self.service.clock.offset_ms(),
            refused: self.links.refused().or_else(|| self.removal_reason.lock().clone()),
            log_syncs: self.log.syncs(),
            unflushed_bytes: self.state.unflushed_bytes(),
            state_bytes: self.state.disk_bytes(),
        }
    }

    /// Properties of both databases, by property name.
    #[must_use]
    pub fn databases(&self) -> [(&'static str, Vec<(&'static str, u64)>); 2] {
        [("log", self.log.properties()), ("state", self.state.properties())]
    }

    /// The clock: this machine's, corrected if a majority of the nodes disagrees with it.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.service.clock) as Arc<dyn Clock>
    }

    /// The time between two heartbeats of a shard's leader.
    #[must_use]
    pub fn heartbeat(&self) -> Duration {
        self.links.heartbeat()
    }

    /// A handle for sending requests to the nodes of the region.
    #[must_use]
    pub fn peers(&self) -> Peers {
        Peers { service: Arc::clone(&self.service), links: self.links.clone() }
    }

    /// Sets the handler for requests sent with [`Peers::ask`].
    pub fn set_request_handler(
        &self,
        handler: impl Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    ) {
        *self.service.request_handler.write() = Some(Arc::new(handler));
    }

    /// Applies a membership change to every shard, through its leader. Safe to repeat. A node is
    /// [emptied](Node::remove_node) before it is removed.
    ///
    /// # Errors
    ///
    /// The change is refused, or does not finish in time.
    pub async fn change_members(&self, change: &Change) -> Result<(), ChangeError> {
        match change {
            Change::Remove { node } => self.remove_node(*node, true).await,
            Change::Add { .. } | Change::Update { .. } => members::change_all(&self.groups, change).await,
        }
    }

    /// Refuses further leadership and reports the node as draining. Keeps the leadership that it has.
    pub fn begin_draining(&self) {
        self.service.draining.store(true, Ordering::SeqCst);
    }

    /// Transfers away all leadership, and refuses it from now on. Returns within seconds: a shard whose calls take
    /// longer follows when they have ended.
    pub async fn drain(&self) {
        self.begin_draining();
        self.service.resigning.store(true, Ordering::SeqCst);
        let all = self.groups.values().map(|group| leadership::resign(group, &self.service));
        // By then, the task that balances leadership waits for the same calls.
        let _ = tokio::time::timeout(TRANSFER_TIMEOUT, futures_util::future::join_all(all)).await;
    }

    /// Accepts leadership again.
    pub fn undrain(&self) {
        self.service.draining.store(false, Ordering::SeqCst);
        self.service.resigning.store(false, Ordering::SeqCst);
    }

    /// Stops the shards and flushes the applied state.
    pub async fn stop(mut self) {
        for task in self.tasks.drain(..) {
            task.abort();
        }
        *self.service.request_handler.write() = None;
        *self.service.groups.write() = Groups::default();
        // A shard whose log is waiting for space on a full disk does not stop by itself.
        let stopping = self.groups.all_known().map(|group| async move {
            let shard = group.shard();
            match tokio::time::timeout(SHUTDOWN_TIMEOUT, group.raft().shutdown()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%shard, %error, "the shard did not stop cleanly"),
                Err(_) => tracing::warn!(%shard, "the shard did not stop in time"),
            }
        });
        futures_util::future::join_all(stopping).await;
        if let Some(keys) = &self.keys {
            keys.until_idle().await;
        }
        let (state, measurements) = (Arc::clone(&self.state), Arc::clone(&self.measurements));
        let flush = move || {
            let flushed = measurements.write_all().and_then(|()| state.flush());
            // Aborting its task has not ended a compaction, for which the process would wait.
            state.stop_reclaiming();
            flushed
        };
        match tokio::task::spawn_blocking(flush).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot flush the state; the log will be replayed at the next start")
            }
            Err(error) => tracing::error!(%error, "the flush panicked"),
        }
        self.groups = Groups::default();
        if let Some(runtime) = self.runtime.take()
            && tokio::task::spawn_blocking(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).await.is_err()
        {
            tracing::error!("the Raft runtime did not stop cleanly");
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for task in self.tasks.drain(..) {
            task.abort();
        }
        // The service holds groups, which keep the databases open.
        *self.service.groups.write() = Groups::default();
        // Nothing may use the databases while the process exits: the globals that they rely on are destroyed then.
        // Waiting for a runtime to stop is not allowed inside another runtime, hence the thread.
        if let Some(runtime) = self.runtime.take() {
            let stopped = std::thread::spawn(move || runtime.shutdown_timeout(SHUTDOWN_TIMEOUT)).join();
            if stopped.is_err() {
                tracing::error!("the Raft runtime did not stop cleanly");
            }
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("directory", &self.directory).finish_non_exhaustive()
    }
}
