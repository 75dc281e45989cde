//! Starts a node: opens its databases, starts its shards and background tasks.

use std::{
    net::TcpListener,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ids::{ShardId, Timestamp};
use keyring::Ring;
use machine::Read as _;
use parking_lot::RwLock;
use storage::{Directory, LogDb, LogOptions, StateDb, StateOptions};
use tokio::{sync::watch, time::Instant};

use super::{Error, Node, NodeOptions, RESTORED_KEY};
use crate::{
    Clock, ClusterClock, Groups,
    encryption::{self, Rewriter},
    group::{
        consistency, leadership,
        members::{self, Change},
        replica::Host,
    },
    mutants::{self, Mutant},
    net::{self, CallerIdentity, Links, Service, Start, Starts, Throttle},
    node::{
        disk::{self, Watcher},
        join, keeper, membership,
        observer::MeasurementStore,
        probe::{self, RemovalReason},
        quorum::Quorums,
        stop::Stop,
        writability,
    },
    placement::{
        planner::Planner,
        reports::{self, Reports},
    },
    scheduling,
    versions::{self, Releases},
};

/// How often a node checks that the cluster has its current name and addresses.
const UPDATE_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the log and the state. The shards share what these keep in memory.
fn open_databases(
    options: &NodeOptions,
    shards: u16,
    ring: Option<Arc<Ring>>,
) -> Result<(Arc<LogDb>, Arc<StateDb>), Error> {
    let share = |of_node: usize| of_node / usize::from(shards).clamp(4, 32);
    let log_options = LogOptions {
        tail_bytes: share(64 << 20),
        queue_len: 1024,
        batch_bytes: 8 << 20,
        sync: !mutants::is_on(Mutant::SkipFsync),
    };
    let log = Arc::new(LogDb::open_with(&options.path.join("log"), log_options, ring.clone())?);
    let state_options = StateOptions {
        block_cache_bytes: options.block_cache_bytes,
        cached_rows: share(1 << 18).min(32_768),
    };
    let state = Arc::new(StateDb::open_with(&options.path.join("state"), state_options, ring)?);
    for shard in (0..shards).map(ShardId) {
        versions::check(state.latest(shard).shard().machine_version)?;
    }
    Ok((log, state))
}

impl Node {
    /// Opens the directory, starts its shards, and listens for peers. A new directory becomes a single-node
    /// cluster, unless its identity says that it joins an existing one.
    ///
    /// # Errors
    ///
    /// The directory is in use, foreign, corrupt, or of a newer release, its master key is missing, or a system call
    /// fails.
    pub async fn start(
        options: NodeOptions,
        listener: TcpListener,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Error> {
        let clock = Arc::new(ClusterClock::new(clock));
        let directory = Arc::new(Directory::open(&options.path, &options.identity)?);
        let identity = directory.identity().clone();
        let masters = options.encryption.masters.clone();
        let keys =
            Box::pin(encryption::unlock(&directory, &masters, encryption::seconds(clock.as_ref()))).await?;
        let ring = keys.as_ref().map(|keys| Arc::clone(keys.ring()));
        let (log, state) = open_databases(&options, identity.shards, ring)?;
        let mut metadata = state.node_metadata()?;
        let restored = metadata.extract_if(.., |entry| entry.key == RESTORED_KEY).next();
        let restored_at = restored.and_then(|entry| Some(u64::from_be_bytes(*entry.value?.first_chunk()?)));
        options.observer.restore(metadata);
        let anchor = disk::read_anchor(&options.path, clock.as_ref());
        let (stop, stopped) = watch::channel(None);
        let runtime = scheduling::runtime().worker_threads(2).thread_name("raft").build()?;
        let start = Start { count: directory.starts(), nonce: rand::random() };
        let me = CallerIdentity { cluster: identity.cluster, node: identity.node, start };
        let links =
            Links::new(me, runtime.handle().clone(), options.tls.clone(), &options.moved, options.heartbeat);
        let service = Arc::new(Service {
            identity: identity.clone(),
            state: Arc::clone(&state),
            groups: RwLock::default(),
            reports: Reports::new(&options, identity.shards),
            is_joining: AtomicBool::new(directory.is_joining()),
            places_replicas: options.placement.is_some(),
            draining: AtomicBool::new(false),
            resigning: AtomicBool::new(false),
            stopped: stopped.clone(),
            request_handler: RwLock::default(),
            command_gate: RwLock::default(),
            starts: Starts::open(options.path.join("met")),
            roster: RwLock::default(),
            tls: options.tls.clone(),
            intake: Throttle::new(options.intake_bytes_per_second),
            clock: Arc::clone(&clock),
            observer: Arc::clone(&options.observer),
        });
        let measurements =
            MeasurementStore::new(Arc::clone(&options.observer), Arc::clone(&state), Arc::clone(&clock));
        let measurements = Arc::new(measurements);
        let host = Host {
            directory: Arc::clone(&directory),
            options: options.clone(),
            log: Arc::clone(&log),
            has_layout: watch::Sender::new(false),
            first_heartbeat: Instant::now(),
            hurry: service.reports.hurry.clone(),
            state: Arc::clone(&state),
            links: links.clone(),
            clock,
            anchor,
            stopped: stopped.clone(),
        };
        let mut node = Self {
            groups: Groups::default(),
            state,
            log,
            directory,
            masters,
            keys,
            service,
            links,
            removal_reason: RemovalReason::default(),
            join_failure: Arc::default(),
            measurements,
            restored_at: restored_at.map(Timestamp),
            starting: watch::Sender::new(()),
            releases: Releases::default(),
            quorums: Quorums::default(),
            stopped,
            tasks: Vec::new(),
            runtime: Some(runtime),
        };
        node.start_groups(&host).await?;
        node.service.groups.write().clone_from(&node.groups);
        node.listen(listener)?;
        node.spawn_placement_tasks(host);
        node.spawn_tasks(options, stop);
        Ok(node)
    }

    fn spawn_placement_tasks(&mut self, host: Host) {
        let (runtime, service) = (self.links.runtime(), || Arc::clone(&self.service));
        let mut tasks = vec![
            runtime.spawn(reports::measure(service(), host.options.path.clone())),
            runtime.spawn(reports::collect(service(), self.links.clone())),
        ];
        if let Some(placement) = &host.options.placement {
            tasks.push(runtime.spawn(Planner::new(service(), self.links.clone(), placement.replicas).run()));
        }
        tasks.push(runtime.spawn(keeper::keep(service(), host)));
        self.tasks.extend(tasks);
    }

    /// Starts the background tasks. `stop` publishes why writes are stopped.
    fn spawn_tasks(&mut self, options: NodeOptions, stop: watch::Sender<Option<Stop>>) {
        if let Some(tls) = &options.tls {
            self.tasks.push(tokio::spawn(tls.clone().watch()));
        }
        if let Some(keys) = self.keys.clone() {
            let rewriter = Rewriter {
                keys,
                options: options.encryption.clone(),
                path: options.path.clone(),
                free_bytes_min: options.free_bytes_min,
                state: Arc::clone(&self.state),
                log: Arc::clone(&self.log),
                clock: self.clock(),
            };
            self.tasks.push(tokio::spawn(rewriter.run()));
        }
        let watcher = Watcher {
            path: options.path.clone(),
            free_bytes_min: options.free_bytes_min,
            flush_interval: options.flush_interval,
            log_entries_kept: options.log_entries_kept,
            log_bytes_kept: options.log_bytes_kept,
            groups: self.groups.clone(),
            log: Arc::clone(&self.log),
            state: Arc::clone(&self.state),
            stopped: self.stopped.clone(),
            flush_error: Arc::default(),
        };
        self.tasks.push(tokio::spawn(writability::watch(watcher.clone(), stop)));
        self.tasks.push(tokio::spawn(disk::record_loop(watcher.clone(), self.clock())));
        self.tasks.push(tokio::spawn(disk::reclaim_loop(watcher.clone())));
        self.tasks.push(tokio::spawn(disk::flush_loop(watcher)));
        let probes = probe::run(
            self.groups.clone(),
            self.links.clone(),
            Arc::clone(&self.removal_reason),
            (Arc::clone(&self.releases), self.quorums.clone()),
            (Arc::clone(&self.service.clock), Arc::clone(&options.observer)),
        );
        self.tasks.push(tokio::spawn(probes));
        self.tasks.push(tokio::spawn(Arc::clone(&self.measurements).run()));
        self.tasks.push(tokio::spawn(leadership::balance(self.identity().node, Arc::clone(&self.service))));
        self.tasks.push(tokio::spawn(versions::activate_newest(self.groups.clone())));
        self.tasks.push(tokio::spawn(consistency::watch(Arc::clone(&self.service))));
        self.tasks.push(tokio::spawn(self.keep_membership(options)));
        self.tasks.push(tokio::spawn(membership::finish_removals(self.groups.clone())));
        for group in self.groups.all_known().filter(|group| group.damage().is_some()) {
            self.tasks
                .push(tokio::spawn(group.clone().repair(self.groups.clone(), Arc::clone(&self.directory))));
        }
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
        let (directory, groups, links) =
            (Arc::clone(&self.directory), self.groups.clone(), self.links.clone());
        let (failure, service) = (Arc::clone(&self.join_failure), Arc::clone(&self.service));
        async move {
            let node = directory.identity().node;
            if directory.is_joining() {
                let seeds = || {
                    let mut seeds = service.roster.read().clone();
                    let more: Vec<_> =
                        options.join.iter().filter(|seed| !seeds.contains(seed)).cloned().collect();
                    seeds.extend(more);
                    seeds
                };
                join::join_cluster(&groups, &links, seeds, &options.member, &failure).await;
                *failure.lock() = None;
                service.is_joining.store(false, Ordering::SeqCst);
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
