//! Builds the TLS configurations of a node from its files.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use tokio_rustls::rustls::{
    self, CertificateError, RootCertStore, ServerConfig,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::{ClientCertVerifierBuilder, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};
use tonic::transport::{ClientTlsConfig, Identity};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::{
    Error, Files, ListenerKind, Options, certificates,
    names::{self, PeerVerifier, Peers},
    read,
};

/// Certificates that were loaded together, and the TLS configurations built from them.
pub struct Material {
    cert: Bytes,
    key: Bytes,
    /// Server configuration of connections from peers, which must present a certificate.
    pub(crate) peers: Arc<ServerConfig>,
    /// Server configuration of connections from clients.
    clients: Arc<ServerConfig>,
    /// Verifies the peers that this node connects to.
    peer_verifier: Arc<WebPkiServerVerifier>,
    /// Verifies the chains of the peers that connect to this node.
    peer_chains: Arc<dyn ClientCertVerifier>,
    client_chains: Arc<dyn ClientCertVerifier>,
    expiries: Vec<Expiry>,
}

/// Expiry of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// `node` for the node's own certificate, `chain-1` and so on for intermediate ones, `ca-1` and so on for
    /// authorities. Those for clients have `clients-` before that.
    pub name: String,
    /// Expiry time in seconds since 1970.
    pub at: i64,
}

impl Material {
    /// Client configuration of connections to peers, and the verifier that goes with it.
    #[must_use]
    pub fn peer_client_config(&self) -> (ClientTlsConfig, Arc<dyn ServerCertVerifier>) {
        let config = ClientTlsConfig::new().identity(Identity::from_pem(&self.cert, &self.key));
        (config, Arc::<WebPkiServerVerifier>::clone(&self.peer_verifier))
    }

    /// Server configuration of connections from clients.
    #[must_use]
    pub fn clients(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.clients)
    }

    /// Expiry of every certificate.
    #[must_use]
    pub fn expiries(&self) -> &[Expiry] {
        &self.expiries
    }

    /// Whether a connection that was made with `chain` has to end. That of a peer outlasts its certificate and its
    /// authority, so that a mistake in a renewal does not stop the cluster.
    pub(crate) fn ends(&self, kind: ListenerKind, chain: &[CertificateDer<'_>]) -> bool {
        match kind {
            ListenerKind::Peers => verify(&*self.peer_chains, chain).is_err_and(|error| is_revoked(&error)),
            ListenerKind::Clients => verify(&*self.client_chains, chain).is_err(),
        }
    }

    pub(crate) fn load(files: &Files, options: &Options, allowed: &Peers) -> Result<Self, Error> {
        let mut expiries = Vec::new();
        let own = Credential::load(&files.cert, &files.key, "", &mut expiries)?;
        let trust = Trust::load(&files.ca, options.crl.as_deref(), "", &mut expiries)?;
        let peer_chains = trust.verifier().build().map_err(|error| trust.invalid(&error))?;
        trust.check_lists(&*peer_chains, &own.chain)?;
        let peer_verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&trust.roots), provider())
            .with_crls(trust.lists.iter().cloned())
            .build()
            .map_err(|error| trust.invalid(&error))?;
        let verifier = Arc::new(PeerVerifier { chain: Arc::clone(&peer_chains), peers: allowed.clone() });
        let mut peers = own.server_config(verifier, options)?;

        let client_chains = match &options.client_ca {
            Some(ca) => {
                let trust = Trust::load(ca, options.client_crl.as_deref(), "clients-", &mut expiries)?;
                // Clients with tokens have no certificate.
                trust.verifier().allow_unauthenticated().build().map_err(|error| trust.invalid(&error))?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let public = match &options.for_clients {
            Some((cert, key)) => Some(Credential::load(cert, key, "clients-", &mut expiries)?),
            None => None,
        };
        let mut clients =
            public.as_ref().unwrap_or(&own).server_config(Arc::clone(&client_chains), options)?;
        peers.alpn_protocols = vec![b"h2".to_vec()];
        clients.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // Nodes may share a certificate, so accept its names from peers.
        own.names.iter().for_each(|name| allowed.allow(name));
        Ok(Self {
            cert: own.cert_pem,
            key: own.key_pem,
            peers: Arc::new(peers),
            clients: Arc::new(clients),
            peer_verifier,
            peer_chains,
            client_chains,
            expiries,
        })
    }
}

impl std::fmt::Debug for Material {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Material").finish_non_exhaustive()
    }
}

/// A certificate that this process presents, and its key.
struct Credential<'a> {
    path: &'a Path,
    cert_pem: Bytes,
    key_pem: Bytes,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    names: Vec<String>,
}

