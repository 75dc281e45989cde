//! Sessions with a short retention through the routers, in every shard of every region.

use ids::{RegionId, ShardId};
use machine::Durability;

use super::{plan::SHARDS, world::World};
use crate::{
    Verdict,
    cluster::{
        agents::Client,
        retention::{Retention, node_client},
    },
};

fn region(home: usize) -> anyhow::Result<RegionId> {
    Ok(RegionId(u16::try_from(home + 1)?))
}

pub(super) async fn start(world: &World, seed: u64) -> anyhow::Result<Retention> {
    let mut shards = Vec::new();
    for home in 0..world.regions() {
        for shard in 0..u16::try_from(SHARDS)? {
            shards.push((region(home)?, ShardId(shard)));
        }
    }
    let urls = world.urls();
    let client = Client::new(move || urls.clone(), Some(world.token()), None)?;
    let durability = if world.regions() > 2 { Durability::Geo } else { Durability::Local };
    Box::pin(Retention::start(client, seed, durability, shards)).await
}

/// Stops the load, and waits until neither owners nor standbys have its sessions. A violation does not end the run's
/// other checks.
pub(super) async fn judge(world: &World, retention: Retention, verdict: &mut Verdict) -> anyhow::Result<()> {
    let mut nodes = Vec::new();
    for holder in &world.deployment.holders {
        for url in holder.cluster.urls() {
            nodes.push((region(holder.region)?, node_client(url, Some(world.token()), world.ca.as_deref())?));
        }
    }
    let judged = Box::pin(retention.judge(&nodes)).await.map(|counts| verdict.lines.push(counts.to_string()));
    verdict.record_error(judged);
    Ok(())
}
