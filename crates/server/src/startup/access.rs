//! Reads what decides who may reach a node: host names, connection limits, tokens and certificates.

use std::sync::Arc;

use auth::{Roles, Tokens};
use edge::{accept::Gate, origin::Edge};
use providers::Redactor;
use tls::Tls;
use tokio_util::task::AbortOnDropHandle;

use super::credentials;
use crate::{Config, error::StartError};

/// The checks on clients, which apply even before the node belongs to a cluster.
pub(super) struct Access {
    pub(super) edge: Edge,
    pub(super) http_gate: Arc<Gate>,
    pub(super) grpc_gate: Arc<Gate>,
    pub(super) tokens: Tokens,
    /// Keeps `tokens` up to date.
    pub(super) reloading: AbortOnDropHandle<()>,
    pub(super) roles: Roles,
    pub(super) tls: Option<Tls>,
}

impl Access {
    pub(super) fn read(config: &Config, redactor: &Redactor) -> Result<Self, StartError> {
        let roles = config.access_roles().map_err(StartError::Secret)?;
        let (tokens, reloading) = credentials::start(config, &roles, redactor).map_err(StartError::Secret)?;
        let router_keys = config.router_keys().map_err(StartError::Secret)?;
        Ok(Self {
            edge: Edge::new(&config.http.hosts, &config.node.advertise)
                .behind(config.http.proxies())
                .with_routers(router_keys.iter().map(|key| auth::digest(key)).collect())
                .open_to(config.http.allowed_pages()),
            http_gate: Gate::behind("http", config.http.limits(), config.http.proxies()),
            grpc_gate: Gate::behind("grpc", config.http.limits(), config.http.proxies()),
            tokens,
            reloading,
            roles,
            tls: load_tls(config)?,
        })
    }
}

pub(super) fn load_tls(config: &Config) -> Result<Option<Tls>, StartError> {
    let Some(tls) = &config.tls else { return Ok(None) };
    let loaded = Tls::load_with(tls.files(), tls.options())?;
    let seeds = config.node.join.iter().filter_map(|seed| Some(seed.rsplit_once(':')?.0));
    for name in seeds.chain(tls.peers.iter().map(String::as_str)) {
        loaded.peers().allow(name);
    }
    Ok(Some(loaded))
}
