//! The faults of a run, and what must hold after each of them.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::{FutureExt as _, future::try_join_all};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use super::{
    Options, home,
    load::Load,
    regions::{Loss, Regions},
    starts,
    status::{self, Owner},
    wait::until,
};
use crate::{launcher::NAMES, report::Injected};

/// The regions, and what the faults so far should have made of them.
pub(super) struct Story<'a> {
    options: Options,
    random: StdRng,
    regions: &'a mut Regions,
    load: &'a Load,
    faults: &'a mut Vec<Injected>,
    /// The owner of each region at the last check.
    owners: Vec<Owner>,
    /// The latest version of the workflow.
    version: u32,
}

impl<'a> Story<'a> {
    pub(super) async fn new(
        options: Options,
        regions: &'a mut Regions,
        load: &'a Load,
        faults: &'a mut Vec<Injected>,
    ) -> anyhow::Result<Self> {
        let (random, owners) = (StdRng::seed_from_u64(options.seed), status::until_owners(load, None).await?);
        Ok(Self { options, random, regions, load, faults, owners, version: 1 })
    }

    /// Injects the faults, and then stops the load.
    pub(super) async fn run(&mut self) -> anyhow::Result<()> {
        let told = self.tell().boxed_local().await;
        self.load.has_stopped.set(true);
        told.with_context(|| {
            self.faults.last().map_or_else(|| "before any fault".into(), |last| last.fault.clone())
        })
    }

    async fn tell(&mut self) -> anyhow::Result<()> {
        let Options { seed, short, .. } = self.options;
        self.check(None).await?;
        if !short {
            let drained = self.random.random_range(0..NAMES.len());
            self.drain_and_fail_back(drained).await?;
        }

        // Any six seeds in a row lose each region first in each way.
        let first = usize::try_from(seed % 3)?;
        let loss = if seed.is_multiple_of(2) { Loss::Kill } else { Loss::Freeze };
        self.begin(format!("{loss:?} {} with an unacknowledged write", NAMES[first])).await;
        self.load.loss_phase.update(|phase| phase + 1);
        self.regions.cut_standbys(first, true);
        let orphan = self.write_unacknowledged(first).await?;
        self.lose(first, loss).await?;
        self.regions.cut_standbys(first, false);

        self.begin(format!("bring {} back", NAMES[first])).await;
        self.regions.bring_back(first, loss).await?;
        self.load.lost_router.set(None);
        status::until_no_problems(self.load).await?;
        self.until_listed(first, &orphan).await?;
        self.check(None).await?;

        // Either way, the first region's sessions go on only if its old owner is a standby again.
        let heir = self.owners[first].location;
        let third = (0..NAMES.len()).find(|region| ![first, heir].contains(region)).unwrap_or(heir);
        let second = if short || self.random.random_ratio(2, 3) { heir } else { third };
        let loss = if self.random.random() { Loss::Kill } else { Loss::Freeze };
        self.begin(format!("{loss:?} {}", NAMES[second])).await;
        self.load.loss_phase.update(|phase| phase + 1);
        self.lose(second, loss).await
    }

    /// Lets the load run for a random time, and records the beginning of a fault.
    async fn begin(&mut self, fault: String) {
        let pause_ms = self.random.random_range(0..if self.options.short { 1_000 } else { 4_000 });
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        let now = self.load.history.now().as_secs_f64();
        self.faults.push(Injected { fault, from_s: now, to_s: now });
    }

    async fn drain_and_fail_back(&mut self, region: usize) -> anyhow::Result<()> {
        let (name, router) = (NAMES[region], self.random.random_range(0..NAMES.len()));
        self.begin(format!("drain {name}")).await;
        self.load.post(router, &format!("/v1/regions/{name}/drain"), &json!({})).await?;
        self.check(Some(region)).await?;
        status::until_no_problems(self.load).await?;

        self.begin(format!("fail back to {name}")).await;
        self.load.post(router + 1, &format!("/v1/regions/{name}/failover?to={name}"), &json!({})).await?;
        let back = Owner { location: region, epoch: self.owners[region].epoch + 1 };
        until(&format!("{name} to own its sessions again"), async || {
            let owners = status::until_owners(self.load, None).await?;
            anyhow::ensure!(owners[region].location == region, "the owners are {owners:?}");
            Ok(())
        })
        .await?;
        self.owners[region] = back;
        self.check(None).await?;
        status::until_no_problems(self.load).await
    }

    /// Starts a `geo` session at an owner that no standby hears, and returns its id once the owner has stored it.
    async fn write_unacknowledged(&self, region: usize) -> anyhow::Result<String> {
        let node = self.regions.founders(region)?.swap_remove(0);
        let workflow = json!({"name": "orphan", "steps": [{"id": "one", "value": "1"}]});
        let start = json!({"workflow": workflow, "durability": "geo"});
        let stored = until("the owner to store a start that it cannot acknowledge", async || {
            let page = node.get("/v1/sessions?workflow=orphan&consistency=stale").await?;
            page["sessions"][0]["id"].as_str().map(str::to_owned).with_context(|| page.to_string())
        });
        tokio::select! {
            Ok(started) = node.post("/v1/sessions", &start) => {
                anyhow::bail!("an owner without standbys has acknowledged {started}")
            }
            id = stored => id,
        }
    }

