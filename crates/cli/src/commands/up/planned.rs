//! Turns the configuration of a node or a router into a file, and a process that reads it.

use std::{net::SocketAddr, path::PathBuf};

use anyhow::Context as _;
use serde::Serialize;
use server::{Config, config::Router};

use crate::commands::supervisor::Process;

/// Begins every derived configuration, and tells it from the files of users.
pub(in crate::commands) const HEADER: &str = "# Derived by `orchestra up`, which overwrites this file.";
/// Variables that would override what was derived for a node. The image sets the first one, for example.
const OVERRIDES: [&str; 8] = [
    "ORCHESTRA_DATA_DIR",
    "ORCHESTRA_HTTP",
    "ORCHESTRA_GRPC",
    "ORCHESTRA_PEER",
    "ORCHESTRA_ADVERTISE",
    "ORCHESTRA_NAME",
    "ORCHESTRA_JOIN",
    "ORCHESTRA_FOUND",
];

/// A process that has not started yet, and the configuration file that it needs.
pub(in crate::commands) struct Planned {
    pub(in crate::commands) process: Process,
    pub(super) file: PathBuf,
    settings: String,
}

impl Planned {
    /// Plans a node. Without a `log`, its output goes to the standard error of this process.
    pub(in crate::commands) fn node(
        name: &str,
        config: &Config,
        file: PathBuf,
        log: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let addresses = vec![config.node.http, config.node.grpc, config.node.peer];
        Self::new(name, "node", config, addresses, file, log)
    }

    /// Plans a router. Without a `log`, its output goes to the standard error of this process.
    pub(in crate::commands) fn router(
        name: &str,
        config: &Router,
        file: PathBuf,
        log: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        Self::new(name, "router", config, vec![config.listen], file, log)
    }

    fn new(
        name: &str,
        command: &str,
        config: &impl Serialize,
        addresses: Vec<SocketAddr>,
        file: PathBuf,
        log: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let settings = toml::to_string(config).with_context(|| file.display().to_string())?;
        let args = vec![command.into(), "--config".into(), file.clone().into()];
        let mut process = Process::new(name.to_owned(), args, addresses, log);
        process.hidden_variables = OVERRIDES.map(str::to_owned).into();
        Ok(Self { process, file, settings })
    }

    /// Keeps the process from inheriting these variables, and those that name files with their values.
    pub(super) fn without_secrets(mut self, variables: &[String]) -> Self {
        let hidden = variables.iter().flat_map(|variable| [variable.clone(), format!("{variable}_FILE")]);
        self.process.hidden_variables.extend(hidden);
        self
    }

    /// Writes the configuration below a line of comment, and replaces any file that is there.
    pub(in crate::commands) fn write(&self, header: &str) -> anyhow::Result<()> {
        let Self { file, settings, .. } = self;
        if let Some(directory) = file.parent() {
            std::fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
        }
        // A running process must never read half of it.
        let unfinished = file.with_extension("toml.unfinished");
        let written = std::fs::write(&unfinished, format!("{header}\n{settings}"));
        written.and_then(|()| std::fs::rename(&unfinished, file)).with_context(|| file.display().to_string())
    }
}
