//! `certs`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, ensure};
use clap::Subcommand;

use crate::output::line;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a CA and a single certificate that all nodes share. The CA's key is discarded, so it can never
    /// sign anything else. For development, and for clusters whose nodes may share one identity.
    Dev {
        /// Directory for ca.pem, node.pem and node.key.
        #[arg(long, default_value = "orchestra-certs")]
        out: PathBuf,
        /// Host name or address of a node; may be repeated. `localhost`, `127.0.0.1` and `::1` are always
        /// included.
        #[arg(long = "host")]
        hosts: Vec<String>,
        /// Validity in days.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Replace files that exist. Nodes and clients that trust the former CA refuse the new certificate.
        #[arg(long)]
        force: bool,
    },
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let Command::Dev { out, hosts, days, force } = command;
    let tls::DevCertificates { ca, cert, key } = tls::DevCertificates::in_directory(&out);
    for path in [ca, cert, key] {
        let is_free = force || path.symlink_metadata().is_err();
        ensure!(is_free, "{} exists, so nothing was written; --force replaces it", path.display());
    }
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let hosts: Vec<String> = local.into_iter().chain(hosts).collect();
    let files = tls::dev_certificates(&out, &hosts, DAY * days).with_context(|| out.display().to_string())?;
    line(format!(
        "created certificates for {} ({days} days)\n\nIn the configuration of each node:\n  [tls]\n  \
         cert = {:?}\n  key = {:?}\n  ca = {:?}\n\nFor clients: --ca {}",
        hosts.join(", "),
        files.cert,
        files.key,
        files.ca,
        files.ca.display()
    ));
    Ok(ExitCode::SUCCESS)
}
