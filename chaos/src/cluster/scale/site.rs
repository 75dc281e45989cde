//! The cluster of a run, and the stages that change its nodes.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;
use testkit::{Cluster, wait_until};

use super::{
    Options, ZONES, ledger,
    strikes::{self, Logs, Role, Sighting, Step},
};
use crate::cluster::{faults::pause, load::Load};

/// Timeout for a node to start, and for all moves of a stage.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Sessions that clients have to run while a zone is lost.
const SESSIONS_WITHOUT_ZONE: usize = 10;

pub(super) struct Site<'a> {
    pub(super) cluster: Cluster,
    pub(super) load: &'a Load,
    /// The kills that are still to come.
    pub(super) pending: Vec<(Step, Role)>,
    /// How often a leaving node was killed. It may be removed before it has reported the calls of its journal.
    pub(super) journals_lost: u64,
    /// What has happened, for the verdict.
    pub(super) lines: Vec<String>,
    /// The zone of each node that there has ever been.
    zones: Vec<usize>,
    random: StdRng,
}

impl<'a> Site<'a> {
    /// `cluster` has one node in each zone.
    pub(super) fn new(cluster: Cluster, load: &'a Load, Options { seed, quick }: Options) -> Self {
        let (pending, random) = (strikes::schedule(seed, quick), StdRng::seed_from_u64(seed));
        Self {
            cluster,
            load,
            pending,
            journals_lost: 0,
            lines: Vec::new(),
            zones: (0..ZONES).collect(),
            random,
        }
    }

    pub(super) fn note(&mut self, what: String) {
        self.lines.push(format!("{:>5.1} s: {what}", self.load.history.now().as_secs_f64()));
    }

    /// Adds nodes to the smallest zones, or removes some from the largest, all at once. Interrupts the moves.
    pub(super) async fn resize(&mut self, nodes: usize) -> anyhow::Result<()> {
        let (mut logs, mut added, mut leaving) = (self.logs(nodes), Vec::new(), Vec::new());
        while self.cluster.members().len() < nodes {
            let zone = (0..ZONES).min_by_key(|zone| self.members_of(*zone).len()).unwrap_or_default();
            added.push(self.spawn_in(zone)?);
        }
        while self.cluster.members().len() > nodes {
            let largest = (0..ZONES).map(|zone| self.members_of(zone)).max_by_key(Vec::len);
            let node = *largest.unwrap_or_default().choose(&mut self.random).context("no node is left")?;
            self.load.drain(&self.cluster, node).await;
            self.cluster.begin_removal(node).await?;
            leaving.push(node);
        }
        loop {
            let is_wanted = |step| self.pending.iter().any(|(pending, _)| *pending == step);
            let sighting = tokio::select! {
                settled = self.until_settled().boxed_local() => break settled?,
                sighting = logs.next(is_wanted) => sighting,
            };
            if self.strike(sighting, &leaving).boxed_local().await? {
                // The steps that were logged meanwhile are over.
                logs = self.logs(0);
            }
        }
        for node in leaving {
            self.cluster.kill(node)?;
        }
        for node in added {
            self.include(node).await?;
        }
        self.check(&format!("{nodes} nodes")).boxed_local().await
    }

    /// Kills the node that is due in a step, and restarts it. Returns false if that node is unknown.
    async fn strike(&mut self, sighting: Sighting, leaving: &[usize]) -> anyhow::Result<bool> {
        let Sighting { node, step, shard } = sighting;
        let status = self.cluster.status(node).await.unwrap_or_default();
        let mut due = self.pending.iter().enumerate().filter(|(_, (pending, _))| *pending == step);
        let found = due.find_map(|(index, (_, role))| Some((index, sighting.node_with(*role, &status)?)));
        let Some((index, victim)) = found else { return Ok(false) };
        self.cluster.kill(victim)?;
        let (_, role) = self.pending.remove(index);
        self.note(format!("killed node-{victim}, the {role:?} of shard {shard}, in {step:?}"));
        pause(&mut self.random, 0..500).await;
        self.cluster.spawn(victim)?;
        if leaving.contains(&victim) {
            // It may have been removed meanwhile, and then never becomes ready.
            self.journals_lost += 1;
        } else {
            self.until_ready(victim).await?;
        }
        Ok(true)
    }

