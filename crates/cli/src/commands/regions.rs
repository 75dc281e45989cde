//! `router` and `regions`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{Args, Subcommand};
use serde_json::json;
use server::{Redactor, RegionRouter, config};

use super::node::{init_logging, until_stopped};
use crate::{
    Remote,
    output::{Format, json as print_json, line, table, text},
};

/// How long requests in flight have to finish when the router stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct RouterArgs {
    /// Configuration file (TOML): the regions and their nodes.
    #[arg(long)]
    config: PathBuf,
    /// Exit when standard input closes, so that the router never outlives its parent process.
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
}

/// Runs a router until it is asked to stop.
pub(crate) async fn router(args: RouterArgs) -> anyhow::Result<ExitCode> {
    if args.until_stdin_closes {
        super::node::exit_with_parent();
    }
    let config = config::Router::load(&args.config)?;
    let (_logs, _log_guard) = init_logging(&config.log, &Redactor::default())?;
    let router = RegionRouter::start(config)?;
    tracing::info!(http = %router.address(), "ready");
    until_stopped().await?;
    router.stop(STOP_TIMEOUT).await;
    Ok(ExitCode::SUCCESS)
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show all regions as a router sees them. Exit code 4 if one takes no requests.
    Status {
        #[command(flatten)]
        remote: Remote,
    },
    /// Make a standby the owner of a region's sessions.
    ///
    /// The present owner stops taking requests, and the standby begins once it has everything. Nothing is lost.
    Failover {
        /// Name of the region.
        #[arg(value_name = "REGION")]
        name: String,
        /// Take the sessions over although their owner does not answer. What it acknowledged and the standby has not
        /// received is then missing.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status { remote } => status(&remote).await,
        Command::Failover { name, force, remote } => {
            let path = format!("/v1/regions/{name}/failover");
            let moved = remote.client()?.post(&path, &json!({"force": force})).await?;
            match remote.output {
                Format::Json => print_json(&moved),
                Format::Table | Format::Markdown => {
                    line(format!("a standby owns the sessions of {name} now"))
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn status(remote: &Remote) -> anyhow::Result<ExitCode> {
    let status = remote.client()?.get("/v1/regions").await?;
    let regions = status["regions"].as_array().cloned().unwrap_or_default();
    match remote.output {
        Format::Json => print_json(&status),
        Format::Table | Format::Markdown => {
            line(format!("region of this router: {}", text(&status["here"])));
            let columns = [
                ("region", "/name"),
                ("number", "/number"),
                ("epoch", "/epoch"),
                ("nodes", "/nodes"),
                ("taking requests", "/acting"),
                ("on standby", "/standby"),
                ("standby behind (ms)", "/standby_behind_ms"),
                ("packets lost (%)", "/packet_loss_percent"),
                ("failing", "/failing"),
                ("round trip (ms)", "/round_trip_ms"),
            ];
            table(&columns, &regions);
        }
    }
    let is_whole = regions.iter().all(|region| region["acting"].as_u64() > Some(0));
    Ok(ExitCode::from(if is_whole { 0 } else { 4 }))
}
