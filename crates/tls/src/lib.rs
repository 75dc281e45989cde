//! Certificates of a node: loading, reloading, and the TLS configuration of connections.
//!
//! A node has a certificate, its private key, and the certificate of the authority that signs the nodes of its
//! cluster. Nodes authenticate each other with certificates of that authority (mutual TLS); clients verify the
//! node's certificate and authenticate with a token or a certificate. Changed files are reloaded: new connections use
//! the new certificates, and existing ones continue unless the certificate of their other end is revoked.
//!
//! - **Invariant:** certificates that fail to load never replace those in use.
//! - **Invariant:** a peer must present a certificate that the authority signed for the name of a node
//!   (`names.rs`).
//! - **Invariant:** incoming connections leave a twelfth of the limit of open files, and those of clients a sixth,
//!   apart from the few that are being told so (`shedding.rs`).
//! - TLS 1.3 and 1.2, with aws-lc-rs as the only crypto provider.
//! - **Not here:** authorization.

mod authorities;
mod client;
mod connection;
mod dev;
mod incoming;
mod material;
mod names;
mod shedding;
mod sockets;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

pub use authorities::Authorities;
use bytes::Bytes;
pub use client::{client_config, http_client_config};
pub use connection::{ClientCertificate, Connection, Remote};
pub use dev::{DevCertificates, add_dev_hosts, dev_certificates};
pub use incoming::Incoming;
pub use material::{Expiry, Material};
pub use names::Peers;
pub use shedding::{Duplex, Refuse};
pub use sockets::{ListenerKind, Port, Sockets};
use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};

/// Interval between checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Paths of a node's certificates and key, all in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// The node's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authority's certificate, or several while the authority is being replaced.
    pub ca: PathBuf,
}

/// What a node may have besides its [`Files`]. All files are in PEM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// Revocation lists for the certificates of peers.
    pub crl: Option<PathBuf>,
    /// Whether TLS 1.2 is refused.
    pub needs_tls13: bool,
    /// The certificate that clients see instead of the node's, and its key.
    pub for_clients: Option<(PathBuf, PathBuf)>,
    /// The authorities of clients. Without any, clients are not asked for a certificate.
    pub client_ca: Option<PathBuf>,
    /// Revocation lists for the certificates of clients.
    pub client_crl: Option<PathBuf>,
}

/// An error of the certificate files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// The content of a file is invalid.
    #[error("{path}: {reason}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The TLS library refuses a certificate.
    #[error(transparent)]
    Refused(#[from] tokio_rustls::rustls::Error),
}

fn read(path: &Path) -> Result<Bytes, Error> {
    let read = textfile::read(path);
    Ok(read.map_err(|source| Error::Read { path: path.to_owned(), source })?.into())
}

fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let invalid = |reason: String| Error::Invalid { path: path.to_owned(), reason };
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.map_err(|error| invalid(format!("invalid PEM certificate: {error}")))?;
    if all.is_empty() { Err(invalid("the file contains no PEM certificate".into())) } else { Ok(all) }
}

/// Certificates of a node, reloaded when they change. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tls {
    files: Files,
    options: Arc<Options>,
    peers: Peers,
    material: Arc<watch::Sender<Arc<Material>>>,
}

impl Tls {
    /// Loads the files.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or its content is invalid.
    pub fn load(files: Files) -> Result<Self, Error> {
        Self::load_with(files, Options::default())
    }

    /// Loads the files, and those that the options name.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or its content is invalid.
    pub fn load_with(files: Files, options: Options) -> Result<Self, Error> {
        let peers = Peers::default();
        let material = watch::Sender::new(Arc::new(Material::load(&files, &options, &peers)?));
        Ok(Self { files, options: Arc::new(options), peers, material: Arc::new(material) })
    }

    /// Names accepted from peers, including those in this node's own certificate.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// The certificates in use.
    #[must_use]
    pub fn current(&self) -> Arc<Material> {
        Arc::clone(&self.material.borrow())
    }

    /// Subscribes to changes of the certificates in use.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Arc<Material>> {
        self.material.subscribe()
    }

    /// Reloads the files whenever one of them changes. Never returns.
    pub async fn watch(self) {
        let mut known = self.modified();
        let mut tick = tokio::time::interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            let now = self.modified();
            if now == known {
                continue;
            }
            match Material::load(&self.files, &self.options, &self.peers) {
                Ok(material) => {
                    known = now;
                    self.material.send_replace(Arc::new(material));
                    tracing::info!(cert = %self.files.cert.display(), "certificates reloaded");
                }
                // Not all files may have been replaced yet: try again at the next tick.
                Err(error) => {
                    tracing::warn!(%error, "cannot load the changed certificates; keeping the current ones")
                }
            }
        }
    }

    fn modified(&self) -> Vec<Option<(SystemTime, u64)>> {
        let Options { crl, for_clients, client_ca, client_crl, .. } = &*self.options;
        let paths = [&self.files.cert, &self.files.key, &self.files.ca].into_iter();
        let paths = paths.chain(crl).chain(client_ca).chain(client_crl);
        let paths = paths.chain(for_clients.iter().flat_map(|(cert, key)| [cert, key]));
        let modified = |path: &PathBuf| {
            let metadata = std::fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        };
        paths.map(modified).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Otherwise the problem would show only in clients, which reject such a certificate.
    #[test]
    fn certificate_without_subject_alt_name_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let load = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let key = KeyPair::generate().unwrap();
            let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap().pem();
            let [cert, key_file, ca] = ["cert.pem", "key.pem", "ca.pem"].map(|name| temp.path().join(name));
            std::fs::write(&cert, &certificate).unwrap();
            std::fs::write(&ca, &certificate).unwrap();
            std::fs::write(&key_file, key.serialize_pem()).unwrap();
            Tls::load(Files { cert, key: key_file, ca }).map(|_| ()).map_err(|error| error.to_string())
        };
        assert_eq!(load(&["node.example"]), Ok(()));
        let refused = load(&[]).unwrap_err();
        assert!(refused.contains("cert.pem") && refused.contains("subjectAltName"), "{refused}");
    }
}
