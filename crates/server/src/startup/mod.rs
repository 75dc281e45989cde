//! Builds a running node from a configuration, and stops it.

mod access;
mod audit;
mod credentials;
mod healing;
mod identity;
mod listeners;
mod parts;
mod preflight;
mod region;
mod rejoin;
mod reload;
mod requests;
mod roster;
mod survey;
mod upgrade;
mod upkeep;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use consensus::{Group, Leadership, Node};
use edge::{
    accept::Gate,
    listeners::{listen, serve_http},
};
use futures_util::FutureExt as _;
use gateway::{Gateway, http};
use providers::{Redactor, simulated};
use service::SkippingClock;
use telemetry::{Logs, Metrics, ModelObserver, NodeObserver, SlaTasks, alerts::Notifier};
use tls::Tls;
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

pub use self::preflight::preflight;
use self::{
    access::Access,
    identity::{identify, node_options},
    listeners::{listen_quic, serve_grpc},
    parts::Foundation,
};
use crate::{Config, doctor::Doctor, error::StartError, vendors};

/// How long connections get to close once work has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it may take to record what the calls that are broken off have used.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that stops waits for the witness, which may be stopping too.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a start waits for the first ticks, which need a quorum.
const FIRST_TICK_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node.
pub struct Server {
    gateway: Arc<Gateway>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
    /// Listeners on the shards. Aborted once `tasks` have ended.
    listeners: Vec<JoinHandle<()>>,
    sla_tasks: SlaTasks,
    /// See [`Server::restart`].
    restart: CancellationToken,
    vendor: Option<simulated::Server>,
    http: SocketAddr,
    grpc: SocketAddr,
}

impl Server {
    /// Starts a node, and waits until its shards have leaders or it needs a [`Server::restart`].
    ///
    /// `redactor` learns every secret that the node reads. A node may wait for its peers indefinitely; if `cancel` is
    /// cancelled meanwhile, the node stops gracefully and the result is `None`. `on_wait` is called whenever such a
    /// wait begins, with what it is for.
    ///
    /// # Errors
    ///
    /// The configuration, an address, a secret or the data directory is unusable, or a peer runs a release before 0.4.
    /// The error says how to fix it.
    pub async fn start(
        config: Config,
        redactor: Redactor,
        logs: Logs,
        cancel: &CancellationToken,
        on_wait: fn(&str),
    ) -> Result<Option<Self>, StartError> {
        config.check()?;
        config.capacity.size_headroom();
        config.open_secrets(&redactor).map_err(StartError::Secret)?;
        if cancel.run_until_cancelled(config.load_secrets()).await.is_none() {
            return Ok(None);
        }
        let drain = Duration::from_secs(config.node.drain_seconds);
        let Some(mut server) = Self::launch(config, redactor, logs, cancel, on_wait).await? else {
            return Ok(None);
        };
        let clock = server.gateway.node.clock();
        secrets::set_clock(move || clock.wall().0);
        // The last nodes of a cluster that the others have left never get a leader.
        let restart = server.restart.clone();
        let serving = restart.run_until_cancelled(Box::pin(server.until_serving(on_wait)));
        let stopped = match cancel.run_until_cancelled(serving).await {
            Some(None | Some(Ok(()))) => return Ok(Some(server)),
            Some(Some(Err(error))) => Err(error),
            None => Ok(None),
        };
        server.stop(drain).await;
        stopped
    }

    /// Waits until old data has passed the gate, and every shard has a leader.
    async fn until_serving(&mut self, on_wait: fn(&str)) -> Result<(), StartError> {
        let node = &self.gateway.node;
        upgrade::pass(node, on_wait).await?;
        self.listeners.push(tokio::spawn(upgrade::complete(Arc::clone(node))));
        on_wait("waiting for every shard to have a leader");
        until_led(node).await;
        // An owner that waits for its partner offers no tick yet.
        if node.groups().values().all(Group::may_act) {
            let _ = tokio::time::timeout(FIRST_TICK_TIMEOUT, node.until_started()).await;
        }
        Ok(())
    }