    /// Loses a region, applies a new workflow before any takeover, and waits until the others have taken over.
    async fn lose(&mut self, region: usize, loss: Loss) -> anyhow::Result<()> {
        let (load, other) = (self.load, (region + 1) % NAMES.len());
        self.regions.lose_nodes(region, loss)?;
        // The router outlives its nodes for a moment. No other one would send a start without a key to them.
        status::until_noticed(load, region, region).await?;
        starts::check_no_wait(load, region).await?;
        self.regions.lose_router(region, loss)?;
        load.lost_router.set(Some(region));

        status::until_noticed(load, other, region).await?;
        self.version += 1;
        let applied = load.post(other, "/v1/workflows", &starts::workflow(self.version)).await?;
        if !applied["missing_regions"][0].is_null() {
            load.record("workflows that missed a region at first");
        }
        status::until_owners(load, Some(region)).await?;
        load.loss_phase.update(|phase| phase + 1);
        status::check_problems(load).await?;
        self.check(Some(region)).await
    }

    /// Waits until the old owner of a region lists a session among its orphans. The new owner must not have it.
    async fn until_listed(&self, region: usize, id: &str) -> anyhow::Result<()> {
        let (nodes, http) = (self.regions.founders(region)?, &self.load.http);
        until(&format!("/v1/standby/orphans to list {id}"), async || {
            let mut answers = Vec::new();
            for node in &nodes {
                let lines = http.get(node.url("/v1/standby/orphans")).send().await?.text().await?;
                let mut orphans = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
                if orphans.any(|orphan| orphan["kind"] == "session" && orphan["id"] == id) {
                    return Ok(());
                }
                answers.push(lines.chars().take(300).collect::<String>());
            }
            anyhow::bail!("the nodes answer {answers:?}")
        })
        .await?;
        let page = self.load.get(region, "/v1/sessions?workflow=orphan").await?;
        anyhow::ensure!(page["sessions"][0].is_null(), "the write has reached the new owner: {page}");
        Ok(())
    }

    /// Checks that everything works. Owners that ran in `vacated` must have been replaced once, and no others.
    async fn check(&mut self, vacated: Option<usize>) -> anyhow::Result<()> {
        let (load, owners) = (self.load, status::until_owners(self.load, vacated).await?);
        if let Some(fault) = self.faults.last_mut() {
            fault.to_s = load.history.now().as_secs_f64();
        }
        let moved = |owner: &Owner| u64::from(Some(owner.location) == vacated);
        let expected: Vec<u64> = self.owners.iter().map(|owner| owner.epoch + moved(owner)).collect();
        let had_effect = vacated.is_none() || self.owners.iter().any(|owner| moved(owner) > 0);
        anyhow::ensure!(had_effect, "the fault has affected no owner");
        self.owners = owners;

        let kinds = starts::KINDS.iter().chain(&home::KINDS);
        let before: Vec<(&str, u64)> = kinds.map(|kind| (*kind, load.count(kind))).collect();
        let router = self.random.random_range(0..NAMES.len());
        let mut checks = vec![home::until_next_slot(load, router).boxed_local()];
        checks.push(status::until_service_levels(load, router).boxed_local());
        checks
            .extend((0..NAMES.len()).map(|region| self.check_region(region, router + region).boxed_local()));
        try_join_all(checks).await?;
        until("all clients to go on", async || {
            let stuck: Vec<_> = before.iter().filter(|(kind, count)| load.count(kind) == *count).collect();
            anyhow::ensure!(stuck.is_empty(), "there are no further {stuck:?}");
            Ok(())
        })
        .await?;

        let epochs: Vec<u64> =
            status::until_owners(load, None).await?.iter().map(|owner| owner.epoch).collect();
        anyhow::ensure!(epochs == expected, "{NAMES:?} have the epochs {epochs:?} instead of {expected:?}");
        Ok(())
    }

    /// Checks that a region has a worker and the latest workflow, and gets the starts of its router if it is at home.
    async fn check_region(&self, region: usize, router: usize) -> anyhow::Result<()> {
        let (name, version, key) = (NAMES[region], self.version, format!("check-{}", self.faults.len()));
        let id = self.load.start(router, Some(region), &key, &json!({"workflow": starts::WORKFLOW})).await?;
        let session = self.load.until_completed(router, &id).await?;
        let ran = &session["output"];
        anyhow::ensure!(*ran == version, "{name} has run version {ran} of the workflow instead of {version}");
        if self.owners[region].location == region {
            starts::check_own_region(self.load, region).await?;
        }
        Ok(())
    }
}
