//! `--master`: the master keys of commands that read encrypted data without a node.

use anyhow::anyhow;
use clap::Args;
use keyring::Masters;

#[derive(Debug, Args)]
pub(crate) struct MasterArgs {
    /// Master key that decrypts the data, written like `encryption.master`, such as file:PATH; may be repeated.
    #[arg(long, value_name = "KEY")]
    master: Vec<String>,
}

impl MasterArgs {
    pub(crate) fn masters(&self) -> anyhow::Result<Masters> {
        server::config::masters(&self.master).map_err(|error| anyhow!("--master: {error}"))
    }
}
