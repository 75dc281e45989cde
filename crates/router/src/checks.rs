//! Asks each node whether it takes requests: directly, and through other routers while it does not answer.

use std::{sync::Arc, time::Duration};

use api::health::{ACTIVE, Activity};
use axum::http::{HeaderMap, Method};
use bytes::Bytes;
use futures_util::future::select_ok;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    client::cause,
    connections::Clients,
    node::Node,
    regions::{Region, Way},
};

/// How often each node is asked whether it takes requests.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node is asked while no node of its region takes requests.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// How often other routers are asked for a node that does not answer directly.
const DETOUR_INTERVAL: Duration = Duration::from_millis(500);
/// How long requests in flight may stay on a detour after the link is repaired.
const DETOUR_LINGER: Duration = Duration::from_secs(600);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of a node's answer.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Asks a node for its state now, and returns whether it has answered. The failure of a way says nothing while the node
/// answers by another.
pub(crate) async fn refresh(clients: &Clients, way: Way<'_>) -> bool {
    let checked = check(clients, way).await;
    let has_answered = checked.is_ok();
    let is_outdated = |before: &Node| {
        before.detour == way.detour || has_answered && (way.detour.is_none() || needs_detour(before))
    };
    way.region.update_if(way.node, checked.unwrap_or_else(Node::silent), is_outdated);
    has_answered
}

fn needs_detour(node: &Node) -> bool {
    node.is_silent() && !node.is_new
}

/// Keeps the state of a node up to date.
pub(crate) async fn watch(clients: Arc<Clients>, region: Arc<Region>, number: usize) {
    tokio::join!(watch_directly(&clients, &region, number), watch_detours(&clients, &region, number));
}

async fn watch_directly(clients: &Clients, region: &Region, number: usize) {
    let mut nodes = region.subscribe();
    loop {
        refresh(clients, Way { region, node: number, detour: None }).await;
        nodes.mark_unchanged();
        // No request waits for the witness.
        if region.is_witness {
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        sleep(SEARCH_INTERVAL).await;
        if region.acts() {
            // If another node fails, this one may be taking over.
            let _ = timeout(CHECK_INTERVAL, nodes.changed()).await;
        }
    }
}

/// Runs beside the direct checks, which wait for their timeout while a link is broken.
async fn watch_detours(clients: &Clients, region: &Region, number: usize) {
    if clients.key.is_none() || region.routers.is_empty() {
        return;
    }
    let (mut nodes, way) = (region.subscribe(), |router| Way { region, node: number, detour: Some(router) });
    while nodes.wait_for(|nodes| needs_detour(&nodes[number])).await.is_ok() {
        let checks = (0..region.routers.len()).map(|router| Box::pin(check(clients, way(router))));
        if let Ok((node, _)) = select_ok(checks).await
            && let Some(router) = node.detour
        {
            region.update_if(number, node, needs_detour);
            follow(clients, way(router)).await;
        }
        sleep(DETOUR_INTERVAL).await;
    }
}

/// Checks a detour until it fails, or has been unnecessary for long.
async fn follow(clients: &Clients, way: Way<'_>) {
    let mut needed_at = Instant::now();
    while needed_at.elapsed() < DETOUR_LINGER && refresh(clients, way).await {
        if way.region.way(way.node).detour.is_some() {
            needed_at = Instant::now();
        }
        sleep(DETOUR_INTERVAL).await;
    }
    way.region.end_detour(way.node);
}

async fn check(clients: &Clients, way: Way<'_>) -> Result<Node, String> {
    let began = Instant::now();
    let answer = async {
        let sent =
            clients.request(way, Method::GET, ACTIVE.route().path, HeaderMap::new(), Bytes::new().into());
        let response = sent.await.map_err(|failure| failure.cause)?;
        let (round_trip, acts) = (began.elapsed(), response.status().is_success());
        let body = axum::body::to_bytes(response.into_body(), ANSWER_BYTES_MAX).await;
        Ok::<_, String>((round_trip, acts, body.map_err(|error| cause(&error))?))
    };
    let (round_trip, acts, body) =
        timeout(CHECK_TIMEOUT, answer).await.map_err(|_| "operation timed out")??;
    let health: Activity = match serde_json::from_slice(&body) {
        Ok(health) => health,
        Err(error) => {
            let problem: api::Problem = serde_json::from_slice(&body).unwrap_or_default();
            return match problem.code == api::error::UNAVAILABLE.name {
                true => Ok(Node { is_new: true, ..Node::silent(problem.detail) }),
                false => Err(format!("unexpected response: {error}")),
            };
        }
    };
    let region = way.region;
    if health.region != region.number.0 && !region.is_witness {
        return Err(format!("it holds region {}, not {}", health.region, region.number.0));
    }
    if health.anonymous && region.needs_tokens {
        return Err("it has no tokens, and the router listens beyond loopback: configure [[tokens]] on the nodes, or \
                    allow_anonymous = true on the router"
            .to_owned());
    }
    Ok(Node { detour: way.detour, ..Node::answering(health, acts, round_trip) })
}
