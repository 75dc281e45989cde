//! Leaves a cluster that can no longer follow its owner, that has lost its majority, or that has excluded this node.
//!
//! A running node only records that decision. Its next start moves the data aside, and makes or joins the new copy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::standby::CopyState;
use consensus::Node;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use gateway::Gateway;
use ids::{ShardId, Timestamp};
use service::Shards;
use storage::{Identity, Rejoin, SetAside};
use tls::Tls;
use tokio_util::sync::CancellationToken;

use super::roster::{self, Exit};
use crate::{Config, error::StartError};

/// How often a node asks its fellow members for their cluster, unless it follows the owner.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The same if it seems to. Only the leader of a shard learns that it is too far behind.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a failure to write, for which a full disk is the likely cause.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Carries out a decision that the last run has recorded, and adds the former fellow members to the seeds.
pub(super) fn resume(config: &mut Config) -> Result<Option<Rejoin>, StartError> {
    let rejoin = SetAside::new(&config.node.data_dir).resume().map_err(consensus::Error::from)?;
    if let Some(rejoin) = &rejoin {
        let left = format!("{:032x}", rejoin.cluster);
        tracing::warn!(left, "the data of the former cluster is set aside; continuing as a new node");
        // In a world, the seeds are the roster.
        if config.node.world.is_none() {
            config.node.join = merged(rejoin.members.clone(), &config.node.join);
        }
    }
    Ok(rejoin)
}

/// Asks nodes once for their cluster. Returns the first that belongs to a successor, and an identity to join that.
pub(super) async fn find_successor(
    peers: &[String],
    tls: Option<&Tls>,
    cluster: u128,
) -> Option<(String, Identity)> {
    let mut answers: FuturesUnordered<_> = peers.iter().map(|peer| ask(peer.clone(), tls)).collect();
    while let Some(answer) = answers.next().await {
        if answer.as_ref().is_some_and(|(_, found)| regions::is_successor(found.cluster, cluster)) {
            return answer;
        }
    }
    None
}

async fn ask(peer: String, tls: Option<&Tls>) -> Option<(String, Identity)> {
    match consensus::discover_once(std::slice::from_ref(&peer), tls).await {
        Ok(found) => Some((peer, found?)),
        Err(error) => {
            tracing::warn!(peer, %error, "cannot join the cluster of a fellow member");
            None
        }
    }
}

