//! `router` and `regions`.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{Args, Subcommand};
use serde_json::json;
use server::{Redactor, RegionRouter, config};

use super::node::{init_logging, stop_signal};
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
    let stop = stop_signal()?;
    let router = RegionRouter::start(config).await?;
    tracing::info!(http = %router.address(), "ready");
    stop.cancelled().await;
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
        /// Choose the standby that runs in this region. By default, the one that is least behind.
        #[arg(long, value_name = "REGION")]
        to: Option<String>,
        /// Take the sessions over although their owner does not answer. What it acknowledged and the standby has not
        /// received is then missing.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Move all sessions out of a region, including those that it has taken over from others.
    ///
    /// Nothing is lost. `failover REGION --to REGION` brings a region's own sessions back.
    Drain {
        /// Name of the region.
        #[arg(value_name = "REGION")]
        name: String,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Status { remote } => status(&remote).await,
        Command::Drain { name, remote } => drain(&name, &remote).await,
        Command::Failover { name, to, force, remote } => {
            let query = to.as_ref().map(|to| format!("?to={to}")).unwrap_or_default();
            let path = format!("/v1/regions/{name}/failover{query}");
            let moved = remote.client()?.post(&path, &json!({"force": force})).await?;
            match remote.output {
                Format::Json => print_json(&moved),
                Format::Table | Format::Markdown => {
                    line(format!("{} owns the sessions of {name} now", to.as_deref().unwrap_or("a standby")))
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn drain(name: &str, remote: &Remote) -> anyhow::Result<ExitCode> {
    let drained = remote.client()?.post(&format!("/v1/regions/{name}/drain"), &json!({})).await?;
    if remote.output == Format::Json {
        print_json(&drained);
    } else {
        for moved in drained["moved"].as_array().into_iter().flatten() {
            line(format!("moved the sessions of {} to {}", text(&moved["region"]), text(&moved["to"])));
        }
        line(format!("{name} owns no sessions now"));
    }
    Ok(ExitCode::SUCCESS)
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
                ("owned in", "/owner"),
                ("epoch", "/epoch"),
                ("nodes", "/nodes"),
                ("taking requests", "/acting"),
                ("on standby", "/standby"),
                ("failing", "/failing"),
            ];
            table(&columns, &regions);
            let columns = [
                ("region", "/name"),
                ("round trip (ms)", "/round_trip_ms"),
                ("standby behind (ms)", "/standby_behind_ms"),
                ("(bytes)", "/standby_behind_bytes"),
                ("packets lost (%)", "/packet_loss_percent"),
            ];
            table(&columns, &regions);
            let columns = [
                ("at this router", "/name"),
                ("P95 target (ms)", "/target"),
                ("P50", "/p50"),
                ("P95", "/p95"),
                ("P99", "/p99"),
                ("failed", "/failed"),
                ("state", "/state"),
            ];
            table(&columns, std::slice::from_ref(&status["latency"]));
        }
    }
    let is_whole = regions.iter().all(|region| region["acting"].as_u64() > Some(0));
    Ok(ExitCode::from(if is_whole { 0 } else { 4 }))
}
