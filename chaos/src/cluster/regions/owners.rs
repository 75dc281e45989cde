//! Checks throughout a run that no cluster answers as owner after its successor has.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use ids::{RegionId, SessionId, ShardId};
use reqwest::{Client, StatusCode};
use serde_json::Value;
use tokio::task::JoinSet;

use super::{plan::SHARDS, world::World};

const POLL: Duration = Duration::from_millis(250);

/// Polls every node directly, also while it is cut off from other regions.
pub(super) struct Owners {
    /// Each ends with a violation, or never.
    probes: JoinSet<String>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// For each region and shard, the latest epoch in which an owner has answered a read.
    epochs: [[AtomicU64; SHARDS]; 3],
    /// Set while clocks stand still. Leases promise nothing about reads then.
    is_suspended: AtomicBool,
}

impl Owners {
    pub(super) fn watch(world: &World) -> Self {
        let (mut probes, shared) = (JoinSet::new(), Arc::<Shared>::default());
        for holder in &world.deployment.holders {
            for url in holder.cluster.urls() {
                for shard in 0..SHARDS {
                    probes.spawn(Arc::clone(&shared).probe(
                        world.http.clone(),
                        url.clone(),
                        holder.region,
                        shard,
                    ));
                }
            }
        }
        Self { probes, shared }
    }

    pub(super) fn suspend(&self, is_suspended: bool) {
        self.shared.is_suspended.store(is_suspended, Ordering::SeqCst);
    }

    /// Fails if there has been a violation.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        if let Some(violation) = self.probes.try_join_next() {
            anyhow::bail!(violation?);
        }
        anyhow::ensure!(self.shared.epochs[0][0].load(Ordering::SeqCst) > 0, "no owner has answered a probe");
        Ok(())
    }
}

impl Shared {
    async fn probe(self: Arc<Self>, http: Client, url: String, home: usize, number: usize) -> String {
        let (epoch, id) = (&self.epochs[home][number], ShardId(u16::try_from(number).unwrap_or_default()));
        let region = RegionId(u16::try_from(home + 1).unwrap_or_default());
        let read = format!("{url}/v1/sessions/{}", SessionId::new(region, id, 0));
        let shard = async || {
            let status: Value = http.get(format!("{url}/v1/standby")).send().await.ok()?.json().await.ok()?;
            let shard = &status["shards"][number];
            Some((shard["owned"].as_bool()?, shard["epoch"].as_u64()?))
        };
        loop {
            if let Some((true, before)) = shard().await {
                let latest = epoch.load(Ordering::SeqCst);
                let is_bound = !self.is_suspended.load(Ordering::SeqCst);
                // Only an owner may say that a session does not exist.
                if http
                    .get(&read)
                    .send()
                    .await
                    .is_ok_and(|response| response.status() == StatusCode::NOT_FOUND)
                {
                    epoch.fetch_max(before, Ordering::SeqCst);
                    // It may have become the owner again while the read waited.
                    if is_bound && before < latest && shard().await.is_some_and(|(_, after)| after < latest) {
                        return format!(
                            "{url} answered for shard {id} in epoch {before}, after the owner of epoch {latest} had"
                        );
                    }
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
