//! Lets a node of a world take new addresses from its configuration file, which `up` rewrites when the world changes.

use std::{path::Path, sync::Arc, time::Duration};

use gateway::Gateway;
use mesh::Mesh;
use providers::Redactor;
use regions::Derivation;

use crate::Config;

const INTERVAL: Duration = Duration::from_millis(250);

/// The parts of a node that take new addresses.
pub(super) struct Reloader {
    pub(super) gateway: Arc<Gateway>,
    pub(super) mesh: Option<Arc<Mesh>>,
    pub(super) redactor: Redactor,
    /// What the node has started with.
    pub(super) config: Config,
}

impl Reloader {
    /// Runs until aborted, unless the node has no file.
    pub(super) async fn watch(self) {
        let Some(file) = &self.config.node.file else { return };
        let (mut seen, mut world) = (None, self.config.node.world.clone());
        loop {
            let content = std::fs::read(file).ok();
            if content.is_some() && content != seen {
                seen = content;
                match self.reload(file, world.as_deref()) {
                    Ok(taken) => world = taken,
                    Err(error) => tracing::warn!(error, "ignoring the changed configuration"),
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Takes the file, unless it is derived from the same `world` as before. Returns what it is derived from.
    fn reload(&self, file: &Path, world: Option<&str>) -> Result<Option<String>, String> {
        let next = Config::read(Some(file)).map_err(|error| error.to_string())?;
        if next.node.world.as_deref() == world {
            return Ok(next.node.world);
        }
        next.check().map_err(|error| error.to_string())?;
        let regions = &self.gateway.regions;
        if let (Some(partner), Some(next)) = (regions.partner(), &next.partner) {
            partner.reroute(next.connect(&self.redactor)?);
        }
        // The tasks that use the witness are chosen at the start.
        let next_mesh =
            |mesh: &Mesh| next.mesh.as_ref().filter(|next| next.witness.is_empty() != mesh.has_witness());
        if let Some((mesh, next)) = self.mesh.as_ref().and_then(|mesh| Some((mesh, next_mesh(mesh)?))) {
            mesh.replace(next.connect(&self.redactor)?);
        }
        self.gateway.node.set_roster(&next.node.join);
        let awaits_restart = self.config.needs_restart_for(&next);
        let world = if awaits_restart { &self.config.node.world } else { &next.node.world };
        regions.derive_from(Derivation {
            world: world.clone(),
            machine: next.node.machine.clone(),
            awaits_restart,
        });
        tracing::info!(awaits_restart, "took the addresses of the changed world");
        Ok(next.node.world)
    }
}
