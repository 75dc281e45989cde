//! The task of the leader of shard 0: begins the moves of the [plan](super::plan), appends shards, and removes the
//! nodes that are empty. It keeps nothing that its successor would need.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use ids::{NodeId, Position, ShardId};
use machine::{Command, Feature, Read as _};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::plan::{Census, Step};
use crate::{
    Change, ChangeError, Group, Groups, Layout, Leadership, Member, SHARDS_MAX,
    group::{members, place::Rearrangement},
    groups::CATALOG,
    net::{Links, Service},
};

const INTERVAL: Duration = Duration::from_millis(200);
/// Pause before each move. Moves of small shards in close succession would delay the sessions of all shards.
pub(super) const MOVE_PAUSE: Duration = Duration::from_millis(400);
/// How long a shard is left alone after its move has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How long the planner waits for one change of shard 0.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of shards that a cluster with more nodes than replicas has per node, at least. Shard 0 takes no new sessions
/// there, so it does not count.
const SHARDS_PER_NODE: usize = 2;
/// Maximum number of shards that are founded together.
const FOUNDED_MAX: usize = 16;

/// The number of shards that a cluster should append. Another cluster could not follow a shard that it does not have.
pub(super) fn missing_shards(catalog: &Group, layout: &Layout, census: &Census) -> usize {
    let nodes = census.nodes.values().filter(|node| !node.is_leaving && !node.health.is_silent()).count();
    if catalog.has_copies() || nodes <= census.replicas {
        return 0;
    }
    (SHARDS_PER_NODE * nodes + 1).min(SHARDS_MAX.into()).saturating_sub(layout.known_shards().into())
}

pub(crate) struct Planner {
    service: Arc<Service>,
    links: Links,
    /// The replicas of a cluster that has no layout yet.
    replicas: u16,
    /// The moves that this node has asked for, which reports may not show yet.
    running: BTreeMap<ShardId, BTreeSet<NodeId>>,
    moves: JoinSet<ShardId>,
}

impl Planner {
    pub(crate) fn new(service: Arc<Service>, links: Links, replicas: u16) -> Self {
        Self { service, links, replicas, running: BTreeMap::new(), moves: JoinSet::new() }
    }

    pub(crate) async fn run(mut self) {
        let groups = self.service.groups.read().clone();
        let Some(catalog) = groups.catalog() else { return };
        let mut leadership = catalog.leadership();
        while leadership.wait_for(|now| !matches!(now, Leadership::Elsewhere { .. })).await.is_ok() {
            if let Ok(Err(error)) = timeout(CHANGE_TIMEOUT, self.plan(&groups, catalog)).await {
                tracing::debug!(%error, "cannot change the layout; retrying");
            }
            tokio::select! {
                Some(Ok(shard)) = self.moves.join_next() => drop(self.running.remove(&shard)),
                () = sleep(INTERVAL) => {}
            }
        }
    }

    async fn plan(&mut self, groups: &Groups, catalog: &Group) -> Result<(), ChangeError> {
        let Some((layout, mut census)) = self.service.census() else {
            return self.adopt(groups, catalog).await;
        };
        for (shard, voters) in &self.running {
            census.shards.entry(*shard).and_modify(|state| state.moving_to = Some(voters.clone()));
        }
        let openable = layout.before_stranded(&census.take_stranded(&layout));
        let mut revised = layout.clone();
        revised.leaving.retain(|node| census.nodes.contains_key(node));
        if layout.founding.is_empty() {
            revised.founding = census.founders(missing_shards(catalog, &layout, &census).min(FOUNDED_MAX));
        } else if !openable.founding.is_empty() && self.are_founded(groups, &openable, &census).await {
            tracing::info!(shards = openable.known_shards(), "appended shards");
            revised.shards = openable.known_shards();
            revised.founding.drain(..openable.founding.len());
        }
        if revised != layout {
            return catalog.rearrange_here(Rearrangement::Revise { from: Some(layout), to: revised }).await;
        }
        for step in census.next_moves() {
            self.begin(groups, &census, step);
        }
        match layout.leaving.iter().find(|node| is_empty(**node, &layout, &census)) {
            Some(node) => self.expel(groups, catalog, *node).await,
            None => Ok(()),
        }
    }

