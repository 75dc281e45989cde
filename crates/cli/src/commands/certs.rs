//! `certs`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use anyhow::{Context as _, ensure};
use clap::Subcommand;

use crate::output::line;

const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a CA and a single certificate that all nodes share. For development, and for clusters whose nodes may
    /// share one identity.
    ///
    /// Run it again in the same directory to add hosts to the certificate. That needs the CA's key, ca.key, which no
    /// node should get.
    Dev {
        /// Directory for ca.pem, ca.key, node.pem and node.key.
        #[arg(long, default_value = "orchestra-certs")]
        out: PathBuf,
        /// Host name or address of a node; may be repeated. `localhost`, `127.0.0.1` and `::1` are always
        /// included.
        #[arg(long = "host")]
        hosts: Vec<String>,
        /// Validity in days.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Replace files that exist, with a new CA. Whoever trusts the former CA refuses the new certificate.
        #[arg(long)]
        force: bool,
    },
}

pub(crate) fn run(command: Command) -> anyhow::Result<ExitCode> {
    let Command::Dev { out, hosts, days, force } = command;
    let files = tls::DevCertificates::in_directory(&out);
    let ca_key = files.ca_key();
    if !force && ca_key.exists() {
        let hosts = tls::add_dev_hosts(&files, &hosts, DAY * days)
            .context("cannot add hosts, so nothing was written; --force replaces all files")?;
        let cert = files.cert.display();
        line(format!("{cert} is now valid for {}; copy it to the nodes", hosts.join(", ")));
        return Ok(ExitCode::SUCCESS);
    }
    for path in [&files.ca, &files.cert, &files.key, &ca_key] {
        let is_free = force || path.symlink_metadata().is_err();
        ensure!(is_free, "{} exists, so nothing was written; --force replaces it", path.display());
    }
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let hosts: Vec<String> = local.into_iter().chain(hosts).collect();
    let files = tls::dev_certificates(&out, &hosts, DAY * days).with_context(|| out.display().to_string())?;
    line(format!(
        "created certificates for {} ({days} days)\n\nIn the configuration of each node:\n  [tls]\n  \
         cert = {:?}\n  key = {:?}\n  ca = {:?}\n\nFor clients: --ca {}\n\nKeep {} off the nodes. With it, this \
         command adds hosts later.",
        hosts.join(", "),
        files.cert,
        files.key,
        files.ca,
        files.ca.display(),
        ca_key.display()
    ));
    Ok(ExitCode::SUCCESS)
}
