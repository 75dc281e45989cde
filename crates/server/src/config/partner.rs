//! `[partner]`: the other clusters that hold the same sessions.

use std::{net::SocketAddr, path::PathBuf};

use providers::Redactor;
use quic::Connector;
use regions::{RejoinPolicy, Route, Routes};
use serde::{Deserialize, Serialize};

use super::dial::{Dialer, endpoint, grpc_endpoint, read_token};

/// One or two other clusters that hold the same sessions. One cluster owns them, the others are its standbys. Configure
/// each with the nodes of the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Partner {
    /// gRPC URLs of all nodes of the other clusters, such as `https://us-1.example.com:7101`, or `quic://` and the
    /// address that they `listen` on.
    pub urls: Vec<String>,
    /// Number of clusters that hold the sessions, with this one: 2 or 3. The same for all of them. Default: 2.
    #[serde(default = "default_clusters")]
    pub clusters: usize,
    /// Name of the region in which this cluster runs, as routers know it. `regions drain` and `regions failover --to`
    /// need it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// UDP address on which this node accepts QUIC connections of the other clusters, with `cert` or else the
    /// certificate of `[tls]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Certificate for `listen` alone, in PEM, so that QUIC works without `[tls]`. It needs `key` and `ca`, and is
    /// reloaded when it changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// Private key of `cert`, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// How QUIC finds out how much the network can carry: by the time that packets wait (`delay`), or by those that are
    /// lost (`cubic`). Default: `delay`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub congestion: Option<Congestion>,
    /// Environment variable with a token of the other clusters that has `admin = true`. Alternatively, the variable of
    /// this name with `_FILE` appended names a file with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_env: Option<String>,
    /// Certificate authority of the other clusters' nodes, in PEM; reloaded when it changes. Default: the authorities
    /// that the system trusts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// HTTP or HTTPS URLs of the gRPC API of the witness: a cluster that has no copy of the sessions, with a node in
    /// each place and at least three. With it, changes wait for a second cluster, and a standby takes over by
    /// itself when the owner is lost. Configure the same one for all clusters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witness: Vec<String>,
    /// Environment variable with a token of the witness that has `admin = true`, or with `_FILE` appended, a file with
    /// it. With one of its own, the witness holds no token that can read sessions. Default: `token_env`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness_token_env: Option<String>,
    /// Whether a standby that can no longer follow its owner copies it again by itself. It first saves what only it
    /// has, below `set-aside` in the data directory. The same on all nodes of a cluster. Default: true with a witness,
    /// else only if all that the owner lacks are ticks and measurements.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejoin: Option<bool>,
    /// Name of these clusters, if the witness serves several sets. The same for all of them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// MiB of log that each node keeps for the other clusters, 1 to 1,048,576. If one is away for longer than this
    /// lasts, it has to be copied again. Default: 1,024.
    #[serde(default = "default_log_kept_mib")]
    pub log_kept_mib: u64,
}

/// Congestion control of QUIC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Congestion {
    /// By the time that packets wait in queues.
    #[default]
    Delay,
    /// RFC 9438.
    Cubic,
}

impl From<Congestion> for quic::Congestion {
    fn from(of: Congestion) -> Self {
        match of {
            Congestion::Delay => Self::Delay,
            Congestion::Cubic => Self::Cubic,
        }
    }
}

fn default_clusters() -> usize {
    2
}

fn default_log_kept_mib() -> u64 {
    1_024
}

impl Partner {
    /// Another cluster with the given nodes, and defaults for the rest.
    #[must_use]
    pub fn new(urls: Vec<String>) -> Self {
        Self {
            urls,
            clusters: default_clusters(),
            location: None,
            listen: None,
            cert: None,
            key: None,
            congestion: None,
            token_env: None,
            ca: None,
            witness: Vec::new(),
            witness_token_env: None,
            rejoin: None,
            name: String::new(),
            log_kept_mib: default_log_kept_mib(),
        }
    }

    pub(super) fn check(&self, has_tls: bool, no_tokens: bool) -> Result<(), String> {
        if self.cert.is_some() || self.key.is_some() {
            if self.quic_files().is_none() {
                return Err("partner.cert: expected all of partner.cert, partner.key and partner.ca".into());
            }
            if self.listen.is_none() {
                return Err("partner.cert: only the QUIC listener uses it, which needs partner.listen".into());
            }
        } else if self.listen.is_some() && !has_tls {
            return Err("partner.listen: QUIC is always encrypted, so it needs [tls] or partner.cert".into());
        }
        if self.witness_token_env.is_some() && self.witness.is_empty() {
            return Err("partner.witness_token_env: needs partner.witness".into());
        }
        if let Some(address) = self.listen.filter(|address| !address.ip().is_loopback() && no_tokens) {
            return Err(format!("partner.listen = {address} is not loopback: configure [[tokens]]"));
        }
        let has_quic = self.listen.is_some() || self.urls.iter().any(|url| url.starts_with("quic://"));
        if self.congestion.is_some() && !has_quic {
            return Err("partner.congestion: only QUIC has it, which needs quic:// URLs or listen".into());
        }
        if self.urls.is_empty() {
            return Err("partner.urls: expected the gRPC URL of at least one node of another cluster".into());
        }
        if !(2..=3).contains(&self.clusters) {
            return Err(format!("partner.clusters: expected 2 or 3, found {}", self.clusters));
        }
        if self.clusters > 2 && self.witness.is_empty() {
            return Err(
                "partner.witness: three clusters need one, which decides who of them takes over".into()
            );
        }
        if !(1..=1 << 20).contains(&self.log_kept_mib) {
            return Err(format!("partner.log_kept_mib: expected 1 to 1048576, found {}", self.log_kept_mib));
        }
        self.urls.iter().try_for_each(|url| endpoint("partner.urls", url).map(drop))?;
        self.witness.iter().try_for_each(|url| grpc_endpoint("partner.witness", url).map(drop))
    }

