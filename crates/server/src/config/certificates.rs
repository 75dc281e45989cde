//! `[tls]`: certificates, authorities and revocation lists.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// TLS certificates of the node, all in PEM. Changed files are reloaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// Certificate for the host names others reach the node at, followed by any intermediates up to the
    /// authority's.
    pub cert: PathBuf,
    /// Private key of the certificate.
    pub key: PathBuf,
    /// Certificate authority that signs the nodes of the cluster.
    pub ca: PathBuf,
    /// Further names that peer certificates may carry, besides those of this node's own certificate, of the nodes
    /// in `join`, and of members. Hosts, addresses or URIs; `*.nodes.example` matches any host directly below a
    /// domain, and `spiffe://cluster/node/*` any URI with that prefix. A new node whose name matches none of these
    /// is refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// Revocation lists for the certificates of peers: one of each authority, intermediate ones included. Not for
    /// routers. Lists must be of version 2, for which `openssl ca` needs a `crlnumber` file. Nothing is fetched, and a
    /// list still counts after its `nextUpdate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl: Option<PathBuf>,
    /// The oldest version of TLS that clients and peers may use. Default: `1.2`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_version: Option<TlsVersion>,
    /// What differs on the HTTP and gRPC ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<TlsClients>,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub enum TlsVersion {
    /// TLS 1.2.
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    Tls13,
}

/// TLS on the HTTP and gRPC ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TlsClients {
    /// Certificate that clients, routers and other clusters see instead of `tls.cert`, from any authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// Private key of that certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// Certificate authority that signs the certificates of clients. With it, clients may present one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Revocation lists for the certificates of clients: one of each authority, intermediate ones included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl: Option<PathBuf>,
}

impl Tls {
    /// Whether clients may present certificates.
    #[must_use]
    pub fn verifies_clients(&self) -> bool {
        self.clients.as_ref().is_some_and(|clients| clients.ca.is_some())
    }

    pub(crate) fn files(&self) -> tls::Files {
        tls::Files { cert: self.cert.clone(), key: self.key.clone(), ca: self.ca.clone() }
    }

    pub(crate) fn options(&self) -> tls::Options {
        let clients = self.clients.as_ref();
        tls::Options {
            crl: self.crl.clone(),
            needs_tls13: self.min_version == Some(TlsVersion::Tls13),
            for_clients: clients.and_then(|clients| clients.cert.clone().zip(clients.key.clone())),
            client_ca: clients.and_then(|clients| clients.ca.clone()),
            client_crl: clients.and_then(|clients| clients.crl.clone()),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let Some(clients) = &self.clients else { return Ok(()) };
        if clients.cert.is_some() != clients.key.is_some() {
            return Err("[tls.clients] needs both cert and key, or neither".into());
        }
        if clients.crl.is_some() && clients.ca.is_none() {
            return Err("tls.clients.crl needs tls.clients.ca, the authority of the clients".into());
        }
        Ok(())
    }

    pub(super) fn check_for_router(&self) -> Result<(), String> {
        if self.crl.is_some() {
            return Err(
                "tls.crl is for the peers of nodes; for the clients of a router, use tls.clients.crl".into(),
            );
        }
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const TLS: &str = "[tls]\ncert = 'c'\nkey = 'k'\nca = 'a'\n";

    #[test]
    fn incomplete_settings_are_refused() {
        let refused = |more: &str| {
            let checked = Config::parse(&format!("{TLS}{more}"))
                .and_then(|config| config.check().map_err(|error| error.to_string()));
            checked.unwrap_err()
        };
        assert!(refused("[tls.clients]\ncert = 'p'").contains("both cert and key"));
        assert!(refused("[tls.clients]\ncrl = 'l'").contains("needs tls.clients.ca"));
        assert!(refused("min_version = '1.1'").contains("expected `1.2` or `1.3`"));
    }

    #[test]
    fn a_router_has_no_peers_to_revoke() {
        let tls = Config::parse(&format!("{TLS}crl = 'l'")).unwrap().tls.unwrap();
        assert_eq!(tls.check(), Ok(()));
        assert!(tls.check_for_router().unwrap_err().contains("use tls.clients.crl"));
    }
}
