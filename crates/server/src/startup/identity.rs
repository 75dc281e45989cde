//! Finds out which cluster a node belongs to, and how it appears to its peers.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener as StdListener},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use consensus::{Member, NodeOptions, Permission, PlacementOptions, Presence};
use gateway::http::bootstrap::{self, Waiting};
use ids::RegionId;
use regions::{CopyOptions, Partner};
use storage::{Directory, Identity, Rejoin, SetAside};
use tls::Tls;
use tokio::{sync::watch, time::Instant};

use super::{
    access::Access,
    listeners::{incoming, into_tokio},
    rejoin::find_successor,
    survey::Survey,
};
use crate::{Config, error::StartError};

/// Pause between two attempts to find or copy a cluster.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two surveys, for each node that is asked.
const SURVEY_PAUSE: Duration = Duration::from_millis(100);
/// How often a node logs that it is still waiting.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Determines the identity of a new node: discovered from the cluster it joins, or as the founder of a new one.
pub(super) async fn identify(
    config: &Config,
    [http, peer]: [&StdListener; 2],
    access: &Access,
    partner: Option<&Partner>,
    rejoin: Option<&Rejoin>,
    on_wait: fn(&str),
) -> Result<Identity, StartError> {
    let cores = std::thread::available_parallelism().map_or(4, std::num::NonZero::get);
    let shards = match config.node.shards {
        // A host of a world runs a node of several regions.
        0 if cores <= 4 && config.partner.is_some() => 4,
        0 => 24,
        shards => shards,
    };
    let founder = Identity {
        cluster: rand::random(),
        node: consensus::new_node_id(),
        region: RegionId(config.node.region),
        shards,
        joined: false,
    };
    if rejoin.is_some() || config.node.wait {
        Directory::abandon_filling(&config.node.data_dir).map_err(consensus::Error::from)?;
    }
    let is_new = Directory::is_new(&config.node.data_dir).map_err(consensus::Error::from)?;
    if !is_new {
        return Ok(founder);
    }
    if rejoin.is_some() || config.node.standby || !config.node.join.is_empty() {
        on_wait("waiting for a cluster to join, or for `orchestra cluster init`");
    }
    let found = Box::pin(find_cluster(config, http, access, partner, rejoin, founder));
    if config.node.world.is_none() {
        return found.await;
    }
    tokio::select! {
        found = found => found,
        never = Box::pin(consensus::answer_as_new(peer, access.tls.clone())) => match never {},
    }
}

/// The identity of a node with a new data directory; `founder` if it founds a cluster.
async fn find_cluster(
    config: &Config,
    http: &StdListener,
    access: &Access,
    partner: Option<&Partner>,
    rejoin: Option<&Rejoin>,
    founder: Identity,
) -> Result<Identity, StartError> {
    let tls = access.tls.as_ref();
    if let Some(rejoin) = rejoin {
        return come_back(config, http, access, partner, rejoin).await;
    }
    let seeds = config.node.join.clone();
    if let Some(partner) = partner.filter(|_| config.node.wait) {
        let awaited: Vec<&str> =
            seeds.iter().map(String::as_str).chain(["an owner in partner.urls"]).collect();
        let waiting = Arc::new(Waiting { awaited: awaited.join(", "), may_found: true.into() });
        let found = Box::pin(join_or_copy(
            partner,
            config.node.copy_options(encryption(config)?),
            Some((config, tls)),
            &waiting,
        ));
        let found = serve_until(http, access, &waiting, found).await?;
        // A copy that has failed or was overtaken is in the way of joining and founding.
        Directory::abandon_filling(&config.node.data_dir).map_err(consensus::Error::from)?;
        return found.unwrap_or(Ok(founder));
    }
    if config.node.found || config.node.standby {
        // A founder that has lost its data directory must rejoin its cluster, not found a second one.
        let found = consensus::discover_once(&seeds, tls).await.map_err(consensus::Error::from)?;
        if let Some(joined) = &found {
            tracing::warn!(
                cluster = format_args!("{:032x}", joined.cluster),
                "ignoring --found: joining the cluster that the peers of this node belong to"
            );
        }
        return match (found, partner.filter(|_| config.node.standby)) {
            (Some(joined), _) => Ok(joined),
            (None, Some(partner)) => {
                Ok(regions::copy(partner, &config.node.copy_options(encryption(config)?)).await?)
            }
            (None, None) => Ok(founder),
        };
    }
    if seeds.is_empty() {
        return Err(StartError::NewDirectory(config.node.data_dir.clone()));
    }
    let waiting = Arc::new(Waiting { awaited: seeds.join(", "), may_found: true.into() });
    let found = Box::pin(async {
        if config.node.world.is_some() {
            join_world(config, tls).await
        } else {
            consensus::discover(&seeds, tls).await
        }
    });
    let found = serve_until(http, access, &waiting, found).await?;
    Ok(found.transpose().map_err(consensus::Error::from)?.unwrap_or(founder))
}

