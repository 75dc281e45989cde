//! Starts a node: opens its databases, starts its shards and background tasks.

use std::{
    collections::BTreeMap,
    net::TcpListener,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use ids::ShardId;
use machine::Read as _;
use openraft::{Config, SnapshotPolicy};
use parking_lot::RwLock;
use storage::{Directory, LogDb, LogOptions, StateDb, StateOptions};
use tokio::sync::{mpsc, watch};

use super::{Error, Node, NodeOptions};
use crate::{
    Clock, ClusterClock, Effects, Group, Leadership,
    clock::Anchor,
    group::{
        batcher::{Batcher, ShardTime},
        consistency, leadership,
    },
    members::{self, Change},
    mutants::{self, Mutant},
    net::{self, CallerIdentity, Links, Service, Start, Starts, Throttle},
    node::{
        disk::{self, Watcher},
        observer::MeasurementStore,
        probe::{self, RemovalReason},
        quorum::Quorums,
    },
    raft::{LogStore, Network, Raft, StateMachine},
    versions::{self, Releases},
};

/// Maximum number of commands queued per shard. Further ones are refused with a retry delay.
const PROPOSALS_LEN: usize = 8_192;
const TRANSFERS_LEN: usize = 4;
/// How often a node checks that the cluster has its current name and addresses.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// Opens the directory, starts its shards, and listens for peers. A new directory becomes a single-node
    /// cluster, unless its identity says that it joins an existing one.
    ///
    /// # Errors
    ///
    /// The directory is in use, foreign, corrupt, or of a newer release, or a system call fails.
    pub async fn start(
        options: NodeOptions,
        listener: TcpListener,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let clock = Arc::new(ClusterClock::new(clock));
        let directory = Directory::open(&options.path, &options.identity)?;
        let identity = directory.identity().clone();
        let log_options = LogOptions {
            tail_bytes: 16 << 20,
            queue_len: 1024,
            batch_bytes: 8 << 20,
            sync: !mutants::is_on(Mutant::SkipFsync),
        };
        let log = Arc::new(LogDb::open(&options.path.join("log"), log_options)?);
        let state_options =
            StateOptions { block_cache_bytes: options.block_cache_bytes, cached_rows: 32_768 };
        let state = Arc::new(StateDb::open(&options.path.join("state"), state_options)?);
        for shard in (0..identity.shards).map(ShardId) {
            versions::check(state.latest(shard).shard().machine_version)?;
        }
        options.observer.restore(state.node_metadata()?);
        let anchor = disk::read_anchor(&options.path, clock.as_ref());
        let (stop, stopped) = watch::channel(None);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("raft")
            .enable_all()
            .build()?;
        let start = Start { count: directory.starts(), nonce: rand::random() };
        let me = CallerIdentity { cluster: identity.cluster, node: identity.node, start };
        let links =
            Links::new(me, runtime.handle().clone(), options.tls.clone(), &options.moved, options.heartbeat);
        let service = Arc::new(Service {
            identity: identity.clone(),
            state: Arc::clone(&state),
            groups: RwLock::default(),
            draining: AtomicBool::new(false),
            resigning: AtomicBool::new(false),
            stopped: stopped.clone(),
            request_handler: RwLock::default(),
            starts: Starts::open(options.path.join("met")),
            intake: Throttle::new(options.intake_bytes_per_second),
            clock: Arc::clone(&clock),
            observer: Arc::clone(&options.observer),
        });
        let measurements =
            MeasurementStore::new(Arc::clone(&options.observer), Arc::clone(&state), Arc::clone(&clock));
        let measurements = Arc::new(measurements);
        let mut node = Self {
            groups: BTreeMap::new(),
            state,
            log,
            directory: Arc::new(directory),
            service,
            links: links.clone(),
            removal_reason: RemovalReason::default(),
            observer: Arc::clone(&options.observer),
            measurements,
            releases: Releases::default(),
            quorums: Quorums::default(),
            stopped,
            tasks: Vec::new(),
            runtime: Some(runtime),
        };
        for shard in (0..identity.shards).map(ShardId) {
            let group = node.start_group(shard, &options, &links, &clock, anchor.clone()).await?;
            node.groups.insert(shard, group);
        }
        node.service.groups.write().clone_from(&node.groups);
        if let Some(tls) = &options.tls {
            node.tasks.push(tokio::spawn(tls.clone().watch()));
        }
        node.listen(listener)?;
        let watcher = Watcher {
            path: options.path.clone(),
            free_bytes_min: options.free_bytes_min,
            flush_interval: options.flush_interval,
            log_entries_kept: options.log_entries_kept,
            log_bytes_kept: options.log_bytes_kept,
            groups: node.groups.clone(),
            log: Arc::clone(&node.log),
            state: Arc::clone(&node.state),
        };
        node.tasks.push(tokio::spawn(disk::watch(watcher.clone(), node.clock(), stop)));
        node.tasks.push(tokio::spawn(disk::flush_loop(watcher)));
        let probes = probe::run(
            node.groups.clone(),
            links.clone(),
            Arc::clone(&node.removal_reason),
            (Arc::clone(&node.releases), node.quorums.clone()),
            (Arc::clone(&clock), Arc::clone(&options.observer)),
        );
        node.tasks.push(tokio::spawn(probes));
        node.tasks.push(tokio::spawn(Arc::clone(&node.measurements).run()));
        node.tasks.push(tokio::spawn(leadership::balance(identity.node, Arc::clone(&node.service))));
        node.tasks.push(tokio::spawn(versions::activate_newest(node.groups.clone())));
        node.tasks.push(tokio::spawn(consistency::watch(Arc::clone(&node.service))));
        node.tasks.push(tokio::spawn(node.keep_membership(options)));
        Ok(node)
    }

    async fn start_group(
        &self,
        shard: ShardId,
        options: &NodeOptions,
        links: &Links,
        clock: &Arc<ClusterClock>,
        anchor: Option<Anchor>,
    ) -> Result<Group, Error> {
        let identity = self.directory.identity();
        let (cluster, node, founder) = (identity.cluster, identity.node, !identity.joined);
        let fail = |reason: &dyn std::fmt::Display| Error::Raft { shard, reason: reason.to_string() };
        let effects = Effects::new();
        let observer = Arc::clone(&self.observer);
        let machine =
            StateMachine::with_observer(Arc::clone(&self.state), (cluster, shard), effects.clone(), observer)
                .map_err(|error| fail(&error))?;
        let log = self.log.shard(shard)?;
        let log_store = LogStore::new(log.clone());
        disk::check_log_end(&options.path, shard, &log_store)?;
        let (proposals, receiver) = mpsc::channel(PROPOSALS_LEN);
        let (transfers, transfer_requests) = mpsc::channel(TRANSFERS_LEN);
        let (leadership_sender, leadership) = watch::channel(Leadership::Elsewhere { leader: None });
        let batcher_state = Arc::clone(&self.state);
        let (member, raft_machine, follow_machine) =
            (options.member.clone(), machine.clone(), machine.clone());
        let (clock, time) = (Arc::clone(clock), ShardTime::default());
        let (batcher_clock, batcher_time) = (Arc::clone(&clock), time.clone());
        let batcher_observer = Arc::clone(&self.observer);
        let (batcher_leadership, first) = (leadership.clone(), log_store.first());
        let network = Network { shard, links: links.clone(), state: Arc::clone(&self.state), first };
        let (follow_links, acts) = (links.clone(), options.acts.clone());
        let follow_clock = Arc::clone(&clock) as Arc<dyn Clock>;
        let config = raft_config(options.heartbeat, (options.log_entries_kept, options.log_bytes_kept));
        let start = async move {
            let config = Arc::new(config.validate().map_err(|error| error.to_string())?);
            let raft = Raft::new(node.0, config, network, log_store, raft_machine)
                .await
                .map_err(|error| error.to_string())?;
            // Once this returns, Raft's metrics (such as the term) reflect what it has read from disk.
            let is_initialized = raft.is_initialized().await.map_err(|error| error.to_string())?;
            if founder && !is_initialized {
                let members = BTreeMap::from([(node.0, member)]);
                raft.initialize(members).await.map_err(|error| error.to_string())?;
            }
            let followed = (raft.clone(), follow_machine);
            let follow = leadership::follow(
                node,
                followed,
                follow_links,
                (acts.clone(), follow_clock),
                leadership_sender,
            );
            tokio::spawn(follow);
            let batcher = Batcher {
                cluster,
                shard,
                raft: raft.clone(),
                state: batcher_state,
                clock: batcher_clock,
                anchor,
                leadership: batcher_leadership,
                time: batcher_time,
                acts,
                observer: batcher_observer,
            };
            tokio::spawn(batcher.run(receiver, transfer_requests));
            Ok::<_, String>(raft)
        };
        let Some(runtime) = self.runtime.as_ref() else { return Err(fail(&"the node is stopping")) };
        let raft = runtime.spawn(start).await.map_err(|error| fail(&error))?.map_err(|error| fail(&error))?;
        Ok(Group {
            shard,
            raft,
            machine,
            log,
            links: links.clone(),
            proposals,
            transfers,
            leadership,
            rounds: Arc::default(),
            effects,
            state: Arc::clone(&self.state),
            stopped: self.stopped.clone(),
            acts: options.acts.clone(),
            clock,
            time,
            last_check: Arc::default(),
            copies: options.log_bytes_kept.map(|_| Arc::default()),
        })
    }

    fn listen(&self, listener: TcpListener) -> Result<(), Error> {
        let Some(runtime) = self.runtime.as_ref() else { return Ok(()) };
        listener.set_nonblocking(true)?;
        let _guard = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let (service, tls) = (Arc::clone(&self.service), self.links.tls().cloned());
        runtime.spawn(async move {
            if let Err(error) = net::serve(listener, service, tls).await {
                tracing::error!(%error, "the server for peers has stopped");
            }
        });
        Ok(())
    }

    /// Joins the cluster if the node is not a member yet, then keeps its name and addresses in the cluster up to
    /// date.
    fn keep_membership(&self, options: NodeOptions) -> impl Future<Output = ()> + use<> {
        let (directory, groups) = (Arc::clone(&self.directory), self.groups.clone());
        async move {
            let node = directory.identity().node;
            if directory.is_joining() {
                members::join::join_cluster(&groups, &options.join, node, &options.member).await;
                match directory.finish_joining() {
                    Ok(()) => tracing::info!(%node, "joined the cluster"),
                    Err(error) => {
                        tracing::error!(%error, "cannot record that this node has joined the cluster")
                    }
                }
            }
            let update = Change::Update { node, member: options.member };
            let mut tick = tokio::time::interval(UPDATE_INTERVAL);
            loop {
                tick.tick().await;
                if let Err(error) = members::change_all(&groups, &update).await {
                    tracing::warn!(%error, "cannot publish this node's addresses to the cluster; retrying");
                }
            }
        }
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
        election_timeout_max: 5 * heartbeat,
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
