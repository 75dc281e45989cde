//! Injects the faults of a run, and checks what must hold during and after each of them.

use std::{ops::Range, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::{
    FutureExt as _,
    future::{join, join_all, try_join_all, try_join3},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{
    call::{Call, text},
    clients::{self, Clients},
    drill,
    faults::Fault,
    hosts::Hosts,
    load::Load,
    moves, service, status,
    wait::{until, within},
};
use crate::{launcher::NAMES, report::Injected};

/// How long a region that is cut off gets to acknowledge something. Its lease lasts longer.
const CUT_OFF: Duration = Duration::from_secs(2);
/// How long a single link is cut at least: longer than any lease.
const LINK_CUT: Duration = Duration::from_secs(10);
/// How many names each region uses for the first time meanwhile.
const NEW_KEYS: usize = 10;
/// Sessions move back after five steady minutes.
const MOVE_BACK_TIMEOUT: Duration = Duration::from_secs(8 * 60);

pub(super) struct Story<'a> {
    random: StdRng,
    hosts: &'a mut Hosts,
    load: &'a Load,
    clients: &'a Clients<'a>,
    faults: &'a mut Vec<Injected>,
    /// The latest version of the workflow.
    version: u32,
}

impl<'a> Story<'a> {
    pub(super) fn new(
        seed: u64,
        hosts: &'a mut Hosts,
        load: &'a Load,
        clients: &'a Clients<'a>,
        faults: &'a mut Vec<Injected>,
    ) -> Self {
        Self { random: StdRng::seed_from_u64(seed), hosts, load, clients, faults, version: 1 }
    }

    /// Upgrades a world of the previous release, and injects the faults.
    pub(super) async fn tell(&mut self, faults: &[Fault]) -> anyhow::Result<()> {
        self.check_healed().await.context("before any fault")?;
        if !self.load.is_finalized.get() {
            self.upgrade().boxed_local().await.context("during the upgrade")?;
        }
        for fault in faults {
            let region = self.random.random_range(0..NAMES.len());
            let location = status::until_owners(self.load, None).await?[region].location;
            let name = format!("{fault:?} in {}", NAMES[location]);
            self.begin(name.clone()).await;
            self.inject(*fault, region, location).boxed_local().await.context(name.clone())?;
            self.check_healed().await.with_context(|| format!("after {name}"))?;
        }
        Ok(())
    }

    /// Lets the load run for a random time, and records the beginning of a fault.
    async fn begin(&mut self, fault: String) {
        sleep(Duration::from_millis(self.random.random_range(0..1_000))).await;
        let now = self.load.history.now().as_secs_f64();
        self.faults.push(Injected { fault, from_s: now, to_s: now });
    }

    /// Injects a fault into `location`, which owns the sessions of `region`, and removes it again.
    async fn inject(&mut self, fault: Fault, region: usize, location: usize) -> anyhow::Result<()> {
        let hosts = self.hosts.in_region(location);
        let other = (location + self.random.random_range(1..NAMES.len())) % NAMES.len();
        match fault {
            Fault::Crash => return self.crash(region, location).boxed_local().await,
            Fault::CutLink => return self.cut_link(location, other).boxed_local().await,
            Fault::Kill => {
                self.kill(hosts).await?;
                self.check_without(location).await?;
            }
            Fault::Freeze => {
                self.load.down.borrow_mut().extend(hosts.clone());
                hosts.clone().try_for_each(|host| self.hosts.signal(host, Signal::STOP))?;
                self.check_without(location).await?;
                hosts.clone().try_for_each(|host| self.hosts.signal(host, Signal::CONT))?;
            }
            Fault::Stop => {
                self.stop(location).await?;
                self.check_without(location).await?;
            }
            Fault::CutOneWay => {
                let is_mute: bool = self.random.random();
                self.hosts.cut(|from, to| location == if is_mute { from } else { to });
                // Until then, its clients keep asking it.
                status::until_owners(self.load, Some(location)).await?;
                self.load.down.borrow_mut().extend(hosts);
                self.check_without(location).await?;
                self.hosts.heal();
            }
            Fault::LoseDisk => {
                let host = self.random.random_range(hosts.clone());
                self.kill(host..host + 1).await?;
                self.hosts.wipe(host)?;
                // Otherwise it is back before anybody has taken over from it.
                if hosts.len() == 1 && self.random.random() {
                    self.check_without(location).await?;
                }
            }
            Fault::PowerFailure => {
                self.kill(0..self.load.access.routers.len()).await?;
                sleep(Duration::from_millis(self.random.random_range(500..3_000))).await;
                self.restart(|host| !hosts.contains(&host))?;
                self.check_without(location).await?;
            }
            Fault::Drain => {
                moves::drain(self.load, location).await?;
                self.clients.until_going_on().await?;
                moves::move_back(self.load, location).await?;
            }
            Fault::KillRegionAndHost => {
                ensure!(hosts.len() > 1, "this fault needs --nodes 3");
                self.kill(hosts).await?;
                let first = self.hosts.in_region(other).start;
                self.kill(first..first + 1).await?;
                self.check_without(location).await?;
            }
            Fault::Drill => {
                drill::interrupt(self.hosts, self.load).boxed_local().await?;
                drill::complete(self.hosts, self.load).boxed_local().await?;
                self.kill(hosts).await?;
                status::until_problems(self.load).await?;
                drill::check_refusal(self.hosts, self.load).await?;
            }
            Fault::Rest => {
                within(MOVE_BACK_TIMEOUT, "all sessions to move back", async || {
                    let owners = status::until_owners(self.load, None).await?;
                    let is_back = |(region, owner): (usize, &status::Owner)| owner.location == region;
                    ensure!(owners.iter().enumerate().all(is_back), "the owners are {owners:?}");
                    Ok(())
                })
                .await?;
            }
        }
        self.restart(|_| true)
    }

    async fn kill(&mut self, hosts: Range<usize>) -> anyhow::Result<()> {
        self.load.down.borrow_mut().extend(hosts.clone());
        self.hosts.kill(hosts).await
    }

    async fn stop(&mut self, location: usize) -> anyhow::Result<()> {
        let hosts = self.hosts.in_region(location);
        self.hosts.stop(hosts.clone()).await?;
        self.load.down.borrow_mut().extend(hosts);
        Ok(())
    }

    /// Gives some of the hosts that are down back to the clients, and starts those that do not run.
    fn restart(&mut self, is_chosen: impl Fn(usize) -> bool) -> anyhow::Result<()> {
        let down = self.load.down.borrow().clone();
        for host in down.into_iter().filter(|host| is_chosen(*host)) {
            if !self.hosts.is_running(host) {
                self.hosts.start(host)?;
            }
            self.load.down.borrow_mut().remove(&host);
        }
        Ok(())
    }

    /// Cuts a region off, checks what it acknowledges meanwhile, and kills it.
    async fn crash(&mut self, region: usize, location: usize) -> anyhow::Result<()> {
        let (load, key) = (self.load, format!("cut-off-{}", self.faults.len()));
        let attempt = async |call: &Call| {
            let answer = timeout(CUT_OFF, load.attempt(location, call)).await.ok()?.ok()?;
            answer.is_success().then_some(answer)
        };
        let mut writes: Vec<Call> = (0..NAMES.len()).map(|of| clients::write_record(of, &key)).collect();
        writes.push(Call::start(&key, json!({"workflow": clients::WORKFLOW})).region(region));
        let local = json!({"workflow": clients::WORKFLOW, "durability": "local"});
        let local = Call::start(&format!("local-{key}"), local).region(region);

        self.hosts.isolate(location);
        let (acknowledged, local) = join(join_all(writes.iter().map(&attempt)), attempt(&local)).await;
        if let Some(answer) = acknowledged.into_iter().flatten().next() {
            anyhow::bail!("no other region can have the change, but {answer}");
        }
        self.kill(self.hosts.in_region(location)).await?;
        self.check_without(location).await?;
        self.hosts.heal();
        self.restart(|_| true)?;
        match local {
            Some(local) => self.until_orphan(region, location, &text(&local.body, "/id")?).await,
            None => Ok(()),
        }
    }

    /// Waits until the cluster in `location` that has owned the sessions of `region` lists one among its orphans.
    async fn until_orphan(&self, region: usize, location: usize, id: &str) -> anyhow::Result<()> {
        until(&format!("/v1/standby/orphans to list {id}"), async || {
            let mut answers = Vec::new();
            for host in self.hosts.in_region(location) {
                let url = format!("{}/v1/standby/orphans", self.hosts.node_url(host, region));
                let lines = self.load.http.get(url).send().await?.text().await?;
                let mut orphans = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
                if orphans.any(|orphan| orphan["kind"] == "session" && orphan["id"] == id) {
                    self.load.record("`local` sessions listed as orphans");
                    return Ok(());
                }
                answers.push(lines.chars().take(300).collect::<String>());
            }
            anyhow::bail!("the nodes answer {answers:?}")
        })
        .await
    }

    /// Cuts the link from one region to another, perhaps in both directions.
    async fn cut_link(&mut self, from: usize, to: usize) -> anyhow::Result<()> {
        let (before, packets) = (status::until_owners(self.load, None).await?, self.hosts.packets_cut());
        let is_both: bool = self.random.random();
        self.hosts.cut(|source, target| {
            (source, target) == (from, to) || (is_both && (target, source) == (from, to))
        });
        // Among so many new keys, each region has some whose directory is beyond the cut.
        let round: u32 = rand::random();
        let first_uses = (0..NAMES.len() * NEW_KEYS).map(async |number| {
            let start = Call::start(&format!("cut-{round}-{number}"), json!({"workflow": clients::WORKFLOW}));
            let region = number % NAMES.len();
            self.load.start(region, &start.region(region)).await
        });
        let reach = |router, region| clients::streams::check_reach(self.load, router, region);
        // Any region may be owned at an end of the link.
        let reached = (0..NAMES.len()).flat_map(|region| [reach(from, region), reach(to, region)]);
        let going_on =
            try_join3(try_join_all(first_uses), try_join_all(reached), self.clients.until_going_on());
        join(sleep(LINK_CUT), going_on).await.1?;
        ensure!(self.hosts.packets_cut() > packets, "the cut has affected no packet");
        self.hosts.heal();
        let after = status::until_owners(self.load, None).await?;
        ensure!(
            after == before,
            "a cut link to {} has changed the owners from {before:?} to {after:?}",
            NAMES[to]
        );
        Ok(())
    }

    /// Upgrades one region after another, each after a drain, and finalizes the upgrade.
    async fn upgrade(&mut self) -> anyhow::Result<()> {
        let first = self.random.random_range(0..NAMES.len());
        for location in (first..first + NAMES.len()).map(|location| location % NAMES.len()) {
            self.begin(format!("upgrade of {}", NAMES[location])).await;
            ensure!(self.hosts.finalize().await.is_err(), "the upgrade was finalized too early");
            moves::drain(self.load, location).await?;
            self.stop(location).await?;
            self.restart(|_| true)?;
            status::until_no_problems(self.load).await?;
            moves::move_back(self.load, location).await?;
            self.apply_next_version(location).await?;
            self.check_healed().await?;
        }
        self.begin("finalizing".to_owned()).await;
        until("the upgrade to be finalized", async || self.hosts.finalize().await).await?;
        self.load.is_finalized.set(true);
        self.check_healed().await?;
        // Sessions that began before are `local`. Each client has ended its own after a further round.
        self.clients.until_going_on().await
    }

    async fn apply_next_version(&mut self, router: usize) -> anyhow::Result<()> {
        self.version += 1;
        self.load.must(router, &Call::post("/v1/workflows", clients::workflow(self.version))).await.map(drop)
    }

    /// Checks that the other regions take over from a lost one and do everything, and that the status shows the loss.
    async fn check_without(&mut self, lost: usize) -> anyhow::Result<()> {
        let checked = async {
            self.apply_next_version(lost + 1).await?;
            status::until_owners(self.load, Some(lost)).await?;
            status::until_problems(self.load).await?;
            service::check_version(self.load, self.version).await?;
            self.clients.until_going_on().await
        };
        checked.boxed_local().await.with_context(|| format!("without {}", NAMES[lost]))
    }

    /// Checks that the world could survive its next loss, and that everything works.
    async fn check_healed(&mut self) -> anyhow::Result<()> {
        let load = self.load;
        status::until_no_problems(load).await?;
        let owners = status::until_owners(load, None).await?;
        if let Some(fault) = self.faults.last_mut() {
            fault.to_s = load.history.now().as_secs_f64();
        }
        let mut checks = vec![
            service::check_version(load, self.version).boxed_local(),
            status::until_service_levels(load, self.faults.len()).boxed_local(),
            self.clients.until_going_on().boxed_local(),
        ];
        let at_home = (0..NAMES.len()).filter(|region| owners[*region].location == *region);
        checks.extend(at_home.map(|region| service::until_nearby(load, region).boxed_local()));
        try_join_all(checks).await?;
        status::until_no_problems(load).await
    }
}
