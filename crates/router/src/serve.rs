//! Starts and stops a router.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use edge::{
    accept::Gate,
    listeners::{ListenError, listen, serve_http},
    origin::Edge,
};
use futures_util::future::join_all;
use ids::RegionId;
use tls::Authorities;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    callers::Callers, checks, connections::Clients, latency::Latency, metrics::Metrics, options::Options,
    regions::Region, routes::routes, state::Shared, topology::Topology,
};

/// Number of schedules and namespaces whose region is remembered.
const NAMES_MAX: usize = 16_384;

/// Why a router cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting names a region that is not among the regions.
    #[error("region {0:?} is not configured")]
    UnknownRegion(String),
    /// The certificate authority of the nodes is unusable.
    #[error("ca: {0}")]
    Authority(String),
    /// The address is unavailable.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The router's own certificates are unusable.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The listener cannot be handed to the runtime.
    #[error("a system call failed")]
    Io(#[from] io::Error),
}

/// A running router.
#[derive(Debug)]
pub struct RegionRouter {
    address: SocketAddr,
    /// For a successor.
    listener: TcpListener,
    stop: watch::Sender<bool>,
    serving: JoinHandle<()>,
    watching: Vec<JoinHandle<()>>,
}

impl RegionRouter {
    /// Starts a router.
    ///
    /// # Errors
    ///
    /// The address or a certificate is unusable.
    pub async fn start(options: Options) -> Result<Self, StartError> {
        let (listener, address) = listen("listen", options.listen).await?;
        Self::serve(listener, address, options).await
    }

    /// Starts a router with other settings on the port of this one, so that no connection is refused while this one
    /// stops. `options.listen` does not count.
    ///
    /// # Errors
    ///
    /// A certificate is unusable.
    pub async fn successor(&self, options: Options) -> Result<Self, StartError> {
        Self::serve(self.listener.try_clone()?, self.address, options).await
    }

    async fn serve(listener: TcpListener, address: SocketAddr, options: Options) -> Result<Self, StartError> {
        let topology = topology(&options)?;
        let witness = (!options.witness.is_empty()).then(|| {
            let mut witness = Region::new("witness", RegionId(0), options.witness.clone());
            witness.is_witness = true;
            Arc::new(witness)
        });
        let authorities = options.ca.as_deref().map(Authorities::load).transpose();
        let authorities = authorities.map_err(|error| StartError::Authority(error.to_string()))?;
        let clients = Arc::new(Clients::new(authorities, options.key).map_err(StartError::Authority)?);
        let tls = options.tls.map(|(files, options)| tls::Tls::load_with(files, options)).transpose()?;

        let regions = topology.regions.iter().chain(&witness);
        let nodes: Vec<_> =
            regions.flat_map(|region| (0..region.len()).map(move |node| (region, node))).collect();
        // The first request must not be placed before the ages of the regions are known.
        join_all(nodes.iter().map(|(region, node)| checks::refresh(&clients, region.way(*node)))).await;
        let watch = |(region, node): (&Arc<Region>, usize)| {
            tokio::spawn(checks::watch(Arc::clone(&clients), Arc::clone(region), node))
        };
        let mut watching: Vec<_> = nodes.into_iter().map(watch).collect();
        let latency = Arc::new(Latency::new(options.clock));
        watching.push(tokio::spawn(Arc::clone(&latency).tidy()));
        watching.extend(tls.clone().map(|tls| tokio::spawn(tls.watch())));
        let (stop, stopping) = watch::channel(false);
        let shared = Arc::new(Shared {
            topology,
            witness,
            world: options.world,
            clients,
            callers: Callers::new(),
            names: quick_cache::sync::Cache::new(NAMES_MAX),
            metrics: Metrics::new(),
            latency,
            clock: options.clock,
            serve_mcp_batch: options.serve_mcp_batch,
            stopping: stopping.clone(),
        });
        let edge = Edge::new(&options.hosts, "").behind(options.proxies.clone()).open_to(options.cors);
        let gate = Gate::behind("http", options.limits, options.proxies);
        let serving =
            serve_http(listener.try_clone()?, tls, gate, routes(shared, edge, options.secret), stopping)?;
        Ok(Self { address, listener, stop, serving, watching })
    }

    /// Address that the router listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops once the requests in flight are answered, or after `timeout`.
    pub async fn stop(self, timeout: Duration) {
        drop(self.listener);
        self.stop.send_replace(true);
        let abort = self.serving.abort_handle();
        if tokio::time::timeout(timeout, self.serving).await.is_err() {
            abort.abort();
        }
        self.watching.iter().for_each(JoinHandle::abort);
    }
}

fn topology(options: &Options) -> Result<Topology, StartError> {
    // Nodes without tokens listen only on loopback, and trust whoever reaches them there.
    let needs_tokens = !options.listen.ip().is_loopback() && !options.allow_anonymous;
    let mut regions = Vec::new();
    for configured in &options.regions {
        let mut region = Region::new(&configured.name, configured.number, configured.urls.clone());
        (region.is_closed, region.needs_tokens) = (configured.closed, needs_tokens);
        region.routers.clone_from(&configured.routers);
        regions.push(Arc::new(region));
    }
    let find = |name: &String| {
        regions
            .iter()
            .find(|region| region.name == *name)
            .ok_or_else(|| StartError::UnknownRegion(name.clone()))
    };
    let number = |name: &String| find(name).map(|region| region.number);
    let keys = options.keys.as_ref().map(|keys| keys.iter().map(number).collect()).transpose()?;
    let (here, home) = (Arc::clone(find(&options.region)?), options.home.as_ref().map(number).transpose()?);
    Ok(Topology { regions, here, home, keys })
}