/// Who answers at the addresses of the cluster of a new node.
async fn survey(config: &Config, tls: Option<&Tls>) -> Survey {
    Survey::take(&config.node.join, &BTreeMap::new(), (peer_address(config), Presence::New), tls).await
}

/// Waits until a new node of a world may join its cluster.
async fn join_world(config: &Config, tls: Option<&Tls>) -> Result<Identity, consensus::Unsupported> {
    let pause = SURVEY_PAUSE * u32::try_from(config.node.join.len()).unwrap_or(1);
    let mut logged_at: Option<Instant> = None;
    loop {
        let began = Instant::now();
        let sponsors = survey(config, tls).await.sponsors();
        if let Some(identity) = consensus::discover_once(&sponsors, tls).await? {
            return Ok(identity);
        }
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            let nodes = config.node.join.join(", ");
            tracing::info!(nodes, "waiting for a member of the cluster, and for most of its nodes to run");
        }
        // On machines that are slow to answer, all new nodes together would make that worse.
        tokio::time::sleep(pause.max(began.elapsed())).await;
    }
}

/// Serves what a node without a cluster can until `found` completes; `None` if it is told to found the cluster.
async fn serve_until<T>(
    http: &StdListener,
    access: &Access,
    waiting: &Arc<Waiting>,
    found: impl Future<Output = T>,
) -> Result<Option<T>, StartError> {
    let listener = into_tokio(http.try_clone().map_err(consensus::Error::from)?)?;
    let edge_and_gate = (access.edge.clone(), Arc::clone(&access.http_gate));
    let (waiting, tokens) = (Arc::clone(waiting), access.tokens.clone());
    let found = match &access.tls {
        None => {
            let listener = tls::Sockets::new(listener, tls::ListenerKind::Clients);
            bootstrap::serve(listener, edge_and_gate, waiting, tokens, found).await
        }
        Some(tls) => {
            let listener = incoming(listener, tls.clone())?;
            bootstrap::serve(listener, edge_and_gate, waiting, tokens, found).await
        }
    };
    Ok(found.map_err(consensus::Error::from)?)
}

