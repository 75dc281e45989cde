//! Lets a router of a world take its changed configuration file, which `up` rewrites, without closing its port.

use std::{path::Path, time::Duration};

use router::RegionRouter;
use server::config;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::STOP_TIMEOUT;

const INTERVAL: Duration = Duration::from_millis(250);

/// Replaces the router whenever its file is derived from another `world`. Returns the last one.
pub(super) async fn until_stopped(
    mut router: RegionRouter,
    file: &Path,
    mut world: Option<String>,
    stop: &CancellationToken,
) -> RegionRouter {
    let (mut seen, mut predecessors) = (None, JoinSet::new());
    while world.is_some() && stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        let content = std::fs::read(file).ok();
        if content.is_none() || content == seen {
            continue;
        }
        seen = content;
        match successor(&router, file, world.as_deref()).await {
            Ok(None) => {}
            Ok(Some((next, hash))) => {
                tracing::info!("took the configuration of the changed world");
                predecessors.spawn(std::mem::replace(&mut router, next).stop(STOP_TIMEOUT));
                world = hash;
            }
            Err(error) => tracing::warn!(error = format!("{error:#}"), "ignoring the changed configuration"),
        }
    }
    stop.cancelled().await;
    predecessors.join_all().await;
    router
}

/// A router with the settings in the file, and their world, unless that is the present one.
async fn successor(
    router: &RegionRouter,
    file: &Path,
    world: Option<&str>,
) -> anyhow::Result<Option<(RegionRouter, Option<String>)>> {
    let config = config::Router::load(file)?;
    if config.world.as_deref() == world {
        return Ok(None);
    }
    Ok(Some((router.successor(config.options()?).await?, config.world)))
}
