//! Builds the parts of a node, and gives each the handles that it needs.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use auth::RateLimits;
use consensus::Node;
use engine::{CallRecorder, Engines, FileLimit, Guard, Services};
use evaluator::{Caller, EvalRequest, Evaluator};
use gateway::Gateway;
use ids::{RegionId, StartNumber};
use memory::{Memory, SharedVectors};
use providers::{Redactor, Router};
use redis_tier::Redis;
use regions::{Partner, Regions};
use service::{
    AgentMemory, Backups, Cache, Cluster, CopyKeys, Queues, Schedules, Sessions, Shards, WaitLimit,
    Workflows, capacity::Capacity, sessions,
};
use telemetry::{Alerts, Exporter, Logs, Metrics, SlaOptions, Slos, Traces, traces::TracedProvider};
use tokio::sync::watch;
use workers::{Timeouts, Workers};

use super::access::Access;
use super::region;
use crate::{Config, config, error::StartError, vendors};

/// The parts that exist before the data directory is opened, because they observe the node or may fail to start.
pub(super) struct Foundation<'a> {
    pub(super) access: &'a Access,
    pub(super) partner: Option<Arc<Partner>>,
    pub(super) redis: Option<Arc<Redis>>,
    pub(super) keys: CopyKeys,
    pub(super) metrics: Arc<Metrics>,
    pub(super) slos: Arc<Slos>,
    pub(super) traces: Option<Arc<Traces>>,
    pub(super) logs: Logs,
    pub(super) grpc_port: u16,
    pub(super) skipping_clock: Option<Arc<service::SkippingClock>>,
    pub(super) stopping: watch::Receiver<bool>,
}

/// Starts the engines of a running node, and builds everything that its handlers call.
#[expect(clippy::too_many_lines, reason = "a few lines for every part")]
pub(super) fn gateway(
    config: &Config,
    node: Arc<Node>,
    services: &Services,
    foundation: Foundation<'_>,
    audit: Option<Arc<service::audit::Audit>>,
) -> Gateway {
    let Foundation {
        access,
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
    } = foundation;
    let engines = Engines::start(services);
    let shards = Shards::new(Arc::clone(&node)).with_mesh(services.mesh.clone());
    let wait_limit = WaitLimit::new(config.http.waiting_per_tenant);
    let files = Arc::clone(&services.files);
    let capacity = Arc::new(Capacity::new(&config.capacity.options(), files, &config.node.data_dir));
    let budgets = Arc::new(service::Budgets::new(shards.clone(), Arc::clone(services.workers.shares())));
    let workers = Arc::clone(&services.workers);
    let quotas =
        Arc::new(service::Quotas::new(shards.clone(), Arc::clone(&budgets), workers, config.quotas.limits()));

    let workflows =
        Arc::new(Workflows::new(shards.clone(), services, config.roles.keys().cloned().collect()));
    let options = sessions::Options {
        residency: residency(config),
        has_geo: partner.as_ref().is_some_and(|partner| partner.has_geo()),
        wait_limit: wait_limit.clone(),
        stopping: stopping.clone(),
        started: metrics.sessions_started.clone(),
        refused: metrics.starts_refused.clone(),
        quotas: Arc::clone(&quotas),
    };
    let sessions = Arc::new(Sessions::new(
        shards.clone(),
        Arc::clone(&workflows),
        Arc::clone(&capacity),
        services,
        options,
    ));
    let schedules = Schedules::new(shards.clone(), Arc::clone(&sessions.starts));
    let schedules = Arc::new(schedules.excluding(region::excluded_tenants(config, &shards)));
    let memory = Arc::new(AgentMemory::new(
        sessions.starts.names.clone(),
        Arc::clone(&services.memory),
        Arc::clone(&quotas),
        wait_limit.clone(),
        stopping.clone(),
    ));
    let queues = Arc::new(Queues::new(shards.clone(), Arc::clone(&services.workers)));
    let cache = Arc::new(Cache::new(shards.clone(), Arc::clone(&services.router), redis.clone()));
    let token_store = gateway::TokenStore::attach(service::StoredTokens::new(shards.clone()), &access.tokens);
    let backups = Arc::new(Backups::new(
        shards.clone(),
        serde_json::to_value(config.redacted()).unwrap_or_default(),
        keys,
    ));
    let cluster = Arc::new(Cluster::new(shards, engines, services, capacity, Arc::clone(&backups)));
    let regions = Regions::new(Arc::clone(&node), partner, access.tokens.clone(), stopping.clone());

    let exporter = Arc::new(Exporter {
        node: Arc::clone(&node),
        metrics: Arc::clone(&metrics),
        slos: Arc::clone(&slos),
        alerts: Arc::new(Alerts::new(Arc::clone(&node), Arc::clone(&slos))),
        cluster: Arc::clone(&cluster),
        workflows: Arc::clone(&workflows),
        queues: Arc::clone(&queues),
        memory: Arc::clone(&memory),
        budgets: Arc::clone(&budgets),
        quotas: Arc::clone(&quotas),
        backups: Arc::clone(&backups),
        audit: audit.clone(),
        regions: regions.clone(),
        providers: Arc::clone(&services.router),
        tools: Arc::clone(&services.tools),
        gates: [&access.http_gate, &access.grpc_gate].map(Arc::clone),
        tls: access.tls.clone(),
        redis,
        by_tenant: config.metrics.by_tenant,
    });
    Gateway {
        node,
        sessions,
        workflows,
        schedules,
        memory,
        queues,
        budgets,
        quotas,
        cache,
        token_store,
        cluster,
        backups,
        audit,
        regions,
        slos,
        metrics,
        exporter,
        traces,
        logs,
        tokens: access.tokens.clone(),
        roles: access.roles.clone(),
        limits: RateLimits::new(&config.limits.rates()),
        wait_limit,
        edge: access.edge.clone(),
        dashboard: config.served_dashboard(),
        grpc_port,
        skipping_clock,
        stopping,
    }
}

