//! Starts a replica: its state machine, its Raft instance, and the tasks that track leadership and batch commands.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ids::ShardId;
use machine::Read as _;
use openraft::{Config, SnapshotPolicy};
use storage::{Identity, ShardLog, StateDb};
use tokio::sync::{Semaphore, mpsc, watch};

use super::{
    batcher::{Batcher, ShardTime},
    chunks::WINDOW_CHUNKS,
    leadership,
    repair::{Damage, Repair},
};
use crate::{
    Clock, ClusterClock, Effects, Group, Leadership, NodeOptions,
    clock::Anchor,
    net::Links,
    raft::{Applied, Commits, LogStore, Network, Raft, SentParts, StateMachine},
};

/// Maximum number of commands queued per shard. Further ones are refused with a retry delay.
const PROPOSALS_LEN: usize = 8_192;
const TRANSFERS_LEN: usize = 4;

/// What the replicas on a node share.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) identity: Identity,
    pub(crate) options: NodeOptions,
    pub(crate) state: Arc<StateDb>,
    pub(crate) links: Links,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) anchor: Option<Anchor>,
    /// Why writes are stopped, if they are.
    pub(crate) stopped: watch::Receiver<Option<String>>,
}

pub(crate) type StartError = Box<dyn std::error::Error + Send + Sync>;

/// A replica can read its data, but must not run with it. Another copy would not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Halted(String);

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
) -> Result<(Raft, StateMachine), StartError> {
    let Host { identity, options, state, .. } = host;
    let (ids, observer) = ((identity.cluster, network.shard), Arc::clone(&options.observer));
    let is_unreadable = damage.is_some_and(|damage| damage.is_unreadable);
    let machine = if is_unreadable {
        state.drop_buffer(network.shard);
        StateMachine::starting_at(Arc::clone(state), ids, effects, observer, Applied::default())
    } else {
        check_rows(state, network.shard)?;
        StateMachine::with_observer(Arc::clone(state), ids, effects, observer)?
    };
    let known_end = log.last_index().ok().flatten().max(damage.and_then(|damage| damage.log_end));
    let machine = machine.with_first_new(identity.node, known_end.map_or(0, |end| end + 1));
    let config = raft_config(options.heartbeat, (options.log_entries_kept, options.log_bytes_kept));
    let config = Config { enable_elect: damage.is_none(), ..config };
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
    // A founder that has lost its replica must not found the shard a second time.
    if !identity.joined && !is_initialized && damage.is_none() {
        let members = BTreeMap::from([(identity.node.0, options.member.clone())]);
        raft.initialize(members).await.map_err(|error| Halted(error.to_string()))?;
    }
    Ok((raft, machine))
}

impl Group {
    /// Starts the replica of a shard. Its tasks run on the caller's runtime. With `damage`, it takes no part in the
    /// shard until [`super::repair`] allows that.
    pub(crate) async fn start(
        shard: ShardId,
        log: ShardLog,
        host: Host,
        damage: Option<Damage>,
    ) -> Result<Self, StartError> {
        let (effects, log_store) = (Effects::new(), LogStore::new(log.clone()));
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
            start_raft((network, log_store), (&host, effects.clone()), damage.as_ref()).await?;
        let Host { identity, options, state, links, clock, anchor, stopped } = host;
        let (cluster, node) = (identity.cluster, identity.node);

        let (leadership_sender, leadership) = watch::channel(Leadership::Elsewhere { leader: None });
        let permission = (options.acts.clone(), Arc::clone(&clock) as Arc<dyn Clock>);
        let replica = (raft.clone(), machine.clone());
        tokio::spawn(leadership::follow(node, replica, links.clone(), permission, leadership_sender));

        let (proposals, queued_proposals) = mpsc::channel(PROPOSALS_LEN);
        let (transfers, queued_transfers) = mpsc::channel(TRANSFERS_LEN);
        let time = ShardTime::default();
        let batcher = Batcher {
            cluster,
            shard,
            raft: raft.clone(),
            heartbeat: options.heartbeat,
            state: Arc::clone(&state),
            clock: Arc::clone(&clock),
            anchor,
            leadership: leadership.clone(),
            time: time.clone(),
            acts: options.acts.clone(),
            observer: options.observer,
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

        let group = Self {
            shard,
            raft,
            machine,
            log,
            links,
            proposals,
            transfers,
            calls: watch::Sender::default(),
            drain_time: options.drain_time,
            chunk_window: Arc::new(Semaphore::new(WINDOW_CHUNKS)),
            leadership,
            rounds: Arc::default(),
            predecessors: Arc::new(super::Predecessors::new().into()),
            commits,
            suspicion: Arc::default(),
            effects,
            state,
            stopped,
            acts: options.acts,
            clock,
            time,
            last_check: Arc::default(),
            copies: options.log_bytes_kept.map(|_| Arc::default()),
            sent_parts,
            repair: damage.map(|damage| Arc::new(Repair::new(damage))),
        };
        tokio::spawn(group.clone().replace_dead_leaders());
        Ok(group)
    }
}

/// Overrides openraft's defaults that are dangerous, or unsuited to many shards.
fn raft_config(heartbeat: Duration, (entries_kept, bytes_kept): (u64, Option<u64>)) -> Config {
    let heartbeat = u64::try_from(heartbeat.as_millis()).unwrap_or(u64::MAX);
    Config {
        cluster_name: "orchestra".into(),
        heartbeat_interval: heartbeat,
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
