//! A certificate that all nodes of a run share, for TLS and QUIC between namespaces.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use testkit::{HostSpec, binary};

/// UDP port on which nodes accept QUIC.
pub(crate) const QUIC_PORT: u16 = 7103;

pub(crate) struct Certificates {
    /// The file of the CA, and its content.
    pub(crate) ca_file: PathBuf,
    pub(crate) ca: Vec<u8>,
    /// The table `[tls]` of a node.
    pub(crate) config: String,
}

impl Certificates {
    /// Issues the certificate for the addresses of these hosts.
    pub(crate) fn issue<'a>(
        directory: &Path,
        hosts: impl IntoIterator<Item = &'a HostSpec>,
    ) -> anyhow::Result<Self> {
        let mut command = Command::new(binary()?);
        command.args(["certs", "dev", "--force", "--out"]).arg(directory);
        command.args(hosts.into_iter().map(|host| format!("--host={}", host.http.ip())));
        let output = command.output()?;
        anyhow::ensure!(output.status.success(), "{output:?}");
        let [cert, key, ca_file] = ["node.pem", "node.key", "ca.pem"].map(|name| directory.join(name));
        let config = format!("[tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca_file:?}\n");
        Ok(Self { ca: std::fs::read(&ca_file)?, ca_file, config })
    }
}
