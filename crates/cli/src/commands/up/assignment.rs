//! What a world assigns to this machine, and how a running machine gets from one assignment to the next.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{anyhow, bail, ensure};
use server::{
    Config, Secret,
    config::{Machine, Router, World},
};

use super::planned::{HEADER, Planned};
use crate::{output::warn, overwrite};

/// The name of the process of the router.
pub(super) const ROUTER: &str = "router";

/// The processes of a machine.
pub(super) struct Assignment {
    pub(super) world: World,
    /// The nodes with sessions and those of the witness, by name.
    pub(super) nodes: BTreeMap<String, Config>,
    pub(super) router: Option<Router>,
}

fn nodes_of(machine: Machine) -> impl Iterator<Item = (String, Config)> {
    machine.witnesses.into_iter().chain(machine.nodes)
}

fn is_witness(name: &str) -> bool {
    name.starts_with("witness")
}

pub(super) fn config_file(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.toml"))
}

impl Assignment {
    /// Without a `machine`, the host has left the world.
    pub(super) fn new(world: World, machine: Option<Machine>) -> Self {
        let router = machine.as_ref().and_then(|machine| machine.router.clone());
        Self { world, nodes: machine.into_iter().flat_map(nodes_of).collect(), router }
    }

    /// Plans a node, with its configuration in `directory`.
    pub(super) fn plan_node(&self, name: &str, config: &Config, directory: &Path) -> anyhow::Result<Planned> {
        let planned = Planned::node(name, config, config_file(directory, name), None)?;
        Ok(if is_witness(name) { planned.without_secrets(&self.world.session_secrets()) } else { planned })
    }

    /// Plans all processes, the witness first and the router last.
    pub(super) fn plan(&self, directory: &Path) -> anyhow::Result<Vec<Planned>> {
        let (witnesses, holders): (Vec<_>, Vec<_>) =
            self.nodes.iter().partition(|(name, _)| is_witness(name));
        let nodes = witnesses.into_iter().chain(holders);
        let mut all: Vec<Planned> =
            nodes.map(|(name, config)| self.plan_node(name, config, directory)).collect::<Result<_, _>>()?;
        if let Some(config) = &self.router {
            // A router passes on the tokens of its clients, and has none of its own.
            let mut secrets = self.world.session_secrets();
            secrets.extend(self.world.witness_token_variable().map(str::to_owned));
            let own = config.secret_env.as_deref().map(server::variables_of_secret).unwrap_or_default();
            secrets.retain(|variable| !own.contains(variable));
            all.push(
                Planned::router(ROUTER, config, config_file(directory, ROUTER), None)?
                    .without_secrets(&secrets),
            );
        }
        Ok(all)
    }

    /// Like [`Assignment::plan`], for processes that are about to run here: with the secrets that they need.
    pub(super) fn prepare(&self, directory: &Path) -> anyhow::Result<Vec<Planned>> {
        self.check_tokens()?;
        let mut planned = self.plan(directory)?;
        if let Some(router) = planned.iter_mut().find(|planned| planned.process.name == ROUTER) {
            let key = self.world.router_key().map_err(anyhow::Error::msg)?;
            router.process.variables.extend(key.map(|key| (server::config::ROUTER_KEY_VARIABLE, key)));
        }
        Ok(planned)
    }

    /// Reports a missing token once, instead of at every restart of every node, and one that has two purposes.
    fn check_tokens(&self) -> anyhow::Result<()> {
        let mut variables_by_token = BTreeMap::new();
        for config in self.nodes.values() {
            config.open_secrets(&server::Redactor::default()).map_err(anyhow::Error::msg)?;
            let witness = config.partner.iter().filter_map(|partner| partner.witness_token_env.as_deref());
            for variable in config.tokens.iter().filter_map(|token| token.variable()).chain(witness) {
                let token = Secret::from_env(variable)
                    .read()
                    .map_err(|error| anyhow!("a token is missing: {error}"))?;
                if let Some(other) =
                    variables_by_token.insert(token, variable).filter(|other| *other != variable)
                {
                    bail!("{variable} and {other} hold the same token; every token must be unique");
                }
            }
        }
        Ok(())
    }

    /// Refuses a change with which nodes that have taken it could not work beside those that have not.
    pub(super) fn check_follows(&self, before: &Self) -> anyhow::Result<()> {
        let refusal = |what: &str| format!("{what}, which takes a stop of `up` on all machines");
        let (old, new) = (before.world.witness_urls(), self.world.witness_urls());
        let has_tls = |world: &World| world.shared().tls.is_some();
        ensure!(has_tls(&before.world) == has_tls(&self.world), refusal("[tls] is added or removed"));
        ensure!(old.is_empty() || !new.is_empty(), refusal("the witness is removed"));
        for (name, config) in &self.nodes {
            let Some(former) = before.nodes.get(name) else { continue };
            ensure!(
                former.node.http == config.node.http,
                "world.port or a region's number has changed. The port takes a stop of `up` on all machines, and \
                 a number must never change"
            );
            if let (Some(former), Some(partner)) = (&former.partner, &config.partner) {
                ensure!(former.name == partner.name, "world.name has changed, which it must never do");
                ensure!(former.location == partner.location, refusal("this host is in another region"));
            }
        }
        ensure!(
            old.is_empty() || old.iter().any(|url| new.contains(url)),
            "the witness keeps none of its hosts, so the new ones could not join it: replace them in two steps"
        );
        Ok(())
    }

