//! Configuration: a TOML file, overridden by environment variables (`ORCHESTRA_*`), overridden by command-line
//! flags. What they leave open comes from the variables of similar systems and from the tier: see `sources.rs`.
//!
//! An unknown key is an error that names its position; an unknown `ORCHESTRA_*` variable is a warning. Secrets are
//! referenced, never written: `api_key_env = "X"` means the variable `X`, or the file that `X_FILE` names.

mod access_roles;
mod archive;
mod audit;
mod backup;
mod cache;
mod capacity;
mod certificates;
mod dashboard;
mod dial;
mod draft;
mod encryption;
mod evaluation;
mod http;
mod identity;
mod kind;
mod limits;
mod live;
mod log;
mod memory;
mod mesh;
mod metrics;
mod model;
mod node;
mod otel;
mod partner;
mod provider;
mod quotas;
mod redis;
#[cfg(test)]
mod reference;
mod router;
mod router_key;
mod scrub;
mod simulated;
mod slos;
mod sources;
mod stores;
mod tenant;
mod tier;
mod token;
mod tools;
mod traces;
mod transcripts;
mod variables;
mod world;

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

pub use self::{
    mesh::{Mesh, MeshRegion},
    tools::{AllowList, McpOAuth, McpServer, ToolSecret, Tools},
};
pub use access_roles::AccessRole;
pub use archive::Archive;
pub use audit::{Audit, AuditFile, AuditHttps};
pub use backup::Backup;
pub use cache::{Cache, RoleCache};
pub use capacity::Capacity;
pub(crate) use capacity::cache_bytes;
pub use certificates::{Tls, TlsClients, TlsVersion};
pub use dashboard::Dashboard;
pub use draft::Origins;
pub use encryption::{Encryption, masters};
pub use evaluation::Evaluation;
pub use http::{Cors, Http};
pub(crate) use identity::read_router_secret;
pub use identity::{Auth, CertificateHolder, Claims, Issuer};
pub use kind::FileKind;
pub use limits::Limits;
pub use log::{Log, LogFormat};
pub use memory::Memory;
pub use metrics::Metrics;
pub use model::Model;
pub use node::Node;
pub use partner::Partner;
pub use provider::{Price, Provider, Wire};
pub(crate) use provider::{default_circuit_failures, default_circuit_seconds};
pub use quotas::Quotas;
pub use redis::Redis;
pub use router::{Region, Router};
pub use router_key::ROUTER_KEY_VARIABLE;
pub use scrub::Scrub;
pub use simulated::Simulated;
pub use slos::{Alerts, Heartbeat, Sla, Webhook};
pub use sources::is_secret_name;
pub use stores::{AppRole, Aws, Gcp, Kubernetes, SecretStores, Vault};
pub use tenant::Tenant;
pub use tier::Tier;
pub use token::Token;
pub use traces::Traces;
pub use transcripts::Transcripts;
use variables::Environment;
pub use variables::number_variable;
pub use world::{Holders, Machine, WITNESS_TOKEN_VARIABLE, World};