    /// Pauses a node until its replicas are replaced, so that it still believes in the former voters. One of those then
    /// gives replicas away, and gets them back empty. At that moment the leader dies and the paused node wakes up: had
    /// the empty replica forgotten its log, the two could elect a leader that lacks acknowledged entries.
    pub(super) async fn outlast_a_stale_member(&mut self) -> anyhow::Result<()> {
        let stale = self.random.random_range(0..ZONES);
        let (returning, observer) = ((stale + 1) % ZONES, (stale + 2) % ZONES);
        self.add_to(stale).boxed_local().await?;
        let known_to_stale = self.shards_of(stale, observer).await?;
        self.load.drain(&self.cluster, stale).await;
        self.cluster.pause(stale)?;
        let is_replaced = async || self.shards_of(stale, observer).await.ok()?.is_empty().then_some(());
        wait_until("the replicas of a silent node to be replaced", TIMEOUT, is_replaced).await?;
        self.note(format!("the {} replicas of the paused node-{stale} are replaced", known_to_stale.len()));

        let before = self.shards_of(returning, observer).await?;
        let visitor = self.add_to(returning).boxed_local().await?;
        let away = &before - &self.shards_of(returning, observer).await?;
        ensure!(!away.is_empty(), "node-{returning} has given no replica to a new node of its zone");
        // Only a shard that the paused node knows can elect it. The planner may have moved none of those.
        let watched = Some(&away & &known_to_stale).filter(|shards| !shards.is_empty()).unwrap_or(away);
        let mut logs = self.logs(0);
        self.load.drain(&self.cluster, visitor).await;
        self.cluster.begin_removal(visitor).await?;
        let returns = async {
            loop {
                let sighting = logs.next(|step| step == Step::AddLearner).await;
                if watched.contains(&sighting.shard) {
                    return sighting;
                }
            }
        };
        let Sighting { node: leader, shard, .. } =
            tokio::time::timeout(TIMEOUT, returns).await.context("no replica has moved back")?;
        let is_back = wait_until("the empty replica to start", TIMEOUT, async || {
            let status = self.cluster.status(returning).await.ok()?;
            (status["shards"][shard.to_string()]["hosted"] == true).then_some(())
        });
        is_back.await?;
        self.cluster.kill(leader)?;
        self.cluster.resume(stale)?;
        self.note(format!(
            "shard {shard} returns to node-{returning}: killed node-{leader}, woke node-{stale}"
        ));
        pause(&mut self.random, 1_000..3_000).await;
        self.cluster.spawn(leader)?;
        self.until_settled().boxed_local().await?;
        self.cluster.kill(visitor)?;
        self.include(stale).await?;
        self.check("the stale member is back").boxed_local().await
    }

    /// Kills all nodes of a zone. The others have to answer for every shard until it returns.
    pub(super) async fn lose_a_zone(&mut self) -> anyhow::Result<()> {
        let zone = self.random.random_range(0..ZONES);
        let lost = self.members_of(zone);
        for node in &lost {
            self.load.exclude(&self.cluster, *node);
            self.cluster.kill(*node)?;
        }
        let wanted = self.load.acknowledged().len() + SESSIONS_WITHOUT_ZONE;
        let has_gone_on = async || (self.load.acknowledged().len() >= wanted).then_some(());
        wait_until("sessions to go on without a zone", TIMEOUT, has_gone_on).await?;
        ledger::check_under_load(&self.load.urls(), self.load).boxed_local().await?;
        self.note(format!("all shards answer without the {} nodes of zone-{zone}", lost.len()));
        for node in &lost {
            self.cluster.spawn(*node)?;
        }
        for node in lost {
            self.include(node).await?;
        }
        self.until_settled().boxed_local().await?;
        self.check("the zone is back").boxed_local().await
    }

