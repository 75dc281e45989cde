//! Tells the settings that a running node of a world takes from a changed file from those that need a restart.

use super::{Config, Origins};

impl Config {
    /// Whether a node that runs with these settings has to restart to take `next`.
    #[must_use]
    pub fn needs_restart_for(&self, next: &Self) -> bool {
        let has_witness = |config: &Self| {
            let partner = config.partner.as_ref().map(|partner| !partner.witness.is_empty());
            (partner, config.mesh.as_ref().map(|mesh| !mesh.witness.is_empty()))
        };
        has_witness(self) != has_witness(next) || self.fixed() != next.fixed()
    }

    /// The settings without the addresses of others, and without those that concern only a new data directory.
    fn fixed(&self) -> Self {
        let mut fixed = Self { origins: Origins::default(), mesh: None, ..self.clone() };
        let node = &mut fixed.node;
        (node.world, node.machine, node.file) = (None, None, None);
        (node.join, node.standby, node.wait) = (Vec::new(), false, false);
        if let Some(partner) = &mut fixed.partner {
            (partner.urls, partner.witness) = (Vec::new(), Vec::new());
        }
        fixed
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, path::Path};

    use crate::config::World;

    const DEPLOYED: &str = include_str!("../../../../deploy/world.toml");

    /// The processes of a host that have to restart once the file has this text.
    fn restarted(text: &str) -> Vec<String> {
        let [before, after] = [DEPLOYED, text].map(|text| {
            let machine = World::parse(text).unwrap().machine("us-2.example.com", Path::new("")).unwrap();
            machine.nodes.into_iter().chain(machine.witnesses).collect::<BTreeMap<_, _>>()
        });
        let changed = before.into_iter().filter(|(name, old)| old.needs_restart_for(&after[name]));
        changed.map(|(name, _)| name).collect()
    }

    #[test]
    fn other_hosts_and_regions_need_no_restart() {
        let fourth = format!("{DEPLOYED}[regions.sa]\nnumber = 4\nhosts = ['sa-1.example.com']\n");
        for text in [fourth, DEPLOYED.replace("us-1.", "us-4."), DEPLOYED.replace("eu-3.", "eu-4.")] {
            assert_eq!(restarted(&text), [""; 0], "{text}");
        }
        let tuned = restarted(&format!("{DEPLOYED}[node]\nflush_seconds = 7\n"));
        assert_eq!(tuned, ["sessions-ap", "sessions-eu", "sessions-us"]);
    }
}