impl<'a> Credential<'a> {
    fn load(
        path: &'a Path,
        key_path: &Path,
        prefix: &str,
        expiries: &mut Vec<Expiry>,
    ) -> Result<Self, Error> {
        let (cert_pem, key_pem) = (read(path)?, read(key_path)?);
        let chain = certificates(path, &cert_pem)?;
        let key = PrivateKeyDer::from_pem_slice(&key_pem)
            .map_err(|error| invalid(key_path, &format!("not a private key in PEM format: {error}")))?;
        let mut own_names = Vec::new();
        for (index, certificate) in chain.iter().enumerate() {
            let described = names::describe(certificate).map_err(|error| invalid(path, &error))?;
            let name = if index == 0 { format!("{prefix}node") } else { format!("{prefix}chain-{index}") };
            expiries.push(Expiry { name, at: described.expires });
            if index == 0 {
                own_names = described.names;
            }
        }
        if own_names.is_empty() {
            return Err(invalid(path, &"the certificate has no subjectAltName, so clients would reject it"));
        }
        Ok(Self { path, cert_pem, key_pem, chain, key, names: own_names })
    }

    fn server_config(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
        options: &Options,
    ) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(provider());
        let builder = if options.needs_tls13 {
            builder.with_protocol_versions(&[&TLS13])?
        } else {
            builder.with_safe_default_protocol_versions()?
        };
        builder
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| invalid(self.path, &error))
    }
}

/// Authorities, and the lists of the certificates that they have revoked.
struct Trust<'a> {
    /// The file to blame if no verifier can be built. The authorities have been checked by then.
    path: &'a Path,
    roots: Arc<RootCertStore>,
    lists: Vec<CertificateRevocationListDer<'static>>,
}

impl<'a> Trust<'a> {
    fn load(
        ca: &'a Path,
        crl: Option<&'a Path>,
        prefix: &str,
        expiries: &mut Vec<Expiry>,
    ) -> Result<Self, Error> {
        let authorities = certificates(ca, &read(ca)?)?;
        let mut roots = RootCertStore::empty();
        for (number, authority) in (1..).zip(&authorities) {
            let described = names::describe(authority).map_err(|error| invalid(ca, &error))?;
            expiries.push(Expiry { name: format!("{prefix}ca-{number}"), at: described.expires });
            roots.add(authority.clone()).map_err(|error| invalid(ca, &error))?;
        }
        let lists = crl.map(|path| revocation_lists(path, &authorities)).transpose()?.unwrap_or_default();
        Ok(Self { path: crl.unwrap_or(ca), roots: Arc::new(roots), lists })
    }

    /// If there are lists, a certificate whose issuer has none is refused.
    fn verifier(&self) -> ClientCertVerifierBuilder {
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.roots), provider())
            .with_crls(self.lists.iter().cloned())
    }

    /// Refuses lists with which no node of this cluster could be verified, by trying them on the node's own chain.
    fn check_lists(
        &self,
        verifier: &dyn ClientCertVerifier,
        own: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        match verify(verifier, own) {
            Err(
                error @ (rustls::Error::InvalidCertRevocationList(_)
                | rustls::Error::InvalidCertificate(CertificateError::UnknownRevocationStatus)),
            ) => Err(self.invalid(&format!(
                "expected a list signed by each authority in the chain of this node's certificate: {error}"
            ))),
            _ => Ok(()),
        }
    }

    fn invalid(&self, reason: &dyn std::fmt::Display) -> Error {
        invalid(self.path, reason)
    }
}

/// Reads the lists in a file, which must have one of each authority.
fn revocation_lists(
    path: &Path,
    authorities: &[CertificateDer<'_>],
) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    let pem = read(path)?;
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&pem).collect();
    let lists = lists.map_err(|error| invalid(path, &format!("invalid PEM revocation list: {error}")))?;
    let mut issuers = Vec::new();
    for list in &lists {
        let (_, parsed) = parse_x509_crl(list).map_err(|error| invalid(path, &error))?;
        issuers.push(parsed.issuer().as_raw().to_vec());
    }
    for authority in authorities {
        let (_, parsed) = parse_x509_certificate(authority).map_err(|error| invalid(path, &error))?;
        let subject = parsed.subject();
        if !issuers.iter().any(|issuer| issuer.as_slice() == subject.as_raw()) {
            let reason =
                format!("expected a revocation list in PEM of each authority, found none of {subject}");
            return Err(invalid(path, &reason));
        }
    }
    Ok(lists)
}

fn verify(verifier: &dyn ClientCertVerifier, chain: &[CertificateDer<'_>]) -> Result<(), rustls::Error> {
    let (leaf, intermediates) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).map(|_| ())
}

fn is_revoked(error: &rustls::Error) -> bool {
    matches!(error, rustls::Error::InvalidCertificate(CertificateError::Revoked))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

fn invalid(path: &Path, reason: &dyn std::fmt::Display) -> Error {
    Error::Invalid { path: path.to_owned(), reason: reason.to_string() }
}
