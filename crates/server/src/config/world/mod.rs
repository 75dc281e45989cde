//! `world.toml`: all regions in one file, from which every machine derives the configurations of its processes.
//!
//! - **Invariant:** clusters and addresses depend on the file alone, so that machines agree without asking each other.
//! - **Invariant:** adding a region with a higher number to three or more changes no existing cluster.

mod backups;
pub(super) mod file;
mod machine;
mod placement;
#[cfg(test)]
mod tests;
mod witness;

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

pub use self::{file::WITNESS_TOKEN_VARIABLE, machine::Machine};
use self::{
    file::{Topology, Transport},
    placement::PORTS_PER_REGION,
};
use super::{Backup, Config, Error, Tenant, Token, variables::Environment};

/// Offsets from the first port of a node.
const HTTP: u16 = 0;
const GRPC: u16 = 1;
const PEER: u16 = 2;
const QUIC: u16 = 3;
/// Offset of the first port of the witness from that of the routers.
const WITNESS: u16 = 50;
/// The tenant of the token that clusters use among themselves. It has no sessions.
const PARTNER_TENANT: &str = "orchestra-partner";

/// All regions, their machines and the settings of their nodes.
#[derive(Debug, Clone)]
pub struct World {
    topology: Topology,
    /// What all nodes that hold sessions have in common.
    shared: Config,
    hash: String,
}

/// The nodes that hold the sessions of a region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// The name of the region.
    pub region: String,
    /// The HTTP URLs of the nodes of each cluster. The first cluster runs in the region itself.
    pub clusters: Vec<Vec<String>>,
}

impl World {
    /// Reads and checks a file, and what follows from it for every host.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or is invalid; the error says what and where.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text =
            textfile::read_to_string(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
        Self::complete(&text, &Environment::current())
            .map_err(|message| Error::Parse { path: path.to_owned(), message })
    }

