//! Starts the loops by which a node finds its place again: after a takeover, a lost disk, or a change of the world.

use std::{sync::Arc, time::Duration};

use engine::Services;
use futures_util::FutureExt as _;
use gateway::Gateway;
use regions::Derivation;
use tls::Tls;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{identity::peer_address, rejoin, reload::Reloader};
use crate::Config;

/// The tasks hold the node until they are aborted. They cancel `restart` once it has to leave its cluster, or to
/// open its storage again.
pub(super) fn spawn(
    config: &Config,
    gateway: &Arc<Gateway>,
    services: &Services,
    tls: Option<Tls>,
    restart: &CancellationToken,
) -> Vec<JoinHandle<()>> {
    let (node, mut tasks) = (&config.node, Vec::new());
    let (world, machine) = (node.world.clone(), node.machine.clone());
    gateway.regions.derive_from(Derivation { world, machine, awaits_restart: false });
    let (stuck, needs_restart) = (gateway.node.until_stuck(), restart.clone());
    tasks.push(tokio::spawn(stuck.map(move |()| needs_restart.cancel())));
    if node.world.is_some() {
        gateway.node.set_roster(&node.join);
        let (mesh, redactor) = (services.mesh.clone(), services.router.redactor().clone());
        let reloader = Reloader { gateway: Arc::clone(gateway), mesh, redactor, config: config.clone() };
        tasks.push(tokio::spawn(reloader.watch()));
    }
    if node.world.is_some() || config.partner.is_some() {
        let (seeds, address) = (node.join.clone(), peer_address(config));
        tasks.push(tokio::spawn(rejoin::watch(Arc::clone(gateway), (seeds, address), tls, restart.clone())));
    }
    if node.return_seconds > 0 && is_in_own_region(config) {
        tasks.push(tokio::spawn(gateway.regions.clone().move_back(Duration::from_secs(node.return_seconds))));
    }
    tasks
}

/// Whether the node runs in the region whose sessions it holds.
fn is_in_own_region(config: &Config) -> bool {
    let location = config.partner.as_ref().and_then(|partner| partner.location.as_ref());
    let region = config.mesh.as_ref().zip(location).and_then(|(mesh, location)| mesh.regions.get(location));
    region.is_some_and(|region| region.number == config.node.region)
}
