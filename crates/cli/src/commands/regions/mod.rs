//! `router` and `regions`.

mod drill;
mod finalize;
pub(super) mod fleet;
mod init;
mod reload;
mod status;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use api::{
    router::{DRAIN, DrainRegionRequest, FAIL_OVER, FailOverQuery},
    standby::Promote,
};
use clap::{Args, Subcommand};
use router::RegionRouter;
use server::{Redactor, config};

use self::fleet::Credentials;
use super::node::{init_logging, stop_signal};
use crate::{
    Remote,
    output::{Format, json as print_json, line, text},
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
    let redactor = Redactor::default();
    config::SecretStores::default().open(&redactor).map_err(anyhow::Error::msg)?;
    let (_logs, _log_guard) = init_logging(&config.log, &redactor)?;
    config.origins.notes().iter().for_each(|note| tracing::info!("{note}"));
    config.origins.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    let stop = stop_signal()?;
    let router = RegionRouter::start(config.options()?).await?;
    tracing::info!(http = %router.address(), "ready");
    crate::systemd::ready("serving");
    let router = Box::pin(reload::until_stopped(router, &args.config, config.world.clone(), &stop)).await;
    router.stop(STOP_TIMEOUT).await;
    Ok(ExitCode::SUCCESS)
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Found the witness and the regions of a world that do not exist yet, and wait until all standbys follow.
    ///
    /// Run it once `orchestra up` runs on every machine, and again after adding a region. Repeating it changes nothing.
    Init {
        /// World file.
        file: PathBuf,
        /// Seconds to wait for the nodes.
        #[arg(long, default_value_t = 300)]
        timeout: u32,
        #[command(flatten)]
        credentials: Credentials,
    },
    /// Complete the upgrade of all regions and the witness. This cannot be undone.
    ///
    /// Changes nothing unless every node answers and supports the feature level of this program.
    Finalize {
        /// World file, or the configuration file of a router.
        file: PathBuf,
        #[command(flatten)]
        credentials: Credentials,
    },
    /// Show all regions as a router sees them. Exit code 4 unless all take requests and a further one could be lost.
    Status {
        #[command(flatten)]
        remote: Remote,
    },
    /// Move each region's sessions away and back under a small load. Exit code 4 if that misses a target.
    ///
    /// All sessions of a region pause during its two moves, as for `failover`. The load calls no model or tool, and its
    /// sessions are deleted. Nothing begins while `status` has problems, and Ctrl-C moves the sessions back first. With
    /// --region, only that region is moved.
    Drill {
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
    /// Nothing is lost. The region then gets sessions only if no other can take them, until
    /// `failover REGION --to REGION` brings its own back.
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
        Command::Init { file, timeout, credentials } => {
            init::init(&file, &credentials, Duration::from_secs(timeout.into())).await
        }
        Command::Finalize { file, credentials } => finalize::finalize(&file, &credentials).await,
        Command::Drill { remote } => Box::pin(drill::drill(&remote)).await,
        Command::Status { remote } => status::status(&remote).await,
        Command::Drain { name, remote } => drain(&name, &remote).await,
        Command::Failover { name, to, force, remote } => {
            let (query, request) =
                (FailOverQuery { to: to.clone() }, Promote { force, ..Promote::default() });
            let moved =
                remote.client()?.call(&FAIL_OVER).path(&name).query(&query).body(&request).send().await?;
            match remote.output {
                Format::Json => print_json(&moved.json),
                Format::Table | Format::Markdown if to.is_none() && moved.body.shards == 0 => {
                    line(format!(
                        "a standby has taken over the sessions of {name} already; nothing was moved"
                    ));
                }
                Format::Table | Format::Markdown => {
                    line(format!("{} owns the sessions of {name} now", to.as_deref().unwrap_or("a standby")))
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn drain(name: &str, remote: &Remote) -> anyhow::Result<ExitCode> {
    let drained = remote.client()?.call(&DRAIN).path(name).body(&DrainRegionRequest {}).send().await?;
    if remote.output == Format::Json {
        print_json(&drained.json);
    } else {
        for moved in &drained.body.moved {
            line(format!("moved the sessions of {} to {}", text(&moved.region), text(&moved.to)));
        }
        line(format!("{name} owns no sessions now"));
    }
    Ok(ExitCode::SUCCESS)
}
