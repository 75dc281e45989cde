//! What the routers report about the regions.

use anyhow::Context as _;
use serde::Deserialize;

use super::{call::Call, load::Load, wait::until};
use crate::launcher::NAMES;

/// The response to `GET /v1/regions`.
#[derive(Debug, Deserialize)]
struct RegionList {
    regions: Vec<RegionStatus>,
    problems: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct RegionStatus {
    name: String,
    acting: usize,
    epoch: Option<u64>,
    owner: Option<String>,
}

/// The cluster that takes the requests of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Owner {
    /// The region that it runs in.
    pub(super) location: usize,
    pub(super) epoch: u64,
}

impl RegionList {
    async fn read(load: &Load, router: usize) -> anyhow::Result<Self> {
        Ok(serde_json::from_value(load.attempt(router, &Call::get("/v1/regions")).await?.ok()?)?)
    }

    fn owner(&self, region: usize) -> Option<Owner> {
        let status = self.regions.iter().find(|status| status.name == NAMES[region] && status.acting > 0)?;
        let location = NAMES.iter().position(|name| status.owner.as_deref() == Some(*name))?;
        Some(Owner { location, epoch: status.epoch? })
    }
}

/// Waits until the routers outside `vacated` agree on an owner for each region, of which none runs there.
pub(super) async fn until_owners(load: &Load, vacated: Option<usize>) -> anyhow::Result<Vec<Owner>> {
    until("all routers to know the owner of every region", async || {
        let mut agreed: Option<Vec<Owner>> = None;
        for router in load.live_routers().into_iter().filter(|router| Some(*router) != vacated) {
            let list = RegionList::read(load, router).await?;
            let owner = |region: usize| list.owner(region).filter(|owner| Some(owner.location) != vacated);
            let owners: Option<Vec<Owner>> = (0..NAMES.len()).map(owner).collect();
            let owners = owners.with_context(|| format!("{}: {list:?}", NAMES[router]))?;
            let first = agreed.get_or_insert_with(|| owners.clone());
            anyhow::ensure!(*first == owners, "one router has {first:?}, another {owners:?}");
        }
        agreed.context("no router is up")
    })
    .await
}

/// Waits until all routers say that a further region could be lost.
pub(super) async fn until_no_problems(load: &Load) -> anyhow::Result<()> {
    until("/v1/regions to have no problems", async || {
        for router in load.live_routers() {
            let RegionList { problems, .. } = RegionList::read(load, router).await?;
            anyhow::ensure!(problems.is_empty(), "the router of {} has {problems:?}", NAMES[router]);
        }
        Ok(())
    })
    .await
}

/// Waits until no router says so.
pub(super) async fn until_problems(load: &Load) -> anyhow::Result<()> {
    until("/v1/regions to have problems", async || {
        for router in load.live_routers() {
            let list = RegionList::read(load, router).await?;
            anyhow::ensure!(!list.problems.is_empty(), "the router of {} has {list:?}", NAMES[router]);
        }
        Ok(())
    })
    .await
}

/// Waits until the service levels at a router have a row for each region.
pub(super) async fn until_service_levels(load: &Load, router: usize) -> anyhow::Result<()> {
    until("/v1/sla to have a row for each region", async || {
        let levels = load.get(router, "/v1/sla").await?;
        let rows = levels["regions"].as_array().into_iter().flatten();
        let names: Vec<&str> = rows.filter_map(|row| row["region"].as_str()).collect();
        let has_all = names.len() == NAMES.len() && NAMES.iter().all(|name| names.contains(name));
        let missing = &levels["missing_regions"];
        anyhow::ensure!(has_all && missing[0].is_null(), "it has {names:?}, and lacks {missing}");
        Ok(())
    })
    .await
}