    /// Opens the data directory and begins to serve. Returns `None` if cancelled before a new node has a cluster.
    async fn launch(
        mut config: Config,
        redactor: Redactor,
        logs: Logs,
        cancel: &CancellationToken,
        on_wait: fn(&str),
    ) -> Result<Option<Self>, StartError> {
        // Bind first: a port in use must be reported before any data is touched.
        let (http_listener, http) = listen("http", config.node.http).await?;
        let (grpc_listener, grpc) = listen("grpc", config.node.grpc).await?;
        let (peer_listener, peer) = listen("peer", config.node.peer).await?;
        let metrics_listener = match config.metrics.listen {
            Some(address) => Some(listen("metrics", address).await?),
            None => None,
        };
        let rejoin = rejoin::resume(&mut config)?;
        let access = Access::read(&config, &redactor)?;
        let tools = Arc::new(config.tools.build(&redactor).map_err(StartError::Secret)?);
        let (audit_options, audit_sinks) = audit::read(&config, &redactor)?;
        let (quic, losses) = listen_quic(&config, access.tls.as_ref())?;
        let vendor = vendors::start_simulated(&config).await?;
        let notifier = config.alerts.notifier(&redactor).map_err(StartError::Secret)?;
        let alerting = (config.alerts.options(&redactor).map_err(StartError::Secret)?, notifier);
        let (partner, mesh) = parts::other_clusters(&config, &redactor, losses)?;
        let identity = Box::pin(identify(
            &config,
            [&http_listener, &peer_listener],
            &access,
            partner.as_deref(),
            rejoin.as_ref(),
            on_wait,
        ));
        let Some(identity) = cancel.run_until_cancelled(identity).await.transpose()? else { return Ok(None) };
        region::check(&config, identity.region)?;

        let (metrics, slos) =
            (Arc::new(Metrics::new()), Arc::new(parts::slos(&config, identity.region, http)?));
        let observer = ModelObserver::new(&metrics, Arc::clone(&slos));
        let (redis, keys) = (parts::start_redis(&config, &redactor)?, parts::copy_keys(&config)?);
        let router = Arc::new(vendors::router(&config, vendor.as_ref(), redactor, observer, redis.clone())?);
        let mut options =
            node_options(&config, identity, [http, grpc, peer], (access.tls.clone(), partner.as_deref()))?;
        let traces = parts::start_traces(&config, &options.member.name, &metrics, router.redactor())?;
        options.observer = Arc::new(NodeObserver::new(&metrics, Arc::clone(&slos), traces.clone()));

        let name = options.member.name.clone();
        let skipping_clock = config.skips_time.then(Arc::<SkippingClock>::default);
        let node = Arc::new(Node::start(options, peer_listener, parts::clock(skipping_clock.clone())).await?);
        partner.iter().for_each(|partner| partner.protect(&node));
        let sla_tasks = slos.start(&node);
        let audit = audit::open(&config, &node, name, audit_options)?;
        traces.iter().for_each(|traces| traces.start(&node));
        let services = parts::services(&config, &node, router, tools, redis.as_ref(), mesh).await?;
        let guard_task = tokio::spawn(Arc::clone(&services.guard).report_suspects(node.groups().clone()));
        let ((stop, stopping), grpc_port) = (watch::channel(false), grpc.port());
        let foundation = Foundation {
            access: &access,
            partner,
            redis,
            keys,
            metrics,
            slos,
            traces,
            logs,
            grpc_port,
            skipping_clock,
            stopping,
        };
        let gateway = Arc::new(parts::gateway(&config, node, &services, foundation, audit));
        requests::serve(&gateway, Arc::new(Doctor::new(&config)));

        let Access { tls, http_gate, grpc_gate, reloading, .. } = access;
        let routes = http::routes(Arc::clone(&gateway));
        let serving = serve_http(http_listener, tls.clone(), http_gate, routes, stop.subscribe());
        let mut tasks = vec![serving.map_err(consensus::Error::from)?];
        if let Some((listener, _)) = metrics_listener {
            let (gate, routes) =
                (Gate::new("metrics", config.http.limits()), http::metrics_only(Arc::clone(&gateway)));
            tasks.push(
                serve_http(listener, None, gate, routes, stop.subscribe()).map_err(consensus::Error::from)?,
            );
        }
        tasks.extend(spawn_periodic_tasks(&config, &gateway, alerting, tls.clone()));
        tasks.extend(audit::spawn(&gateway, audit_sinks));
        tasks.push(serve_grpc(grpc_listener, tls.clone(), grpc_gate, Arc::clone(&gateway))?);
        let serve_partner = |streams| gateway.regions.clone().serve_quic(streams, config.http.limits());
        tasks.extend(quic.map(serve_partner).map(tokio::spawn));
        let mut listeners = gateway.sessions.starts.watch_ended(&gateway.metrics.sessions_ended);
        let regions = gateway.regions.clone();
        let forward = move |group, command| regions.clone().forward_call(group, command).boxed();
        let recorder_task = tokio::spawn(Arc::clone(&services.recorder).run(forward));
        listeners.extend([guard_task, recorder_task, reloading.detach()]);
        let slos = Arc::clone(&gateway.slos);
        listeners.extend(gateway.regions.start(move |at, age| slos.record_recovery_point(at, age)));
        let restart = CancellationToken::new();
        listeners.extend(healing::spawn(&config, &gateway, &services, tls, &restart));
        Ok(Some(Self { gateway, stop, tasks, listeners, sla_tasks, restart, vendor, http, grpc }))
    }

    /// Cancelled once the node has to be stopped and started again: to become part of a new copy of its owner, or to
    /// clear an error of its storage.
    #[must_use]
    pub fn restart(&self) -> &CancellationToken {
        &self.restart
    }

    /// Whether writes are stopped. [`Server::stop`] then waits in vain for some of its steps.
    #[must_use]
    pub fn has_stopped_writes(&self) -> bool {
        self.gateway.node.status().writes_stopped.is_some()
    }

