//! `config` and `log`.

use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, bail};
use api::system::{GET_LOG_LEVELS, LogBody, SET_LOG_LEVELS};
use clap::Subcommand;
use server::{
    Config,
    config::{FileKind, Router, World},
};

use super::vendors;
use crate::{
    Remote,
    output::{Format, json as print_json, line, text, warn},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write a configuration for the vendors and clouds in the environment, and for a local Ollama. Contains no keys.
    Init {
        /// File to create; must not exist yet.
        #[arg(default_value = "orchestra.toml")]
        file: PathBuf,
    },
    /// Check the configuration file of a node, a router or a world, and the environment.
    Check {
        /// Configuration file.
        #[arg(env = "ORCHESTRA_CONFIG")]
        file: Option<PathBuf>,
    },
    /// Print the effective configuration of a node, without secrets. Comments say what variables and the tier set.
    Print {
        /// Configuration file.
        #[arg(env = "ORCHESTRA_CONFIG")]
        file: Option<PathBuf>,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Init { file } => {
            let vendors::Detected { vendors, warnings } = vendors::detect().await;
            let mut written =
                File::create_new(&file).with_context(|| format!("cannot create {}", file.display()))?;
            written.write_all(vendors::configuration(&vendors).as_bytes())?;
            let found: Vec<String> = vendors.iter().map(vendors::Vendor::detected_by).collect();
            line(match found.as_slice() {
                [] => format!("wrote an example to {}, because no API key is set", file.display()),
                found => format!("wrote {}, which uses {}", file.display(), found.join(", ")),
            });
            warnings.iter().for_each(|warning| warn(warning));
            line(format!("Next:\n  orchestra dev --config {}", file.display()));
        }
        Command::Check { file } => {
            let (unknown, warnings) = check(file.as_deref())?;
            for variable in unknown {
                line(format!("warning: unknown variable {variable}"));
            }
            warnings.iter().for_each(|warning| line(format!("warning: {warning}")));
            line("the configuration is valid");
        }
        Command::Print { file } => {
            if file.as_deref().map(FileKind::detect) == Some(FileKind::World) {
                bail!(
                    "this is the file of a world: `orchestra up FILE --host NAME --print` writes those of its nodes"
                );
            }
            line(Config::load(file.as_deref())?.print());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Checks a file of any kind, and the files of objectives and alerts that it names. Returns the unknown variables and
/// the other warnings.
fn check(file: Option<&Path>) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let check_rules = |config: &Config, has_standbys: bool| -> anyhow::Result<()> {
        let objectives = config.sla.objectives(has_standbys).context("[sla]")?;
        config.alerts.rules(&objectives).context("[alerts]")?;
        Ok(())
    };
    match file.map(|file| (FileKind::detect(file), file)) {
        Some((FileKind::Router, file)) => {
            Ok((Config::unknown_variables(), Router::load(file)?.origins.warnings().to_vec()))
        }
        Some((FileKind::World, file)) => {
            let world = World::load(file)?;
            for holders in world.holders() {
                check_rules(world.shared(), holders.clusters.len() > 1)?;
            }
            Ok((world.shared().unread_variables(), world.warnings()))
        }
        Some((FileKind::Node, _)) | None => {
            let config = Config::load(file)?;
            check_rules(&config, config.partner.is_some())?;
            Ok((config.unread_variables(), config.warnings()))
        }
    }
}

/// Shows or sets the log level of a node.
pub(crate) async fn log(level: Option<&str>, remote: &Remote) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let levels = match level {
        Some(level) => client.call(&SET_LOG_LEVELS).body(&LogBody { level: level.to_owned() }).send().await?,
        None => client.call(&GET_LOG_LEVELS).send().await?,
    };
    match remote.output {
        Format::Json => print_json(&levels.json),
        Format::Table | Format::Markdown => line(text(&levels.body.level)),
    }
    Ok(ExitCode::SUCCESS)
}
