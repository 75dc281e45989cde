//! The certificate with which a command or a worker authenticates, instead of a token.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;
use sdk::worker::ClientCertificate;

/// The files of a client certificate.
#[derive(Debug, Clone, Args)]
pub(crate) struct CertificateFiles {
    /// Client certificate, instead of a token (PEM file).
    #[arg(long, env = "ORCHESTRA_CLIENT_CERT", global = true)]
    pub(crate) client_cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM file).
    #[arg(long, env = "ORCHESTRA_CLIENT_KEY", global = true)]
    pub(crate) client_key: Option<PathBuf>,
}

impl CertificateFiles {
    pub(crate) fn read(&self) -> anyhow::Result<Option<ClientCertificate>> {
        let read = |path: &PathBuf| textfile::read(path).with_context(|| path.display().to_string());
        match (&self.client_cert, &self.client_key) {
            (None, None) => Ok(None),
            (Some(cert), Some(key)) => Ok(Some(ClientCertificate { cert: read(cert)?, key: read(key)? })),
            _ => bail!("expected both --client-cert and --client-key, or neither"),
        }
    }
}