    /// Like [`World::load`], for the text of a file. The environment does not count.
    ///
    /// # Errors
    ///
    /// The text is invalid; the error says what and where.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::complete(text, &Environment::default())
    }

    fn complete(text: &str, environment: &Environment) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}');
        let (topology, mut shared) = file::parse(text, environment)?;
        topology.check()?;
        for (name, residency) in &topology.tenants {
            let regions = topology.usable_numbers(&residency.regions);
            let regions = regions.map_err(|error| format!("tenants.{name}.regions: {error}"))?;
            shared.tenants.insert(name.clone(), Tenant { regions });
        }
        add_partner_token(&topology, &mut shared)?;
        let world = Self { topology, shared, hash: file::hash(text)? };
        if world.transport() == Transport::Quic && world.shared.tls.is_none() {
            return Err("world.transport: QUIC is always encrypted, so it needs [tls]".into());
        }
        for host in world.hosts() {
            let machine = world.machine(&host, Path::new(""))?;
            for node in machine.nodes.values().chain(machine.witnesses.values()) {
                node.check().map_err(|error| error.to_string())?;
            }
            machine.router.map_or(Ok(()), |router| router.check())?;
        }
        Ok(world)
    }

    /// The settings that all nodes with sessions have in common.
    #[must_use]
    pub fn shared(&self) -> &Config {
        &self.shared
    }

    /// What is valid, but probably does not do what was meant.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        // The warnings about `[backup]` concern a region that has no store of its own, if there is one.
        let backup = self.topology.regions.keys().map(|name| self.backup(name)).min_by_key(Option::is_some);
        let shared = Config { backup: backup.flatten(), ..self.shared.clone() };
        [self.topology.warnings(), self.store_warnings(), shared.warnings()].concat()
    }

    /// The settings for the backups of a region's sessions.
    fn backup(&self, region: &str) -> Option<Backup> {
        let (own, shared) = (self.topology.regions[region].backup.as_ref(), self.shared.backup.as_ref());
        own.map(|own| own.over(shared)).or_else(|| shared.cloned())
    }

    fn store_warnings(&self) -> Vec<String> {
        let (topology, mut warnings) = (&self.topology, Vec::new());
        let stores = topology.regions.keys().filter_map(|name| Some((name.as_str(), self.backup(name)?.to)));
        let stores: Vec<_> = stores.collect();
        for (tenant, residency) in &topology.tenants {
            let allowed = residency.regions.as_slice();
            let mut usable: Vec<&str> = allowed.iter().map(String::as_str).collect();
            usable.retain(|name| topology.standbys_outside(name, allowed).is_empty());
            warnings.extend(backups::shared_store_warnings(tenant, (&usable, allowed), &stores));
        }
        warnings
    }

    /// The nodes of every region, from the lowest number.
    #[must_use]
    pub fn holders(&self) -> Vec<Holders> {
        let holders = self.topology.by_number().into_iter().map(|(name, _)| {
            let port = self.sessions_port(name) + HTTP;
            let locations = self.topology.locations(name).into_iter();
            let clusters = locations.map(|location| self.urls(&self.topology.regions[location].hosts, port));
            Holders { region: name.to_owned(), clusters: clusters.collect() }
        });
        holders.collect()
    }

    /// The HTTP URLs of the nodes of the witness; none if there is no witness.
    #[must_use]
    pub fn witness_urls(&self) -> Vec<String> {
        let seats = self.topology.witness_seats();
        seats.iter().map(|seat| self.url(seat.host, self.witness_port(seat) + HTTP)).collect()
    }

    /// The certificate authority of the nodes of all regions, if they have certificates.
    #[must_use]
    pub fn ca(&self) -> Option<&Path> {
        // A separate certificate for clients is not from the authority of the peers.
        let tls = self.shared.tls.as_ref().filter(|tls| tls.options().for_clients.is_none());
        self.topology.partner.ca.as_deref().or_else(|| tls.map(|tls| tls.ca.as_path()))
    }

    /// The environment variable with a token that may administer all clusters with sessions, if they have tokens.
    #[must_use]
    pub fn token_variable(&self) -> Option<&str> {
        (!self.shared.is_anonymous()).then_some(self.topology.world.token_env.as_str())
    }

    /// The environment variable with the token of the witness, if there is a witness and it has a token.
    #[must_use]
    pub fn witness_token_variable(&self) -> Option<&str> {
        let is_used = !self.shared.is_anonymous() && !self.topology.witness_hosts().is_empty();
        is_used.then_some(self.topology.world.witness_token_env.as_str())
    }

    /// The environment variables with secrets that only the nodes with sessions need.
    #[must_use]
    pub fn session_secrets(&self) -> Vec<String> {
        let tokens = self.shared.tokens.iter().filter_map(Token::variable);
        let tokens =
            tokens.chain(self.shared.auth.jwt.values().filter_map(|issuer| issuer.secret_env.as_deref()));
        let keys = self.shared.providers.values().flat_map(super::Provider::secret_variables);
        let redis = self.shared.redis.iter().filter_map(|redis| redis.url_env.as_deref());
        // The token of the command line, and the credentials for backups.
        let fixed = ["ORCHESTRA_TOKEN", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        // Without `[redis]`, each node looks for these itself.
        let found = ["REDIS_URL", "AGENTEXEC_REDIS_URL", "REDIS_CLUSTER_ENABLED", "REDIS_CLUSTER_NODES"];
        let all = tokens.chain(keys).chain(redis).chain(fixed).chain(found);
        let all = all.chain(self.shared.auth.router_secret_env.as_deref());
        let all = all.chain(self.shared.audit.iter().flat_map(super::Audit::secret_variables));
        let signing = self.topology.regions.keys().filter_map(|name| self.backup(name)?.signing_key_env);
        let signing: std::collections::BTreeSet<String> = signing.collect();
        let all = all.chain(signing.iter().map(String::as_str));
        let all = all.chain(self.shared.secrets.credential_variables());
        let named: Vec<&str> = all.filter(|name| Some(*name) != self.witness_token_variable()).collect();
        // A reference may name a variable, and the value that follows a secret is as confidential as the present one.
        let related = named
            .iter()
            .flat_map(|name| secrets::variables(name).into_iter().filter(move |other| other != *name));
        named.iter().map(|name| (*name).to_owned()).chain(related).collect()
    }

    /// The hosts of all regions, and then those that only the witness has.
    #[must_use]
    pub fn hosts(&self) -> Vec<String> {
        let regions = self.topology.by_number().into_iter();
        let mut hosts: Vec<String> = regions.flat_map(|(_, region)| region.hosts.iter().cloned()).collect();
        for host in self.topology.witness_hosts() {
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        hosts
    }

    fn transport(&self) -> Transport {
        let default = if self.shared.tls.is_some() { Transport::Quic } else { Transport::Tcp };
        self.topology.world.transport.unwrap_or(default)
    }

    /// The first port of every node that holds the sessions of a region.
    fn sessions_port(&self, region: &str) -> u16 {
        self.topology.world.port + PORTS_PER_REGION * self.topology.regions[region].number
    }

    fn witness_port(&self, seat: &witness::Seat<'_>) -> u16 {
        seat.port(self.topology.world.port + WITNESS)
    }

    /// The HTTP or gRPC URL of a port on a host.
    #[must_use]
    pub fn url(&self, host: &str, port: u16) -> String {
        let scheme = if self.shared.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", authority(host, port))
    }

    fn urls(&self, hosts: &[String], port: u16) -> Vec<String> {
        hosts.iter().map(|host| self.url(host, port)).collect()
    }
}

/// `host:port`, with brackets around an IPv6 address.
fn authority(host: &str, port: u16) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Lets the clusters accept one another, and makes sure that they do not accept the witness.
fn add_partner_token(topology: &Topology, shared: &mut Config) -> Result<(), String> {
    if shared.is_anonymous() {
        return Ok(());
    }
    let (variable, witness) = (&topology.world.token_env, &topology.world.witness_token_env);
    match shared.tokens.iter().find(|token| token.token_env == *variable) {
        Some(token) if !token.is_admin() || shared.tenants.contains_key(&token.tenant) => {
            return Err(format!(
                "world.token_env: the entry of [[tokens]] for {variable} needs admin = true, and a tenant that may \
                 use all regions; or choose a variable that is in no entry"
            ));
        }
        Some(_) => {}
        None => shared.tokens.push(Token {
            tenant: PARTNER_TENANT.into(),
            token_env: variable.clone(),
            admin: true,
            ..Token::default()
        }),
    }
    if shared.tokens.iter().any(|token| token.token_env == *witness) {
        return Err(format!(
            "world.witness_token_env: {witness} also holds a token of the clusters with sessions; the witness needs \
             one of its own"
        ));
    }
    Ok(())
}