    /// Address that HTTP listens on.
    #[must_use]
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// Address that gRPC listens on.
    #[must_use]
    pub fn grpc(&self) -> SocketAddr {
        self.grpc
    }

    /// Address of the simulated provider, if it runs.
    #[must_use]
    pub fn vendor(&self) -> Option<SocketAddr> {
        self.vendor.as_ref().map(simulated::Server::address)
    }

    /// Reports that the node is not ready, but keeps serving for a while, so that load balancers notice in time.
    pub async fn lame_duck(&self, duration: Duration) {
        if duration.is_zero() {
            return;
        }
        tracing::info!(
            seconds = duration.as_secs(),
            "not ready any more; serving until load balancers notice"
        );
        self.gateway.node.begin_draining();
        tokio::time::sleep(duration).await;
    }

    /// Stops the node gracefully.
    ///
    /// No new work or call starts, and calls in flight get `drain` to finish. Each shard gets another leader as soon
    /// as none of its calls is in flight here. Then connections are closed, and the state is flushed.
    pub async fn stop(self, drain: Duration) {
        self.gateway.node.begin_draining();
        self.gateway.cluster.drain();
        let began = Instant::now();
        if tokio::time::timeout(drain, self.gateway.cluster.transfer_leadership_when_idle()).await.is_err() {
            let left = self.gateway.cluster.running_count();
            tracing::warn!(left, "drain timed out with work in flight; it will be dispatched again");
            let _ = tokio::time::timeout(COUNT_TIMEOUT, self.gateway.cluster.stop_calls()).await;
        }
        let announced =
            tokio::time::timeout(ANNOUNCE_TIMEOUT, Box::pin(self.gateway.regions.announce_stop()));
        let _ = tokio::join!(self.gateway.node.drain(), announced);
        let left = drain.saturating_sub(began.elapsed());
        let _ = tokio::time::timeout(left, self.gateway.sessions.attended.finish()).await;
        self.sla_tasks.stop().await;
        self.stop.send_replace(true);
        for task in self.tasks {
            let abort = task.abort_handle();
            if tokio::time::timeout(CLOSE_TIMEOUT, task).await.is_err() {
                abort.abort();
            }
        }
        self.listeners.iter().for_each(JoinHandle::abort);
        if let Some(traces) = &self.gateway.traces {
            traces.stop().await;
        }
        // Every part that can still write holds the node, so the last handle proves that none is left.
        let mut node = Arc::clone(&self.gateway.node);
        drop(self.gateway);
        for _ in 0..100 {
            node = match Arc::try_unwrap(node) {
                Ok(node) => return node.stop().await,
                Err(shared) => shared,
            };
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tracing::warn!("requests still in flight; skipping the last flush, the next start replays the log");
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("http", &self.http).field("grpc", &self.grpc).finish_non_exhaustive()
    }
}

/// Starts the loops for backups, schedules, alerts and expiring certificates. They end when the node stops.
fn spawn_periodic_tasks(
    config: &Config,
    gateway: &Gateway,
    (options, notifier): (telemetry::alerts::Options, Option<Notifier>),
    tls: Option<Tls>,
) -> Vec<JoinHandle<()>> {
    let stopping = || gateway.stopping.clone();
    let mut tasks = Vec::new();
    if let Some(backup) = &config.backup {
        tasks.push(tokio::spawn(
            Arc::clone(&gateway.backups).run(backup.options(config.sla.tier), stopping()),
        ));
    }
    tasks.extend(upkeep::spawn(config, gateway));
    tasks.push(tokio::spawn(gateway.sessions.starts.names.clone().run(stopping())));
    tasks.push(tokio::spawn(Arc::clone(&gateway.schedules).run(stopping())));
    tasks.push(tokio::spawn(Arc::clone(&gateway.quotas).run(stopping())));
    let excluded = region::excluded_tenants(config, &service::Shards::new(Arc::clone(&gateway.node)));
    tasks.push(tokio::spawn(gateway.cluster.follower().run(excluded, stopping())));
    tasks.push(tokio::spawn(Arc::clone(&gateway.token_store.rows).record_uses(stopping())));
    let alerts = Arc::clone(&gateway.exporter.alerts);
    tasks.push(tokio::spawn(alerts.run(options, notifier, stopping())));
    if let Some(tls) = tls {
        tasks.push(tokio::spawn(telemetry::warn_of_certificates(tls, gateway.node.clock(), stopping())));
    }
    tasks
}

/// Waits until every shard has a leader.
async fn until_led(node: &Node) {
    // A damaged replica may have to wait for a node that is down.
    let intact: Vec<_> = node.groups().values().filter(|group| group.broken().is_none()).collect();
    for group in intact {
        let mut leadership = group.leadership();
        // An error means that the node stops before a leader is elected.
        let has_leader = |leadership: &Leadership| *leadership != Leadership::Elsewhere { leader: None };
        let _ = leadership.wait_for(has_leader).await;
    }
}