/// The clusters with the same sessions, and those of the other regions.
type OtherClusters = (Option<Arc<Partner>>, Option<Arc<mesh::Mesh>>);

pub(super) fn other_clusters(
    config: &Config,
    redactor: &Redactor,
    losses: Arc<quic::Losses>,
) -> Result<OtherClusters, StartError> {
    let partner = config.partner.as_ref().map(|partner| partner.connect(redactor)).transpose();
    let partner = partner.map_err(StartError::Partner)?;
    let is_in_world = config.mesh.as_ref().is_some_and(|mesh| !mesh.witness.is_empty());
    let clock = Arc::new(consensus::SystemClock);
    let partner = partner.map(|routes| Partner::new(routes, losses, clock, is_in_world));
    let mesh = config.mesh.as_ref().map(|mesh| mesh.connect(redactor)).transpose();
    Ok((partner.map(Arc::new), mesh.map_err(StartError::Partner)?.map(mesh::Mesh::new).map(Arc::new)))
}

pub(super) fn clock(skipping: Option<Arc<service::SkippingClock>>) -> Arc<dyn consensus::Clock> {
    match skipping {
        Some(clock) => clock,
        None => Arc::new(consensus::SystemClock),
    }
}

pub(super) fn slos(config: &Config, region: RegionId, http: SocketAddr) -> Result<Slos, StartError> {
    let objectives = config.sla.objectives(config.partner.is_some()).map_err(StartError::Objectives)?;
    let mut alerts = config.alerts.rules(&objectives).map_err(StartError::Alerts)?;
    sla::alert::link_runbooks(&mut alerts, &config.runbooks_url(http));
    let maintenance = config.sla.maintenance().map_err(StartError::Objectives)?;
    let options = SlaOptions {
        objectives,
        alerts,
        maintenance,
        tick: Duration::from_secs(config.sla.tick_seconds),
        labels: config.sla.labels.clone(),
        ignores_outages: config.sla.ignores_outages || config.skips_time,
    };
    Ok(Slos::new(region, options))
}

/// Also reads the signing key, so that a wrong one fails the start of the node and not its first backup.
pub(super) fn copy_keys(config: &Config) -> Result<CopyKeys, StartError> {
    if let Some(backup) = &config.backup {
        let key = backup.options(config.sla.tier).read_signing_key();
        key.map_err(|error| StartError::Secret(error.to_string()))?;
    }
    let masters = config.masters().map_err(StartError::Secret)?;
    Ok(CopyKeys { masters, recipients: config.recipients().map_err(StartError::Secret)? })
}