    /// Records a layout once the feature level allows it. It moves nothing: five nodes keep five replicas, because
    /// three would tolerate one failure fewer.
    async fn adopt(&self, groups: &Groups, catalog: &Group) -> Result<(), ChangeError> {
        if !catalog.latest().shard().has(Feature::Placement) {
            return Ok(());
        }
        let nodes = u16::try_from(catalog.members().len()).unwrap_or(u16::MAX);
        let to = Layout::new(self.replicas.max(nodes), u16::try_from(groups.len()).unwrap_or(SHARDS_MAX));
        catalog.rearrange_here(Rearrangement::Revise { from: None, to }).await
    }

    /// Gives each new shard its first entry, at the feature level of the cluster. Returns whether all have it, and all
    /// responding nodes know them.
    async fn are_founded(&self, groups: &Groups, layout: &Layout, census: &Census) -> bool {
        let machine_version = groups[&CATALOG].latest().shard().machine_version;
        let found = |shard: u16| async move {
            let Some(group) = groups.known(ShardId(shard)).filter(|group| group.report().is_some()) else {
                return false;
            };
            let is_begun = group.latest().shard().position != Position::default();
            is_begun || group.propose(Command::Finalize { machine_version }).await.is_ok()
        };
        let are_begun = !join_all((layout.shards..layout.known_shards()).map(found)).await.contains(&false);
        are_begun
            && census.has_quorums_of_members(layout)
            && self.service.fewest_shards(census, |report| report.known_shards)
                >= layout.known_shards().into()
    }

    fn begin(&mut self, groups: &Groups, census: &Census, (shard, voters): Step) {
        let Some(group) = groups.known(shard).cloned() else { return };
        let members = groups[&CATALOG].members();
        // A voter that is no longer in the cluster stays as it is until its own move.
        let member = |node: &NodeId| members.get(node).map(|known| known.member.clone()).unwrap_or_default();
        let to = voters.iter().map(|node| (*node, Member { layout: None, ..member(node) })).collect();
        let change = Rearrangement::Move { from: census.shards[&shard].voters.clone(), to };
        let (service, links) = (Arc::clone(&self.service), self.links.clone());
        let catalog = groups[&CATALOG].clone();
        self.running.insert(shard, voters.clone());
        self.moves.spawn(async move {
            sleep(MOVE_PAUSE).await;
            // Another planner would not know of this move.
            if !catalog.leads() {
                return shard;
            }
            match members::rearrange(&group, &change).await {
                Ok(()) | Err(ChangeError::Outdated) => {}
                Err(error) => {
                    tracing::info!(%shard, %error, "a move has failed; planning anew");
                    sleep(FAILURE_PAUSE).await;
                }
            }
            // So that the next plan starts from the result.
            let refresh = join_all(voters.iter().map(|node| service.ask_for_report(&links, *node)));
            let _ = tokio::join!(timeout(FAILURE_PAUSE, refresh), sleep(INTERVAL / 10));
            shard
        });
    }

    async fn expel(&self, groups: &Groups, catalog: &Group, node: NodeId) -> Result<(), ChangeError> {
        // Once it is removed, it can propose nothing.
        join_all(groups.values().map(|group| group.until_stopped_calls_count(node))).await;
        members::change_here(catalog, Change::Remove { node }).await?;
        tracing::info!(%node, "removed a node that was emptied");
        Ok(())
    }
}

/// Whether a node is known to have no replica but that of shard 0, and no vote there. A replica of a stranded
/// shard does not count, and neither does that of a silent node in any shard that is being founded.
fn is_empty(node: NodeId, layout: &Layout, census: &Census) -> bool {
    let is_silent = census.nodes.get(&node).is_none_or(|node| node.health.is_silent());
    let mut shards = census.shards.iter().filter(|(shard, _)| shard.0 < layout.shards || !is_silent);
    shards.all(|(_, state)| {
        let members = state.voters.iter().chain(&state.learners).chain(state.moving_to.iter().flatten());
        !state.voters.is_empty() && members.copied().all(|member| member != node)
    })
}