    /// The files of the certificate for QUIC alone, if there is one.
    pub(crate) fn quic_files(&self) -> Option<tls::Files> {
        Some(tls::Files { cert: self.cert.clone()?, key: self.key.clone()?, ca: self.ca.clone()? })
    }

    /// How to connect to the nodes and the witness.
    pub(crate) fn connect(&self, redactor: &Redactor) -> Result<Routes, String> {
        let dialer = Dialer::new("partner", self.ca.as_deref())?;
        let quic = || {
            Connector::new(self.ca.as_deref(), self.congestion.unwrap_or_default().into())
                .map_err(|error| format!("partner.ca: {error}"))
        };
        let route = |url: &String| {
            let endpoint = dialer.secure(endpoint("partner.urls", url)?)?;
            Ok(Route { endpoint, quic: url.starts_with("quic://").then(quic).transpose()? })
        };
        let nodes = self.urls.iter().map(route).collect::<Result<_, String>>()?;
        let witness = self.witness.iter().map(|url| dialer.secure(grpc_endpoint("partner.witness", url)?));
        let witness: Vec<_> = witness.collect::<Result<_, String>>()?;
        let token = read_token("partner.token_env", self.token_env.as_ref(), redactor)?;
        let witness_token =
            read_token("partner.witness_token_env", self.witness_token_env.as_ref(), redactor)?;
        let witness_token = witness_token.or_else(|| token.clone());
        let witness = (!witness.is_empty()).then(|| (witness, self.name.clone()));
        let rejoin = match self.rejoin {
            Some(false) => RejoinPolicy::Never,
            None if self.witness.is_empty() => RejoinPolicy::IfNothingIsLost,
            Some(true) | None => RejoinPolicy::Always,
        };
        let (clusters, location) = (self.clusters, self.location.clone());
        Ok(Routes { nodes, witness, token, witness_token, rejoin, clusters, location })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::dial::CONNECT_TIMEOUT, *};

    #[test]
    fn urls_of_the_partner_are_checked() {
        let check = |urls: &[&str]| {
            toml::from_str::<Partner>(&format!("urls = {urls:?}")).unwrap().check(false, true)
        };
        assert_eq!(check(&["http://a:7101", "https://b:7101", "quic://c:7103"]), Ok(()));
        let many =
            toml::from_str::<Partner>("urls = [\"http://a:7101\"]\nclusters = 4").unwrap().check(false, true);
        assert!(many.is_err_and(|error| error.starts_with("partner.clusters: expected 2 or 3")));
        for urls in [&[][..], &["a:7101"], &["quic://a"], &["http://a:7101", ""]] {
            assert!(check(urls).is_err_and(|error| error.contains("partner.urls: expected")), "{urls:?}");
        }
    }

    #[test]
    fn a_witness_has_an_http_url() {
        let check = |witness: &str| {
            let text = format!("urls = [\"http://a:7101\"]\nwitness = [{witness:?}]\nname = \"p\"");
            toml::from_str::<Partner>(&text).unwrap().check(false, true)
        };
        assert_eq!(check("https://w:7101"), Ok(()));
        for url in ["quic://w:7103", "w:7101", ""] {
            assert!(check(url).is_err_and(|error| error.starts_with("partner.witness: expected")), "{url:?}");
        }
    }

    #[test]
    fn quic_needs_certificates_and_tokens() {
        let check = |more: &str, has_tls, no_tokens| {
            let partner: Partner = toml::from_str(&format!("urls = [\"https://a\"]\n{more}")).unwrap();
            partner.check(has_tls, no_tokens).map_err(|error| error.split(':').next().unwrap().to_owned())
        };
        let refused = |what: &str| Err(what.to_owned());
        let (here, anywhere) = ("listen = \"127.0.0.1:1\"", "listen = \"0.0.0.0:1\"\ncongestion = \"cubic\"");
        assert_eq!(check(here, false, true), refused("partner.listen"));
        assert_eq!(check(here, true, true), Ok(()));
        assert_eq!(check(anywhere, true, true), refused("partner.listen = 0.0.0.0"));
        assert_eq!(check(anywhere, true, false), Ok(()));
        let files = "cert = 'c'\nkey = 'k'\nca = 'a'";
        assert_eq!(check(&format!("{here}\n{files}"), false, true), Ok(()));
        assert_eq!(check(&format!("{here}\ncert = 'c'\nkey = 'k'"), true, true), refused("partner.cert"));
        assert_eq!(check(files, false, true), refused("partner.cert"));
        assert_eq!(check("congestion = \"cubic\"", true, false), refused("partner.congestion"));
    }

    #[tokio::test]
    async fn the_handshake_with_a_frozen_partner_times_out() {
        let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = format!("urls = [\"https://{}\"]", frozen.local_addr().unwrap());
        let routes = toml::from_str::<Partner>(&config).unwrap().connect(&Redactor::default()).unwrap();
        let connected = tokio::time::timeout(4 * CONNECT_TIMEOUT, routes.nodes[0].endpoint.connect()).await;
        let error = connected.expect("a timeout of its own").unwrap_err();
        assert!(format!("{error:?}").contains("HandshakeTimeout"), "{error:?}");
    }
}
