//! A replica: its state machine, its Raft instance, and the task that batches its commands.
//!
//! Every group has one. It is empty and idle while the node is no member of the shard, so a leader can make the node a
//! learner at any time. A replica that has moved away is [replaced](super::retire) by an empty one.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use ids::ShardId;
use machine::Read as _;
use openraft::{Config, SnapshotPolicy, async_runtime::watch::WatchReceiver as _};
use storage::{Directory, LogDb, ShardLog, StateDb};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    batcher::{Batcher, Proposal, ShardTime, TransferRequest},
    heartbeats, leadership,
    repair::{Damage, Repair},
};
use crate::{
    ClusterClock, Effects, Layout, Leadership, Member, NodeOptions,
    clock::Anchor,
    groups::CATALOG,
    net::Links,
    node::stop::Stop,
    raft::{Applied, Commits, LogId, LogStore, Network, Raft, SentParts, StateMachine, records},
};

/// Maximum number of commands queued per shard. Further ones are refused with a retry delay.
const PROPOSALS_LEN: usize = 8_192;
const TRANSFERS_LEN: usize = 4;

/// What the replicas on a node share.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) directory: Arc<Directory>,
    pub(crate) options: NodeOptions,
    pub(crate) log: Arc<LogDb>,
    pub(crate) state: Arc<StateDb>,
    pub(crate) links: Links,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) anchor: Option<Anchor>,
    /// From when the heartbeats of all shards are timed.
    pub(crate) first_heartbeat: Instant,
    /// Why writes are stopped, if they are.
    pub(crate) stopped: watch::Receiver<Option<Stop>>,
    /// Whether the cluster has a [`Layout`], without which every node hosts every shard.
    pub(crate) has_layout: watch::Sender<bool>,
    /// Makes the node ask its peers for their reports at once.
    pub(crate) hurry: watch::Sender<()>,
}

impl Host {
    /// The committed entry at which the last replica of a shard was deleted here.
    pub(crate) fn tombstone(&self, shard: ShardId) -> Result<Option<LogId>, Halted> {
        let halted = |error: &dyn std::error::Error| Halted(format!("its tombstone is unreadable: {error}"));
        let stored = self.directory.tombstone(shard).map_err(|error| halted(&error))?;
        stored.map(|bytes| records::open_log_id(&bytes)).transpose().map_err(|error| halted(&error))
    }
}

pub(crate) type StartError = Box<dyn std::error::Error + Send + Sync>;

/// A replica can read its data, but must not run with it. Another copy would not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Halted(String);

/// The parts of a group that its replicas use, one after another.
pub(super) struct Lasting {
    pub(super) shard: ShardId,
    pub(super) effects: Effects,
    pub(super) leadership: watch::Receiver<Leadership>,
    pub(super) time: ShardTime,
}

/// This node's copy of a shard.
pub(crate) struct Replica {
    pub(crate) raft: Raft,
    pub(super) machine: StateMachine,
    pub(super) log: ShardLog,
    pub(super) proposals: mpsc::Sender<Proposal>,
    pub(super) transfers: mpsc::Sender<TransferRequest>,
    pub(super) commits: Commits,
    pub(super) sent_parts: SentParts,
    /// If the replica was damaged when the node started.
    pub(super) repair: Option<Repair>,
    /// See [`super::retire`].
    pub(super) tombstone: Option<LogId>,
    /// Whether it was stopped in order to be replaced.
    pub(super) is_retiring: AtomicBool,
}

impl Replica {
    /// Starts a replica, whose tasks run on the caller's runtime. With `damage`, it takes no part in the shard until
    /// [`super::repair`] allows that.
    pub(super) async fn start(
        lasting: Lasting,
        host: &Host,
        damage: Option<Damage>,
    ) -> Result<Self, StartError> {
        let Lasting { shard, effects, leadership, time } = lasting;
        let is_unreadable = damage.as_ref().is_some_and(|damage| damage.is_unreadable);
        let log = if is_unreadable { host.log.unchecked_shard(shard)? } else { host.log.shard(shard)? };
        let (log_store, tombstone) = (LogStore::new(log.clone()), host.tombstone(shard)?);
        // A standby reads from any replica, so none may lag.
        let (commits, sent_parts) =
            (Commits::new(host.options.log_bytes_kept.is_none()), SentParts::default());
        let network = Network {
            shard,
            links: host.links.clone(),
            state: Arc::clone(&host.state),
            first: log_store.first(),
            commits: commits.clone(),
            sent_parts: Arc::clone(&sent_parts),
        };
        let (raft, machine) =
            start_raft((network, log_store), (host, effects), damage.as_ref(), tombstone).await?;
        tokio::spawn(heartbeats::send(raft.clone(), host.first_heartbeat, host.options.heartbeat));
        let (proposals, queued_proposals) = mpsc::channel(PROPOSALS_LEN);
        let (transfers, queued_transfers) = mpsc::channel(TRANSFERS_LEN);
        let identity = host.directory.identity();
        let batcher = Batcher {
            cluster: identity.cluster,
            shard,
            is_appended: shard.0 >= identity.shards,
            raft: raft.clone(),
            heartbeat: host.options.heartbeat,
            state: Arc::clone(&host.state),
            clock: Arc::clone(&host.clock),
            anchor: host.anchor.clone(),
            leadership,
            time,
            acts: host.options.acts.clone(),
            observer: Arc::clone(&host.options.observer),
        };
        let (batching, batched) =
            (tokio::spawn(batcher.run(queued_proposals, queued_transfers)), raft.clone());
        tokio::spawn(async move {
            // Without its batcher, a leader would keep its leadership and refuse every command.
            if batching.await.is_err_and(|error| error.is_panic()) {
                tracing::error!(%shard, "the batcher panicked; stopping this replica");
                // Raft may have stopped already.
                let _ = batched.shutdown().await;
            }
        });
        let (repair, is_retiring) = (damage.map(Repair::new), AtomicBool::new(false));
        Ok(Self {
            raft,
            machine,
            log,
            proposals,
            transfers,
            commits,
            sent_parts,
            repair,
            tombstone,
            is_retiring,
        })
    }