/// The whole configuration of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Presets for a size of deployment, 1 to 4: backups, uptime, memory and retention of logs. Explicit settings win
    /// over them. Tiers 1 to 4 expect 1, 3, 3 and 5 nodes, of 2, 8, 16 and 16 GiB and 2, 4, 8 and 8 cores each, and aim
    /// at a restore within no set time, 4 hours, 1 hour and 15 minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<u8>"))]
    pub tier: Option<Tier>,
    /// Which settings came from variables or from the tier.
    #[serde(skip)]
    pub origins: Origins,
    /// Whether clients may skip time. No file and no variable can set this: only `orchestra dev` does.
    #[serde(skip)]
    pub skips_time: bool,
    /// The node's addresses, data directory and cluster membership.
    pub node: Node,
    /// The other cluster of a pair, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partner: Option<Partner>,
    /// The other regions, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mesh: Option<Mesh>,
    /// TLS certificates of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Access tokens and their tenants. Without any credentials, every client is tenant `default`.
    pub tokens: Vec<Token>,
    /// Issuers of JWTs, and clients with certificates.
    #[serde(skip_serializing_if = "Auth::is_default")]
    pub auth: Auth,
    /// Roles for tokens beside the built-in ones, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub access_roles: BTreeMap<String, AccessRole>,
    /// Settings of single tenants, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tenants: BTreeMap<String, Tenant>,
    /// Stores of secrets and master keys. A store that nothing names is never called.
    #[serde(skip_serializing_if = "SecretStores::is_default")]
    pub secrets: SecretStores,
    /// Model providers, by name.
    pub providers: BTreeMap<String, Provider>,
    /// Fallback chain of each role: `provider/model`, first choice first.
    pub roles: BTreeMap<String, Vec<String>>,
    /// Prices by `provider/model` or by model. They have precedence over the list prices of known vendors.
    pub prices: BTreeMap<String, Price>,
    /// Cache of model answers.
    pub cache: Cache,
    /// Transcripts of model calls. By default, sessions keep what their models were asked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transcripts: Option<Transcripts>,
    /// Agent memory.
    pub memory: Memory,
    /// What workflows may reach: hosts, MCP servers, queues and other workflows. Give all nodes the same settings.
    #[serde(skip_serializing_if = "Tools::is_default")]
    pub tools: Tools,
    /// Where nodes share the answers of models. By default they do not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redis: Option<Redis>,
    /// A provider that makes up the answers of models, for trials and tests.
    pub simulated: Simulated,
    /// Encryption of the data directory. By default, it is not encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// Scheduled backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The archive of ended sessions. Without one, they are removed when their retention is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive: Option<Archive>,
    /// The log of administrative actions and denials. By default there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
    /// Scheduled scrubs. By default, a node reads all its rows once a week.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrub: Option<Scrub>,
    /// Service level objectives.
    pub sla: Sla,
    /// Alert rules and receivers.
    pub alerts: Alerts,
    /// Limits on client connections over HTTP and gRPC.
    pub http: Http,
    /// Sign-in on the dashboard, at an OpenID Connect issuer. Without it, users enter a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dashboard: Option<Dashboard>,
    /// Access to `/metrics`.
    pub metrics: Metrics,
    /// Request rate limits.
    pub limits: Limits,
    /// Limits on sessions and resources.
    pub capacity: Capacity,
    /// The default quotas of tenants.
    #[serde(skip_serializing_if = "Quotas::is_default")]
    pub quotas: Quotas,
    /// Resource limits for evaluating the texts of workflows.
    pub evaluation: Evaluation,
    /// Trace export. Without it or `OTEL_*` variables, no traces are sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traces: Option<Traces>,
    /// Logging.
    pub log: Log,
}

/// Why a configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The file is not a valid configuration.
    #[error("{path}: {message}")]
    Parse {
        /// The file.
        path: PathBuf,
        /// What is wrong, with line and column.
        message: String,
    },
    /// An environment variable has an invalid value.
    #[error("{variable}={value}: expected {expected}")]
    Variable {
        /// The variable.
        variable: &'static str,
        /// Its value.
        value: String,
        /// What was expected.
        expected: &'static str,
    },
    /// A value is out of range, or options contradict each other.
    #[error("{0}")]
    Invalid(String),
}

impl Config {
    /// Reads the file, if one is given, then applies the environment and checks the result.
    ///
    /// # Errors
    ///
    /// The configuration is invalid; the error says what and where.
    pub fn load(path: Option<&std::path::Path>) -> Result<Self, Error> {
        let config = Self::read(path)?;
        config.check()?;
        Ok(config)
    }

    /// Like [`Config::load`], without [`Config::check`]: command-line flags may still change the configuration.
    ///
    /// # Errors
    ///
    /// The file or a variable cannot be read; the error says what and where.
    pub fn read(path: Option<&std::path::Path>) -> Result<Self, Error> {
        let environment = Environment::current();
        let mut config = match path {
            None => Self::complete("", &environment).map_err(Error::Invalid)?,
            Some(path) => {
                let text = textfile::read_to_string(path)
                    .map_err(|source| Error::Read { path: path.to_owned(), source })?;
                Self::complete(&text, &environment)
                    .map_err(|message| Error::Parse { path: path.to_owned(), message })?
            }
        };
        config.apply_environment()?;
        Ok(config)
    }