/// Watches a node with this peer `address`. Cancels `restart` once it has recorded that it leaves its cluster.
pub(super) async fn watch(
    gateway: Arc<Gateway>,
    (seeds, address): (Vec<String>, String),
    tls: Option<Tls>,
    restart: CancellationToken,
) {
    let set_aside = SetAside::new(gateway.node.data_directory());
    let leave = async {
        loop {
            let rejoin = tokio::select! {
                rejoin = until_replaced(&gateway, &seeds, tls.as_ref()) => rejoin,
                rejoin = until_saved(&gateway, &set_aside) => rejoin,
                rejoin = Box::pin(until_alone(&gateway, &set_aside, tls.as_ref(), &address)) => rejoin,
            };
            match set_aside.mark(&rejoin) {
                Ok(()) => return restart.cancel(),
                Err(error) => {
                    tracing::error!(%error, "cannot record that this node leaves its cluster; retrying")
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    // A node that restarts while it joins needs the addresses in the last decision.
    let finish = async {
        while gateway.node.is_joining() {
            tokio::time::sleep(ASK_INTERVAL).await;
        }
        if let Err(error) = set_aside.finish() {
            tracing::error!(%error, "cannot record that this node belongs to the new copy");
        }
    };
    tokio::join!(leave, finish);
}

/// Waits until a fellow member has made or joined a successor of this node's cluster.
async fn until_replaced(gateway: &Gateway, seeds: &[String], tls: Option<&Tls>) -> Rejoin {
    loop {
        let mut pause = ASK_INTERVAL;
        if gateway.regions.may_join_successor() {
            let peers = merged(merged(fellows(&gateway.node), &gateway.node.roster()), seeds);
            let found = find_successor(&peers, tls, gateway.node.identity().cluster).await;
            if let Some((peer, _)) = found.filter(|_| gateway.regions.may_join_successor()) {
                tracing::warn!(
                    peer,
                    "a fellow member has copied the owner again: leaving this cluster to join it"
                );
                return decision(&gateway.node, false, merged(vec![peer], &peers));
            }
            if gateway.regions.state() == CopyState::FOLLOWING {
                pause = IDLE_INTERVAL;
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Waits until this node has to make a new copy, and has saved what the owner lacks.
async fn until_saved(gateway: &Gateway, set_aside: &SetAside) -> Rejoin {
    loop {
        let since = gateway.regions.until_lost().await;
        match Box::pin(save(gateway, set_aside, &since)).await {
            // Meanwhile the owner may have been lost, and this cluster be all that is left.
            Ok(_) if !gateway.regions.may_found_successor() => {}
            Ok(orphans) => {
                tracing::warn!(
                    orphans,
                    "this cluster cannot follow its owner: saved its orphans to copy it again"
                );
                return decision(&gateway.node, true, fellows(&gateway.node));
            }
            Err(error) => {
                tracing::error!(error, "cannot save the orphans, so the owner is not copied again; retrying");
                // Half of them would keep a disk full.
                let _ = set_aside.begin_saving();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Waits until the rest of its roster has gone on without this node, or has lost its data.
async fn until_alone(gateway: &Gateway, set_aside: &SetAside, tls: Option<&Tls>, address: &str) -> Rejoin {
    loop {
        if roster::keep(gateway, tls, address).await == Exit::Excluded {
            tracing::warn!(
                "the world's file lists this node, but it is no member of its cluster: joining it anew"
            );
            return decision(&gateway.node, false, Vec::new());
        }
        let Some(since) = gateway.regions.orphans_without_quorum().await else {
            tracing::error!(
                "most voters of this cluster have lost their data or left the world's file, and there is no owner to \
                 copy: let a standby take over, or run `orchestra cluster recover` on this node's directory"
            );
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        match Box::pin(save(gateway, set_aside, &since)).await {
            Ok(_) if !gateway.regions.has_owner_to_copy() => {}
            Ok(orphans) => {
                tracing::warn!(
                    orphans,
                    "most voters of this cluster are gone: saved its orphans to copy the owner"
                );
                return decision(&gateway.node, true, Vec::new());
            }
            Err(error) => {
                tracing::error!(error, "cannot save the orphans, so the owner is not copied again; retrying");
                // Half of them would keep a disk full.
                let _ = set_aside.begin_saving();
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn save(
    gateway: &Gateway,
    set_aside: &SetAside,
    since: &BTreeMap<ShardId, Timestamp>,
) -> Result<u64, String> {
    let directory = set_aside.begin_saving().map_err(|error| error.to_string())?;
    let shards = Shards::new(Arc::clone(&gateway.node));
    service::orphans::save(&shards, &gateway.sessions, since, &directory)
        .await
        .map_err(|error| error.to_string())
}

fn decision(node: &Node, is_founder: bool, members: Vec<String>) -> Rejoin {
    let (identity, at) = (node.identity(), node.clock().wall().0 / 1_000_000);
    Rejoin { at, cluster: identity.cluster, region: identity.region, is_founder, members }
}

/// The peer addresses of the other members of the node's cluster.
fn fellows(node: &Node) -> Vec<String> {
    let members = node.groups().values().next().map(consensus::Group::members).unwrap_or_default();
    let others = members.into_iter().filter(|(id, _)| *id != node.identity().node);
    others.map(|(_, membership)| membership.member.peer).filter(|peer| !peer.is_empty()).collect()
}

/// Appends the addresses that are not in the list yet.
fn merged(mut addresses: Vec<String>, more: &[String]) -> Vec<String> {
    for address in more {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    addresses
}