    /// Whether it may ask for votes. Its own vote must not count while it has less than a deleted replica had.
    pub(super) fn may_campaign(&self) -> bool {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        self.damage().is_none() && applied >= self.tombstone
    }
}

/// Reads the rows without which a replica can apply nothing.
fn check_rows(state: &StateDb, shard: ShardId) -> Result<(), storage::Error> {
    let rows = state.latest(shard);
    let _ = rows.shard();
    rows.check()?;
    state.digest(shard).map(|_| ())
}

/// Starts Raft, which replays the log. An unreadable replica starts as an empty one, and its data stays as it is.
async fn start_raft(
    (network, log): (Network, LogStore),
    (host, effects): (&Host, Effects),
    damage: Option<&Damage>,
    tombstone: Option<LogId>,
) -> Result<(Raft, StateMachine), StartError> {
    let (Host { options, state, .. }, identity, shard) = (host, host.directory.identity(), network.shard);
    let (ids, observer) = ((identity.cluster, shard), Arc::clone(&options.observer));
    let is_unreadable = damage.is_some_and(|damage| damage.is_unreadable);
    let machine = if is_unreadable {
        state.drop_buffer(shard);
        StateMachine::starting_at(Arc::clone(state), ids, effects, observer, Applied::default())
    } else {
        check_rows(state, shard)?;
        StateMachine::with_observer(Arc::clone(state), ids, effects, observer)?
    };
    let known_end = log.last_index().ok().flatten().max(damage.and_then(|damage| damage.log_end));
    let known_end = known_end.max(tombstone.map(|id| id.index()));
    let machine = machine.with_first_new(identity.node, known_end.map_or(0, |end| end + 1));
    let config = raft_config(options.heartbeat, (options.log_entries_kept, options.log_bytes_kept));
    let config = Config { enable_elect: damage.is_none() && tombstone.is_none(), ..config };
    let config = Arc::new(config.validate().map_err(|error| Halted(error.to_string()))?);
    log.set_hidden(is_unreadable);
    let raft = match Raft::new(identity.node.0, config, network, log.clone(), machine.clone()).await {
        Ok(raft) => raft,
        Err(error) => {
            return Err(match machine.broken() {
                Some(reason) => Halted(reason).into(),
                None => error.into(),
            });
        }
    };
    // Once this returns, Raft's metrics (such as the term) reflect what it has read from disk.
    let is_initialized = raft.is_initialized().await.map_err(|error| Halted(error.to_string()))?;
    log.set_hidden(false);
    // A founder that has lost or deleted its replica must not found the shard a second time.
    let is_unborn = !is_initialized && damage.is_none() && tombstone.is_none();
    if !identity.joined && shard.0 < identity.shards && is_unborn {
        let placement = options.placement.as_ref().filter(|_| shard == CATALOG);
        let layout = placement.map(|placement| Box::new(Layout::new(placement.replicas, identity.shards)));
        let members = BTreeMap::from([(identity.node.0, Member { layout, ..options.member.clone() })]);
        raft.initialize(members).await.map_err(|error| Halted(error.to_string()))?;
    }
    Ok((raft, machine))
}

/// Overrides openraft's defaults that are dangerous, or unsuited to many shards.
fn raft_config(heartbeat: Duration, (entries_kept, bytes_kept): (u64, Option<u64>)) -> Config {
    let heartbeat = u64::try_from(heartbeat.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "orchestra".into(),
        heartbeat_interval: heartbeat,
        // `heartbeats::send` is the timer.
        enable_tick: false,
        // A follower waits for the maximum, then for a random time between the two, before it asks for votes.
        election_timeout_min: 3 * heartbeat,
        election_timeout_max: u64::from(leadership::LEASE_HEARTBEATS) * heartbeat,
        install_snapshot_timeout: 10_000,
        max_payload_entries: 256,
        snapshot_policy: SnapshotPolicy::Never,
        // With a number of bytes to keep, `disk::flush_loop` purges the log.
        max_in_snapshot_log_to_keep: if bytes_kept.is_some() { u64::MAX } else { entries_kept },
        purge_batch_size: entries_kept.clamp(1, 1_024),
        // Peers reject a node that lost its disk but kept its id. Should one get through, the leader must send it
        // what it lacks instead of failing.
        allow_log_reversion: Some(true),
        enable_pre_vote: Some(true),
        // A restarted leader may have stale state: it must first win an election and apply its log.
        enable_leader_restore: Some(false),
        // Without a quorum, a leader pauses its heartbeats for this long at a time: they could otherwise keep a
        // connected quorum from electing a new leader forever. Must be at least the leader lease plus the maximum
        // election timeout.
        quorum_loss_probe_interval: Some(15 * heartbeat),
        ..Config::default()
    }
}
