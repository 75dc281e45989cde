//! After a fault: waits for all regions to recover, repairs what an operator would, and compares the copies.

use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use testkit::{Cluster, positions, wait_until};
use tokio::time::Instant;

use super::world::{CALL_TIMEOUT, WHOLE_TIMEOUT, World};
use crate::{
    launcher::{Holder, NAMES},
    standbys::until_copied,
};

/// Number of entries by which a standby may lag behind under load.
const BEHIND_MAX: u64 = 200;
/// What a cluster says if its history differs from that of the owner.
const PARTED: &str = "copy the other one again";
/// What a cluster says if its rows differ from those of the owner, though their histories are the same.
const DIFFERENT: &str = "differ between the clusters";
const POLL: Duration = Duration::from_millis(200);

impl World {
    /// Waits until every region has an owner and standbys that follow it. With `may_lose`, does what an operator would
    /// do with a cluster whose history is its own: lists what only that has, and copies the owner again.
    pub(super) async fn until_whole(&mut self, may_lose: bool) -> anyhow::Result<()> {
        let until = Instant::now() + WHOLE_TIMEOUT;
        loop {
            let (mut problem, mut parted) = (None, Vec::new());
            for holder in 0..self.deployment.holders.len() {
                let Some(found) = self.problem(holder).await else { continue };
                anyhow::ensure!(!found.contains(DIFFERENT), "{found}");
                if found.contains(PARTED) {
                    anyhow::ensure!(may_lose, "a fault that may lose nothing has: {found}");
                    parted.push(holder);
                }
                problem = Some(found);
            }
            self.copy_again(&parted).await?;
            for (home, name) in NAMES[..self.regions()].iter().enumerate() {
                if self.owner(home).await.is_none() {
                    problem = Some(format!("the sessions of {name} do not have exactly one owner"));
                }
            }
            if problem.is_none() {
                problem = self.router_problem().await;
            }
            let Some(problem) = problem else { return Ok(()) };
            anyhow::ensure!(Instant::now() < until, "not whole after {WHOLE_TIMEOUT:?}: {problem}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Names a router that has not found all owners. It would skip their regions, or refuse requests for them at once.
    async fn router_problem(&self) -> Option<String> {
        for url in self.urls() {
            let list =
                async { self.http.get(format!("{url}/v1/regions")).send().await?.json::<Value>().await };
            let list = list.await.unwrap_or_default();
            let is_acting = |region: &Value| region["acting"].as_u64().is_some_and(|nodes| nodes > 0);
            if !list["regions"].as_array().is_some_and(|regions| regions.iter().all(is_acting)) {
                return Some(format!("the router {url} has not found all owners: {list}"));
            }
        }
        None
    }

    /// What keeps a cluster from being an owner, or a standby that could take over.
    async fn problem(&self, holder: usize) -> Option<String> {
        let Holder { region, location, cluster, .. } = &self.deployment.holders[holder];
        let named = |problem: &str| {
            Some(format!("the cluster for {} in {}: {problem}", NAMES[*region], NAMES[*location]))
        };
        let statuses = self.statuses(holder).await;
        if statuses.len() < cluster.members().len() {
            return named("a node does not answer");
        }
        // Until it has given up all shards, the cluster cannot say what only it has.
        if let Some(role) =
            statuses.iter().find(|status| status["role"] != "owner" && status["role"] != "standby")
        {
            return named(&format!("its role is {}", role["role"]));
        }
        let shards: Vec<&Value> =
            statuses.iter().flat_map(|status| status["shards"].as_array()).flatten().collect();
        if let Some(problem) = shards.iter().find_map(|shard| shard["problem"].as_str()) {
            return named(problem);
        }
        for url in cluster.urls() {
            let activity =
                async { self.http.get(format!("{url}/health/active")).send().await?.json::<Value>().await };
            match activity.await {
                Ok(activity) if activity["alone"] != true => {}
                Ok(_) => return named("it has gone on without its standby, which may not take over yet"),
                Err(_) => return named("a node does not answer"),
            }
        }
        let is_behind = |shard: &&&Value| {
            shard["owned"] == false && shard["behind"].as_u64().is_none_or(|behind| behind > BEHIND_MAX)
        };
        shards.iter().find(is_behind).and_then(|shard| named(&format!("it is behind: {shard}")))
    }

    /// Waits until all standbys have what their owners have now.
    pub(super) async fn until_copied(&self) -> anyhow::Result<()> {
        for home in 0..self.regions() {
            let clusters = self.holders_of(home).map(|holder| &self.deployment.holders[holder].cluster);
            let urls: Vec<String> = clusters.flat_map(Cluster::urls).collect();
            until_copied(&self.http, &urls, WHOLE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Lists what only these clusters have, and replaces them with new copies, all at the same time.
    async fn copy_again(&mut self, parted: &[usize]) -> anyhow::Result<()> {
        let listed = try_join_all(parted.iter().map(|holder| self.list_orphans(*holder))).await?;
        self.orphans.extend(listed.into_iter().flatten());
        let holders =
            self.deployment.holders.iter_mut().enumerate().filter(|(number, _)| parted.contains(number));
        try_join_all(holders.map(|(_, holder)| holder.copy_again())).await.map(drop)
    }

    /// The sessions that a replaced owner has changed since its history parted from that of the new one.
    async fn list_orphans(&self, holder: usize) -> anyhow::Result<Vec<String>> {
        let url = self.deployment.holders[holder].cluster.url(0);
        let (mut found, mut cursor, mut refusal) = (Vec::new(), String::new(), String::new());
        loop {
            let path = format!("{url}/v1/sessions?orphaned=true&limit=500{cursor}");
            let page = wait_until("the list of orphaned sessions", CALL_TIMEOUT, async || {
                let response = self.http.get(&path).send().await.ok()?;
                if response.status().is_success() {
                    return response.json::<Value>().await.ok();
                }
                refusal = response.text().await.unwrap_or_default();
                None
            });
            let page = page.await.with_context(|| refusal.clone())?;
            let sessions = page["sessions"].as_array().into_iter().flatten();
            found.extend(sessions.filter_map(|session| session["id"].as_str().map(str::to_owned)));
            let Some(next) = page["next_cursor"].as_str() else { return Ok(found) };
            cursor = format!("&cursor={next}");
        }
    }

    /// Checks that all replicas in all regions have the same rows.
    pub(super) async fn verify(&self) -> anyhow::Result<()> {
        for home in 0..self.regions() {
            let owner = self.until_owner(home).await?;
            try_join_all(self.holders_of(home).map(|holder| self.digests(holder, true))).await?;
            // Standbys compare their rows where the owner last did, so that goes first. The owner also does so by
            // itself, which a scrub in between would give it time for.
            let mut expected = self.digests(owner, false).await?;
            for standby in self.holders_of(home).filter(|holder| *holder != owner) {
                let (until, directory) =
                    (Instant::now() + WHOLE_TIMEOUT, self.deployment.holders[standby].directory.display());
                loop {
                    self.until_copied().await?;
                    let found = self.digests(standby, false).await?;
                    if found.positions == expected.positions {
                        anyhow::ensure!(
                            found.rows == expected.rows,
                            "{directory} has {found:?}, its owner {expected:?}"
                        );
                        break;
                    }
                    anyhow::ensure!(
                        Instant::now() < until,
                        "{directory} is at {found:?}, its owner at {expected:?}"
                    );
                    expected = self.digests(owner, false).await?;
                }
            }
        }
        Ok(())
    }

    /// Compares the replicas of a cluster, with `scrub` row by row, and returns what they agree on.
    async fn digests(&self, holder: usize, scrub: bool) -> anyhow::Result<Digests> {
        let Holder { cluster, directory, .. } = &self.deployment.holders[holder];
        let request = self.http.post(format!("{}/v1/cluster/verify", cluster.url(0)));
        let response = request.json(&json!({"scrub": scrub})).send().await?;
        let verified: Value = response.error_for_status()?.json().await?;
        anyhow::ensure!(verified["equal"] == true, "replicas in {} differ: {verified}", directory.display());
        let shards = verified["shards"].as_array().into_iter().flatten();
        let rows: Option<_> =
            shards.map(|shard| shard["digests"].as_object()?.values().next().cloned()).collect();
        let (positions, rows) = positions(&verified).zip(rows).context("the response has no digests")?;
        Ok(Digests { positions, rows })
    }
}

impl Holder {
    async fn copy_again(&mut self) -> anyhow::Result<()> {
        let Self { cluster, configs, .. } = self;
        let nodes = cluster.members();
        for node in &nodes {
            cluster.kill(*node)?;
            cluster.wipe(*node)?;
            cluster.set_config(*node, &configs[usize::from(*node > 0)]);
        }
        let first = cluster.peer(0);
        for node in nodes {
            cluster.set_join(node, if node == 0 { Vec::new() } else { vec![first.clone()] });
            cluster.restart(node).await?;
        }
        Ok(())
    }
}

/// For each shard, a position and the digest of its rows there.
#[derive(Debug)]
struct Digests {
    positions: Vec<u64>,
    rows: Vec<Value>,
}