    /// Checks a settled cluster: its number of shards, their zones, and the lists and sums of each node.
    async fn check(&mut self, stage: &str) -> anyhow::Result<()> {
        let members = self.cluster.members();
        let (mut shards, mut last) = (0, Value::Null);
        // A node that stalls on a busy machine is replaced, so the cluster may be moving again.
        let are_spread = wait_until("one voter of each shard in each zone", TIMEOUT, async || {
            last = self.cluster.status(members[0]).await.ok()?;
            let all = last["shards"].as_object()?;
            shards = all.len();
            let zone_of = |id: &Value| self.zones.get(strikes::number(&last, id)?).copied();
            let is_spread = |shard: &Value| {
                let voters = shard["voters"].as_array().map_or(&[][..], Vec::as_slice);
                let zones: BTreeSet<usize> = voters.iter().filter_map(zone_of).collect();
                voters.len() == ZONES && zones.len() == ZONES
            };
            all.values().all(is_spread).then_some(())
        });
        are_spread.await.with_context(|| last.to_string())?;
        let nodes = members.len();
        ensure!(nodes <= ZONES || shards > 2 * nodes, "{nodes} nodes have only {shards} shards");
        ledger::check_under_load(&self.cluster.urls(), self.load).boxed_local().await?;
        self.note(format!("{stage}: {shards} shards, {} sessions", self.load.acknowledged().len()));
        Ok(())
    }

    /// Waits until the cluster has exactly the expected members, and nothing to move.
    async fn until_settled(&self) -> anyhow::Result<()> {
        let members = self.cluster.members().len();
        let has_members = wait_until("nodes to join or to be removed", TIMEOUT, async || {
            let status = self.cluster.status(*self.cluster.running().first()?).await.ok()?;
            (status["nodes"].as_array()?.len() == members).then_some(())
        });
        has_members.await?;
        self.cluster.until_settled().await
    }

    /// The shards in which a node votes, as another one reports them.
    async fn shards_of(&self, node: usize, observer: usize) -> anyhow::Result<BTreeSet<u16>> {
        let status = self.cluster.status(observer).await?;
        let votes = |shard: &Value| {
            shard["voters"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|id| strikes::number(&status, id) == Some(node))
        };
        let shards = status["shards"].as_object().context("the status has no shards")?;
        shards.iter().filter(|(_, shard)| votes(shard)).map(|(number, _)| Ok(number.parse()?)).collect()
    }

    fn members_of(&self, zone: usize) -> Vec<usize> {
        self.cluster.members().into_iter().filter(|node| self.zones[*node] == zone).collect()
    }

    /// The logs from now on, including those of the nodes that a cluster of this size will add.
    fn logs(&self, nodes: usize) -> Logs {
        let count = self.zones.len() + nodes.saturating_sub(self.cluster.members().len());
        Logs::follow((0..count).map(|node| self.cluster.directory(0).with_file_name(format!("node-{node}"))))
    }

    fn spawn_in(&mut self, zone: usize) -> anyhow::Result<usize> {
        let node = self.cluster.add_stopped()?;
        self.zones.push(zone);
        self.cluster.set_env(node, "ORCHESTRA_ZONE", &format!("zone-{zone}"));
        self.cluster.spawn(node)?;
        Ok(node)
    }

    /// Adds a node to a zone, and waits until it has its share.
    async fn add_to(&mut self, zone: usize) -> anyhow::Result<usize> {
        let node = self.spawn_in(zone)?;
        self.include(node).await?;
        self.until_settled().await?;
        Ok(node)
    }

    async fn until_ready(&self, node: usize) -> anyhow::Result<()> {
        let url = format!("{}/health/ready", self.cluster.url(node));
        let is_ready = async || self.load.http.get(&url).send().await.ok()?.error_for_status().ok().map(drop);
        wait_until(&format!("node-{node} to be ready"), TIMEOUT, is_ready).await
    }

    /// Sends clients to a node once it is ready.
    async fn include(&self, node: usize) -> anyhow::Result<()> {
        self.until_ready(node).await?;
        self.load.include(&self.cluster, node);
        Ok(())
    }
}
