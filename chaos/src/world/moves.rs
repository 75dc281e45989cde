//! The operator's commands that move sessions, each until it has had its effect.

use anyhow::ensure;
use serde_json::json;

use super::{call::Call, load::Load, status, wait::until};
use crate::launcher::NAMES;

pub(super) async fn drain(load: &Load, location: usize) -> anyhow::Result<()> {
    let drain = Call::post(&format!("/v1/regions/{}/drain", NAMES[location]), json!({}));
    until("the drain to succeed", async || load.must(location + 1, &drain).await).await?;
    status::until_owners(load, Some(location)).await.map(drop)
}

/// Makes a region the owner of its own sessions.
pub(super) async fn move_back(load: &Load, region: usize) -> anyhow::Result<()> {
    let name = NAMES[region];
    let failover = Call::post(&format!("/v1/regions/{name}/failover?to={name}"), json!({}));
    until(&format!("{name} to own its sessions again"), async || {
        load.must(region, &failover).await?;
        let owners = status::until_owners(load, None).await?;
        ensure!(owners[region].location == region, "the owners are {owners:?}");
        Ok(())
    })
    .await
}