    /// Parses a configuration file's text and applies its tier. The environment does not count.
    ///
    /// # Errors
    ///
    /// The text is invalid; the error has line and column.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::complete(text, &Environment::default())
    }

    /// What is valid, but probably does not do what was meant.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let roles = self.roles.keys().cloned().collect();
        let misspelt = service::misspelt_roles(&roles, &self.cache.roles.keys().cloned().collect());
        [misspelt, self.unused_models(), self.source_warnings(), self.trace_export().unwrap_or_default().1]
            .concat()
    }

    /// Warnings about settings of models that nothing uses, whose names may be misspelt.
    fn unused_models(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, provider) in &self.providers {
            for model in provider.models.keys() {
                let link = format!("{name}/{model}");
                if !self.roles.values().flatten().chain(&self.memory.embed).any(|used| *used == link) {
                    warnings
                        .push(format!("providers.{name}.models.{model} has no effect: no role lists {link}"));
                }
            }
        }
        warnings
    }

    /// Checks values, and how options relate.
    ///
    /// # Errors
    ///
    /// A value is invalid, or options contradict each other.
    pub fn check(&self) -> Result<(), Error> {
        let invalid = |message: String| Err(Error::Invalid(message));
        self.node.check(self.tls.is_some(), self.is_anonymous()).map_err(Error::Invalid)?;
        let partner =
            self.partner.as_ref().map(|partner| partner.check(self.tls.is_some(), self.is_anonymous()));
        partner.unwrap_or(Ok(())).map_err(Error::Invalid)?;
        self.mesh.as_ref().map_or(Ok(()), |mesh| mesh.check(self.node.region)).map_err(Error::Invalid)?;
        if self.node.standby && self.partner.is_none() {
            return invalid("node.standby (--standby) needs [partner], the cluster to copy".into());
        }
        self.tenants
            .iter()
            .try_for_each(|(name, tenant)| tenant.check(name, self))
            .map_err(Error::Invalid)?;
        self.backup.as_ref().map_or(Ok(()), |backup| backup.check(self.sla.tier)).map_err(Error::Invalid)?;
        self.archive.as_ref().map_or(Ok(()), Archive::check).map_err(Error::Invalid)?;
        self.audit.as_ref().map_or(Ok(()), Audit::check).map_err(Error::Invalid)?;
        Scrub::interval(self.scrub.as_ref()).map_err(Error::Invalid)?;
        self.encryption_options().map_err(Error::Invalid)?;
        self.alerts.check().map_err(Error::Invalid)?;
        self.evaluation.check().map_err(Error::Invalid)?;
        self.check_credentials().map_err(Error::Invalid)?;
        self.tools.check(self).map_err(Error::Invalid)?;
        self.check_secrets().map_err(Error::Invalid)?;
        self.cache.check().map_err(Error::Invalid)?;
        self.memory.check(&self.providers).map_err(Error::Invalid)?;
        self.redis.as_ref().map_or(Ok(()), Redis::check).map_err(Error::Invalid)?;
        self.tls.as_ref().map_or(Ok(()), Tls::check).map_err(Error::Invalid)?;
        self.check_dashboard().map_err(Error::Invalid)?;
        self.http.check().map_err(Error::Invalid)?;
        self.sla.check().map_err(Error::Invalid)?;
        self.trace_export().map_err(Error::Invalid)?;
        for (role, chain) in &self.roles {
            for link in chain {
                let Some((provider, model)) = link.split_once('/') else {
                    return invalid(format!("roles.{role}: expected provider/model, found {link:?}"));
                };
                if !self.providers.contains_key(provider) || model.is_empty() {
                    let known = self.providers.keys().cloned().collect::<Vec<_>>().join(", ");
                    return invalid(format!(
                        "roles.{role}: {link:?} names no configured provider; configured are: {known}"
                    ));
                }
            }
        }
        if !self.providers.is_empty() && self.roles.get("default").is_none_or(Vec::is_empty) {
            return invalid("roles.default needs at least one provider/model".into());
        }
        for (name, price) in &self.prices {
            price.check(name).map_err(Error::Invalid)?;
        }
        self.log.check().map_err(Error::Invalid)?;
        self.providers.iter().try_for_each(|(name, provider)| provider.check(name)).map_err(Error::Invalid)
    }

    /// The configuration as TOML for display, with the secrets in its URLs redacted. Comments say what variables and
    /// the tier have set.
    #[must_use]
    pub fn print(&self) -> String {
        let settings = toml::to_string_pretty(&self.redacted()).unwrap_or_default();
        format!("{}{settings}", self.source_comments())
    }

    /// Converts a node's configuration, as stored in a backup, to a TOML file.
    ///
    /// # Errors
    ///
    /// A value cannot be represented in TOML.
    pub fn from_backup(stored: &serde_json::Value) -> Result<String, toml::ser::Error> {
        toml::to_string_pretty(&without_nulls(stored))
    }

    /// A copy that is safe to show, with the secrets in its URLs redacted.
    pub(crate) fn redacted(&self) -> Self {
        let mut redacted = Self { traces: self.effective_traces(), ..self.clone() };
        let providers = redacted.providers.values_mut().map(|provider| &mut provider.base_url);
        let webhook = redacted.alerts.webhook.iter_mut().filter_map(|webhook| webhook.url.as_mut());
        let heartbeat = redacted.alerts.heartbeat.iter_mut().filter_map(|heartbeat| heartbeat.url.as_mut());
        let traces = redacted.traces.iter_mut().map(|traces| &mut traces.otlp);
        let backup = redacted.backup.iter_mut().map(|backup| &mut backup.to);
        let backup = backup.chain(redacted.archive.iter_mut().map(|archive| &mut archive.to));
        let audit = redacted.audit.iter_mut().filter_map(|audit| audit.https.as_mut());
        let backup = backup.chain(audit.map(|https| &mut https.url));
        let redis = redacted.redis.iter_mut().filter_map(|redis| redis.url.as_mut());
        let mcp = redacted.tools.mcp.values_mut().flat_map(|McpServer { url, oauth, .. }| {
            oauth.iter_mut().filter_map(|oauth| oauth.token_url.as_mut()).chain([url])
        });
        let log = redacted.log.url.iter_mut().chain(mcp);
        for url in
            providers.chain(webhook).chain(heartbeat).chain(traces).chain(backup).chain(redis).chain(log)
        {
            *url = without_secrets(url);
        }
        redacted
    }
}