/// Waits until a seed of the configuration, if one is given, belongs to a cluster, or else the owner has been copied.
async fn join_or_copy(
    partner: &Partner,
    options: CopyOptions,
    fellows: Option<(&Config, Option<&Tls>)>,
    waiting: &Waiting,
) -> Result<Identity, StartError> {
    let (seeds, tls) = fellows.map_or((&[][..], None), |(config, tls)| (&config.node.join[..], tls));
    let world = fellows.map(|(config, _)| config).filter(|config| config.node.world.is_some());
    let mut logged_at: Option<Instant> = None;
    loop {
        let (joined, owner) =
            tokio::join!(consensus::discover_once(seeds, tls), regions::find_owner(partner, &options));
        // A node that has lost its data directory must return to its cluster, not make a second one.
        if let Some(joined) = joined.map_err(consensus::Error::from)? {
            return Ok(joined);
        }
        let failure = match owner {
            Err(failure) => failure,
            Ok(()) => {
                waiting.may_found.store(false, Ordering::SeqCst);
                let may_copy = match world {
                    Some(config) => survey(config, tls).await.may_copy(),
                    None => true,
                };
                let silent =
                    "most hosts of this region are silent, and may still have its cluster: start them";
                match may_copy {
                    true => match regions::copy(partner, &options).await {
                        Ok(identity) => return Ok(identity),
                        Err(failure) => failure,
                    },
                    false => tonic::Status::unavailable(silent).into(),
                }
            }
        };
        if failure.is_local() {
            return Err(failure.into());
        }
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            tracing::info!(reason = %failure, "waiting for a cluster to join or to copy");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Makes or finds the successor of the cluster that this node has left, whatever its flags say about a first start.
async fn come_back(
    config: &Config,
    http: &StdListener,
    access: &Access,
    partner: Option<&Partner>,
    rejoin: &Rejoin,
) -> Result<Identity, StartError> {
    let awaited = if rejoin.is_founder { "a new copy of the owner" } else { "the new copy of its cluster" };
    let waiting = Arc::new(Waiting { awaited: awaited.to_owned(), may_found: false.into() });
    let found = Box::pin(async {
        if !rejoin.is_founder {
            loop {
                let found = find_successor(&config.node.join, access.tls.as_ref(), rejoin.cluster).await;
                if let Some((_, identity)) = found {
                    return Ok(identity);
                }
                if let Some(identity) = join_majority(config, access.tls.as_ref()).await? {
                    return Ok(identity);
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        let missing = "this node has set its data aside to copy its owner again, which needs [partner]";
        let partner = partner.ok_or_else(|| StartError::Partner(missing.to_owned()))?;
        let (region, cluster) = (Some(rejoin.region), regions::successor(rejoin.cluster));
        let options = CopyOptions { region, cluster, ..config.node.copy_options(encryption(config)?) };
        // Without seeds: they belong to the cluster that this node has left.
        let identity = join_or_copy(partner, options, None, &waiting).await?;
        SetAside::new(&config.node.data_dir).finish().map_err(consensus::Error::from)?;
        Ok::<_, StartError>(identity)
    });
    let found = serve_until(http, access, &waiting, found).await?;
    found.unwrap_or_else(|| Err(StartError::NewDirectory(config.node.data_dir.clone())))
}

/// In a world, an identity for the cluster that most nodes of the roster belong to, if there is one.
async fn join_majority(config: &Config, tls: Option<&Tls>) -> Result<Option<Identity>, StartError> {
    if config.node.world.is_none() {
        return Ok(None);
    }
    let survey = survey(config, tls).await;
    let voters: Vec<String> =
        survey.majority().into_iter().flatten().map(|(address, _)| address.clone()).collect();
    Ok(consensus::discover_once(&voters, tls).await.map_err(consensus::Error::from)?)
}

fn advertised(config: &Config, address: SocketAddr) -> String {
    match config.node.advertise.as_str() {
        "" => address.to_string(),
        host => format!("{host}:{}", address.port()),
    }
}

/// Where peers reach a node of a world, whose ports are fixed.
pub(super) fn peer_address(config: &Config) -> String {
    advertised(config, config.node.peer)
}

fn encryption(config: &Config) -> Result<consensus::encryption::Options, StartError> {
    config.encryption_options().map_err(StartError::Secret)
}

pub(super) fn node_options(
    config: &Config,
    identity: Identity,
    [http, grpc, peer]: [SocketAddr; 3],
    (tls, partner): (Option<Tls>, Option<&Partner>),
) -> Result<NodeOptions, StartError> {
    let [http, grpc, peer] = [http, grpc, peer].map(|address| advertised(config, address));
    let name = if config.node.name.is_empty() { peer.clone() } else { config.node.name.clone() };
    Ok(NodeOptions {
        path: config.node.data_dir.clone(),
        identity,
        member: Member { name, peer, http, grpc, layout: None },
        placement: (!config.is_witness()).then(|| PlacementOptions {
            replicas: config.node.replicas,
            zone: config.node.zone.clone(),
            replace_after: Duration::from_secs(config.node.replace_after_seconds),
        }),
        tls,
        join: config.node.join.clone(),
        heartbeat: Duration::from_millis(config.node.heartbeat_ms),
        drain_time: Duration::from_secs(config.node.drain_seconds.min(u32::MAX.into())),
        free_bytes_min: config.node.disk_free_min_mib << 20,
        flush_interval: Duration::from_secs(config.node.flush_seconds),
        moved: config.node.peer_overrides().unwrap_or_default(),
        log_entries_kept: config.node.log_entries_kept,
        acts: partner.map_or_else(|| watch::channel(Permission::UNLIMITED).1, Partner::acts),
        log_bytes_kept: config.partner.as_ref().map(|partner| partner.log_kept_mib << 20),
        intake_bytes_per_second: config.node.intake_mib_per_second << 20,
        block_cache_bytes: usize::try_from(crate::config::cache_bytes(config.node.block_cache_mib, 64))
            .unwrap_or(usize::MAX),
        encryption: encryption(config)?,
        observer: Arc::new(()),
    })
}