    /// The configuration with which a node that is no longer assigned leaves its cluster; `None` if no other node of
    /// that cluster stays.
    pub(super) fn farewell(&self, name: &str, config: &Config) -> Option<Config> {
        let machines =
            self.world.hosts().into_iter().filter_map(|host| self.world.machine(&host, Path::new("")).ok());
        let is_fellow = |(other, fellow): &(String, Config)| {
            (other == name || is_witness(other) && is_witness(name))
                && config.node.join.contains(&address(fellow))
        };
        let (_, fellow) = machines.flat_map(nodes_of).find(is_fellow)?;
        let mut config = config.clone();
        (config.node.join, config.node.world) = (fellow.node.join, fellow.node.world);
        Some(config)
    }

    /// The nodes of an earlier run that are no longer assigned, and that a quorum may still need. Warns of other data.
    pub(super) fn leftovers(&self, data_dir: &Path) -> BTreeMap<String, Config> {
        let mut leftovers = BTreeMap::new();
        // There is no directory before the first start.
        for entry in std::fs::read_dir(data_dir).into_iter().flatten().flatten() {
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            if !Machine::is_directory_name(&name) || !path.is_dir() || self.nodes.contains_key(&name) {
                continue;
            }
            let text = std::fs::read_to_string(config_file(data_dir, &name)).unwrap_or_default();
            let config = Config::parse(&text).ok().filter(|_| text.starts_with(HEADER) && is_witness(&name));
            match config.and_then(|config| self.farewell(&name, &config)) {
                Some(config) => drop(leftovers.insert(name, config)),
                None => warn_of_unused(&path),
            }
        }
        leftovers
    }
}

/// The peer address of a node, as `node.join` has it.
fn address(config: &Config) -> String {
    match config.node.advertise.as_str() {
        "" => config.node.peer.to_string(),
        host => format!("{host}:{}", config.node.peer.port()),
    }
}

pub(super) fn warn_of_unused(directory: &Path) {
    warn(&format!(
        "{} is not used, because the file no longer assigns it to this host; delete it once you need none of its data",
        directory.display()
    ));
}

/// Writes all configurations, or none if one would replace a file of the user.
pub(super) fn write(planned: &[Planned]) -> anyhow::Result<()> {
    for Planned { file, .. } in planned {
        ensure!(
            overwrite::is_safe(file, |found| found.starts_with(HEADER.as_bytes()))?,
            "{} is not from `orchestra up`, so nothing was written; move it, or choose another directory",
            file.display()
        );
    }
    planned.iter().try_for_each(|planned| planned.write(HEADER))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "127.0.1.1";

    fn assignment(settings: &str, eu: &[&str]) -> Assignment {
        let world = World::parse(&format!(
            "[world]\n{settings}\n[regions.eu]\nnumber = 1\nhosts = {eu:?}\n\
             [regions.us]\nnumber = 2\nhosts = ['127.0.2.1']\n[regions.ap]\nnumber = 3\nhosts = ['127.0.3.1']"
        ))
        .unwrap();
        let machine = world.machine(HOST, Path::new("")).ok();
        Assignment::new(world, machine)
    }

    #[test]
    fn changes_that_would_split_the_world_are_refused() {
        let before = assignment("name = 'a'", &[HOST]);
        assignment("name = 'a'", &["127.0.1.2", HOST]).check_follows(&before).unwrap();
        for (settings, expected) in [("name = 'b'", "world.name"), ("name = 'a'\nport = 9000", "world.port")]
        {
            let error = assignment(settings, &[HOST]).check_follows(&before).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_node_leaves_its_cluster_only_if_that_goes_on() {
        let before = assignment("name = 'a'", &[HOST, "127.0.1.2"]);
        let roster = |eu: &str, name: &str| {
            assignment("name = 'a'", &[eu]).farewell(name, &before.nodes[name]).map(|config| config.node.join)
        };
        assert_eq!(roster("127.0.1.2", "sessions-us").unwrap(), ["127.0.1.2:7202"]);
        assert_eq!(roster("127.0.1.3", "sessions-us"), None);
        assert_eq!(roster("127.0.1.3", "witness-2").unwrap().len(), 3);
    }
}
