//! Reads what decides who may reach a node: host names, connection limits, tokens and certificates.

use std::{collections::BTreeMap, sync::Arc};

use auth::{Principal, Roles, Tokens};
use edge::{accept::Gate, origin::Edge};
use providers::{Redactor, Secret};
use tls::Tls;

use crate::{Config, error::StartError};

/// The checks on clients, which apply even before the node belongs to a cluster.
pub(super) struct Access {
    pub(super) edge: Edge,
    pub(super) http_gate: Arc<Gate>,
    pub(super) grpc_gate: Arc<Gate>,
    pub(super) tokens: Tokens,
    pub(super) roles: Roles,
    pub(super) tls: Option<Tls>,
}

impl Access {
    pub(super) fn read(config: &Config, redactor: &Redactor) -> Result<Self, StartError> {
        let roles = config.access_roles().map_err(StartError::Secret)?;
        Ok(Self {
            edge: Edge::new(&config.http.hosts, &config.node.advertise).behind(config.http.proxies()),
            http_gate: Gate::behind("http", config.http.limits(), config.http.proxies()),
            grpc_gate: Gate::behind("grpc", config.http.limits(), config.http.proxies()),
            tokens: Tokens::new(read_tokens(config, &roles, redactor)?),
            roles,
            tls: load_tls(config)?,
        })
    }
}

fn load_tls(config: &Config) -> Result<Option<Tls>, StartError> {
    let Some(tls) = config.tls.clone() else { return Ok(None) };
    let (files, allowed) = (tls::Files { cert: tls.cert, key: tls.key, ca: tls.ca }, tls.peers);
    let loaded = Tls::load(files)?;
    let seeds = config.node.join.iter().filter_map(|seed| Some(seed.rsplit_once(':')?.0));
    for name in seeds.chain(allowed.iter().map(String::as_str)) {
        loaded.peers().allow(name);
    }
    Ok(Some(loaded))
}

fn read_tokens(
    config: &Config,
    roles: &Roles,
    redactor: &Redactor,
) -> Result<BTreeMap<String, Principal>, StartError> {
    let mut tokens = BTreeMap::new();
    for token in &config.tokens {
        let value = Secret::from_env(&token.token_env)
            .read()
            .map_err(|error| StartError::Secret(format!("token of tenant {}: {error}", token.tenant)))?;
        if value.len() < 16 {
            let message = format!("token of tenant {}: expected at least 16 characters", token.tenant);
            return Err(StartError::Secret(message));
        }
        redactor.learn(&value);
        let regions =
            config.tenants.get(&token.tenant).map(|tenant| tenant.regions.clone()).unwrap_or_default();
        let names = auth::token_roles(&[], token.admin, token.metrics);
        let principal = Principal {
            tenant: token.tenant.clone(),
            regions,
            subject: token.token_env.as_str().into(),
            credential: token.token_env.as_str().into(),
            grant: roles.grant(&names),
            roles: names.into(),
        };
        if let Some(other) = tokens.insert(value, principal) {
            let message = format!(
                "{}: the token of tenant {} equals one of tenant {}; every token must be unique",
                token.token_env, token.tenant, other.tenant
            );
            return Err(StartError::Secret(message));
        }
    }
    Ok(tokens)
}