/// Drops unset fields, as TOML has no null.
fn without_nulls(value: &serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            Value::Object(set.map(|(name, value)| (name.clone(), without_nulls(value))).collect())
        }
        Value::Array(values) => Value::Array(values.iter().map(without_nulls).collect()),
        value => value.clone(),
    }
}

/// Redacts a URL's user, password and query.
fn without_secrets(url: &str) -> String {
    let (rest, query) = url.split_once('?').map_or((url, None), |(rest, query)| (rest, Some(query)));
    let mut redacted = match (rest.split_once("://"), rest.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://[redacted]@{host}"),
        _ => rest.to_owned(),
    };
    if query.is_some() {
        redacted.push_str("?[redacted]");
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_keys_are_rejected_with_their_line() {
        let error = Config::parse("[node]\nhtpp = \"127.0.0.1:1\"\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("htpp"), "{error}");
    }

    #[test]
    fn inconsistent_settings_are_rejected() {
        let check = |text: &str| Config::parse(text).unwrap().check().unwrap_err().to_string();
        assert!(check("[node]\nhttp = \"0.0.0.0:7100\"").contains("not loopback"));
        assert!(check("[node]\nheartbeat_ms = 50").contains("heartbeat_ms must be 100 to 1000; found 50"));
        assert!(check("[roles]\ndefault = [\"zai\"]").contains("expected provider/model"));
        assert!(
            check("[cache]\nanswer_kib_max = 0").contains("answer_kib_max from 1 to 1024; found 64 and 0")
        );
        assert!(check("[roles]\ndefault = [\"zai/glm\"]").contains("names no configured provider"));
        assert!(check("[memory]\nembed = \"a/b\"").contains("names no configured provider"));
        assert!(check("[redis]\ntimeout_ms = 5").contains("either url or url_env"));
        assert!(check("[redis]\nurl = \"redis://h?db=3\"").contains("redis://host/3"));
        assert!(check("[redis]\nurl = \"redis://h\"\nca = \"ca.pem\"").contains("begins with rediss"));
        let provider = "[providers.p]\nwire = \"openai\"\nbase_url = \"http://127.0.0.1:1/\"\n";
        assert!(check(provider).contains("roles.default"));
        for wrong in [
            "to = \"\"",
            "to = \"b\"\nevery_minutes = 0",
            "to = \"b\"\nkeep = 0",
            "to = \"b\"\nmib_per_second = 0",
        ] {
            assert!(
                check(&format!("[backup]\n{wrong}")).contains("`mib_per_second` from 1 to 100000"),
                "{wrong}"
            );
        }
    }

    #[test]
    fn printed_configuration_redacts_secrets_in_urls() {
        let text = "[roles]\ndefault = [\"p/m\"]\n[providers.p]\nwire = \"openai\"\n\
                    base_url = \"https://user:canary-password@127.0.0.1/v1?key=canary-query\"\n";
        let config = Config::parse(text).unwrap();
        config.check().unwrap();
        let printed = config.print();
        assert!(!printed.contains("canary") && printed.contains("[redacted]@127.0.0.1/v1"), "{printed}");
        assert_eq!(Config::parse(&printed).unwrap().roles, config.roles);
    }

    #[test]
    fn invalid_log_collectors_are_rejected() {
        let refused = |text: &str| Config::parse(text).unwrap().check().unwrap_err().to_string();
        assert!(refused("[log]\nurl = \"collector:443\"").contains("http://"));
        assert!(refused("[log]\nurl = \"https://c:port\"").contains("invalid port"));
        assert!(refused("[log]\ntoken_env = \"T\"").contains("log.url"));
    }
}
