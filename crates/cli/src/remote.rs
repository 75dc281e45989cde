//! The options that all commands share which send requests to a node or a router.

use std::path::PathBuf;

use clap::Args;

use crate::{
    client::{CertificateFiles, Client},
    output::{self, Format},
};

/// Options for connecting to nodes and for the output.
#[derive(Debug, Clone, Args)]
pub(crate) struct Remote {
    /// URL of a node, or several, comma-separated. If a node is unreachable, or belongs to a standby,
    /// the next one is tried.
    #[arg(long, env = "ORCHESTRA_URL", default_value = "http://127.0.0.1:7100", global = true)]
    pub(crate) url: String,
    /// CA certificate for https URLs (PEM file); by default the system's CAs are trusted.
    #[arg(long, env = "ORCHESTRA_CA", global = true)]
    pub(crate) ca: Option<PathBuf>,
    /// Bearer token.
    #[arg(long, env = "ORCHESTRA_TOKEN", hide_env_values = true, global = true)]
    pub(crate) token: Option<String>,
    /// File with the bearer token, for one that expires: it is read again. A token, also in the variable, wins.
    #[arg(long, env = "ORCHESTRA_TOKEN_FILE", global = true)]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) certificate: CertificateFiles,
    /// Name of the region that the command concerns, if --url is that of a router. Not needed for existing sessions:
    /// their ids contain the region.
    #[arg(long, env = "ORCHESTRA_REGION", global = true)]
    pub(crate) region: Option<String>,
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Table, global = true)]
    pub(crate) output: Format,
    /// Show all columns and full timestamps in tables, even if they do not fit the terminal.
    #[arg(long, global = true)]
    pub(crate) wide: bool,
}

impl Remote {
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        output::set_format(self.output, self.wide);
        let certificate = self.certificate.read()?;
        let client = Client::with_certificate(
            &self.url,
            self.token.clone(),
            certificate.as_ref(),
            self.ca.as_deref(),
            self.region.as_deref(),
        )?;
        Ok(client.with_token_file(self.token_file.clone()))
    }
}
