//! Large values, streams and children through the routers.

use std::{collections::BTreeSet, time::Duration};

use super::world::World;
use crate::{
    Verdict,
    cluster::agents::{Agents, Client, chunks},
};

/// Pause between two sessions. Each takes the links between the regions for about a second.
const PACE: Duration = Duration::from_secs(3);

pub(super) async fn start(world: &World, seed: u64) -> anyhow::Result<Agents> {
    let (urls, durability) = (world.urls(), if world.regions() > 2 { "geo" } else { "local" });
    let client = Client::new(move || urls.clone(), Some(world.token()), None)?;
    Box::pin(Agents::start(client, seed, PACE, durability)).await
}

/// Stops the load and checks its sessions. Only with two regions may a takeover have undone what a client saw.
pub(super) async fn judge(world: &World, agents: Agents, verdict: &mut Verdict) -> anyhow::Result<()> {
    let orphans = if world.regions() > 2 { BTreeSet::new() } else { world.orphans.clone() };
    verdict.lines.push(Box::pin(agents.judge(&orphans)).await?.to_string());
    Ok(())
}

/// Kills all nodes that hold sessions, and checks their chunks.
pub(super) fn judge_chunks(world: &mut World, verdict: &mut Verdict) -> anyhow::Result<()> {
    let mut directories = Vec::new();
    for holder in &mut world.deployment.holders {
        directories.extend(chunks::kill_nodes(&mut holder.cluster)?);
    }
    verdict.lines.push(chunks::check_nodes(&directories)?);
    Ok(())
}