pub(super) fn start_redis(config: &Config, redactor: &Redactor) -> Result<Option<Arc<Redis>>, StartError> {
    let Some(redis) = &config.redis else { return Ok(None) };
    let options = redis.options(redactor).map_err(StartError::Secret)?;
    Ok(Some(Arc::new(Redis::start(options))))
}

pub(super) fn start_traces(
    config: &Config,
    node: &str,
    metrics: &Metrics,
    redactor: &Redactor,
) -> Result<Option<Arc<Traces>>, StartError> {
    let (export, _) = config.trace_export().map_err(StartError::Traces)?;
    let Some(export) = export else { return Ok(None) };
    let traces = Traces::new(&export, node, metrics, redactor)
        .map_err(|error| StartError::Traces(format!("[traces]: {error}")))?;
    let providers = config.providers.iter().map(|(name, provider)| {
        let vendor = provider.billing().vendor_id();
        (name.clone(), TracedProvider::new(provider.wire.into(), &provider.url(), vendor))
    });
    Ok(Some(Arc::new(traces.with_providers(providers.collect()))))
}

/// The numbers of the regions that a tenant is kept within, by tenant.
fn residency(config: &Config) -> BTreeMap<String, Vec<u16>> {
    config.tenants.iter().map(|(name, tenant)| (name.clone(), tenant.regions.clone())).collect()
}

/// Builds what the engines share. Tries the evaluator first, so that a broken one fails the start of the node and
/// not the first session.
pub(super) async fn services(
    config: &Config,
    node: &Node,
    router: Arc<Router>,
    tools: Arc<tools::Tools>,
    redis: Option<&Arc<Redis>>,
    mesh: Option<Arc<mesh::Mesh>>,
) -> Result<Services, StartError> {
    let timeouts = Timeouts {
        lease: Duration::from_millis(config.node.worker_lease_ms),
        reconnect: Duration::from_millis(config.node.worker_reconnect_ms),
    };
    let groups = node.groups().clone();
    let shares = Arc::new(shares::Shares::new(node, mesh.clone()).with_residency(residency(config)));
    let workers = Arc::new(Workers::start(node.peers(), groups, node.clock(), timeouts, shares));
    let redactor = router.redactor().clone();
    workers.streams().redact_with(move |text| redactor.take_redacted(text));
    vendors::price_reported_calls(&workers, &router);
    let evaluator = Arc::new(Evaluator::new(config.evaluation.options()));
    let result =
        evaluator.evaluate(Caller::request(""), &EvalRequest::Value("1 + 1".to_owned()), b"{}").await;
    result.map_err(StartError::Evaluation)?;
    let quarantined =
        config.node.quarantined().map_err(|error| StartError::Config(config::Error::Invalid(error)))?;
    let (me, start) = (node.identity().node, StartNumber(node.status().starts));
    let guard = Guard::open(&config.node.data_dir, me, start, quarantined)
        .map_err(|error| StartError::Node(consensus::Error::from(error)))?;
    let recorder = CallRecorder::open(&config.node.data_dir, node.groups().clone(), node.clock());
    let recorder = Arc::new(recorder.map_err(|error| StartError::Node(consensus::Error::from(error)))?);
    let sweep = Duration::from_secs(config.node.sweep_seconds);
    let (clock, guard, specs) = (node.clock(), Arc::new(guard), Arc::default());
    let cluster = node.identity().cluster;
    let cache = Arc::new(config.cache.policy(cluster));
    let embedder = vendors::embedder(config, &router, &recorder);
    let above = config.memory.redis_above;
    let shared = redis.map(|redis| SharedVectors { redis: Arc::clone(redis), cluster, above });
    let mut memory = Memory::new(config::cache_bytes(config.memory.index_mib, 256), embedder, shared);
    if config.encryption.is_some() && !config.memory.redis_plaintext {
        memory = memory.withholding_vectors();
    }
    let memory = Arc::new(memory);
    let files = Arc::new(FileLimit::new(config.capacity.files));
    Ok(Services {
        router,
        clock,
        workers,
        evaluator,
        guard,
        recorder,
        specs,
        cache,
        memory,
        groups: node.groups().clone(),
        key_shards: node.identity().shards,
        mesh,
        sweep,
        files,
        admission: Arc::default(),
        backlog: Arc::default(),
        step_memory: Arc::default(),
        tenants: Arc::default(),
        tools,
    })
}
