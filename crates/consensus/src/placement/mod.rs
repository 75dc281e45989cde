//! Where the replicas of each shard are, and how they get there.
//!
//! Every node collects the [`reports`] of all others. From its [`census`], the leader of shard 0 makes a [`plan`], and
//! asks the leaders of the shards to move their replicas ([`planner`]). The wishes of operators are in the [`Layout`].

mod census;
mod founding;
mod layout;
mod leaders;
mod operations;
mod plan;
pub(crate) mod planner;
pub(crate) mod reports;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use ids::{NodeId, ShardId};

pub use self::layout::{Layout, REPLICAS_MAX};
use self::{census::SILENT_AFTER, plan::Census};
use crate::{Group, Leadership, Node, groups::CATALOG, has_quorum};

/// About how long a move takes beyond sending its rows.
const MOVE_OVERHEAD: Duration = planner::MOVE_PAUSE.saturating_add(Duration::from_millis(500));

/// How a node takes part in placing replicas.
#[derive(Debug, Clone)]
pub struct PlacementOptions {
    /// Number of voters of each shard, for a cluster that this node founds.
    pub replicas: u16,
    /// The failure domain of this node.
    pub zone: String,
    /// How long a node may be silent before its replicas are made anew.
    pub replace_after: Duration,
}

impl Default for PlacementOptions {
    fn default() -> Self {
        Self { replicas: 3, zone: String::new(), replace_after: Duration::from_secs(600) }
    }
}

/// Where replicas are, and what is moving.
#[derive(Debug, Clone, PartialEq)]
pub struct Placement {
    /// Number of voters that each shard should have; `None` if every node has every shard.
    pub replicas: Option<u16>,
    /// The members of the cluster.
    pub nodes: BTreeMap<NodeId, NodePlacement>,
    /// The estimated size of a replica on disk.
    pub shard_bytes: BTreeMap<ShardId, u64>,
    /// The running moves.
    pub moves: Vec<Move>,
    /// Number of moves that have not begun.
    pub pending_moves: usize,
    /// An estimate of how long all moves will take.
    pub remaining: Duration,
    /// The new shards that have lost their quorum before they were opened. No shard is appended beyond them.
    pub stranded: Vec<ShardId>,
    /// Whether nothing is left that the cluster could move, found, delete or remove.
    pub is_settled: bool,
}

/// A node's share. Without a layout, other nodes report nothing about their machines.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct NodePlacement {
    /// Its failure domain.
    pub zone: String,
    /// Whether it has yet to report that it has joined, and so gets no replicas.
    pub is_joining: bool,
    /// Whether it is being emptied.
    pub is_leaving: bool,
    /// For how long it has not responded, if that is more than a few seconds.
    pub silent_for: Option<Duration>,
    /// Number of shards that it is a member of.
    pub replicas: usize,
    /// Number of shards that it leads.
    pub leads: usize,
    /// The estimated size of its replicas.
    pub bytes: u64,
    /// Free bytes of its file system.
    pub free_bytes: u64,
    /// The size of its file system.
    pub disk_bytes: u64,
    /// The share of its cores that it has lately used, from 0 to 1.
    pub cpu_share: f64,
}

/// A running change of a shard's voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// The shard.
    pub shard: ShardId,
    /// The nodes that lose their replica.
    pub from: Vec<NodeId>,
    /// The nodes that get one.
    pub to: Vec<NodeId>,
    /// An estimate of the bytes to send.
    pub bytes: u64,
    /// How many of them are sent.
    pub sent_bytes: u64,
    /// An estimate of how long the rest takes.
    pub remaining: Duration,
}

impl Node {
    /// The layout, as far as this node has applied shard 0. `None` while every node has every shard.
    #[must_use]
    pub fn layout(&self) -> Option<Layout> {
        self.groups().catalog()?.layout()
    }

    /// Whether a shard may get sessions that could be anywhere: all responding nodes know it, and its replicas are not
    /// on more nodes than those of other shards.
    #[must_use]
    pub fn takes_any_session(&self, shard: ShardId) -> bool {
        let reports = &self.service.reports;
        let common = reports.common_shards.load(Ordering::SeqCst).min(self.groups().len());
        let is_everywhere = shard == CATALOG && common > 1 && reports.is_partial.load(Ordering::SeqCst);
        usize::from(shard.0) < common && !is_everywhere
    }

    /// Whether the cluster may have appended shards that this node does not know yet.
    #[must_use]
    pub fn may_lack_shards(&self) -> bool {
        let has_more = |report: &proto::peer::NodeReport| report.shards as usize > self.groups().len();
        let is_behind =
            self.service.reports.nodes.lock().values().any(|heard| heard.report.iter().any(has_more));
        let is_cut_off = || !self.quorum_ages().remove(&CATALOG).is_some_and(has_quorum);
        is_behind || self.layout().is_some() && is_cut_off()
    }

    /// Where replicas are, by the last reports.
    #[must_use]
    pub fn placement(&self) -> Placement {
        let size = |group: &Group| {
            group
                .report()
                .map_or_else(|| self.service.reports.local_size(group.shard()), |report| report.size)
        };
        let shard_bytes =
            self.groups().values().map(|group| (group.shard(), size(group).stored_bytes)).collect();
        let mut placement = Placement {
            replicas: None,
            nodes: self.node_placements(&shard_bytes),
            shard_bytes,
            moves: Vec::new(),
            pending_moves: 0,
            remaining: Duration::ZERO,
            stranded: Vec::new(),
            is_settled: true,
        };
        if let Some((layout, census)) = self.service.census() {
            self.add_moves(&mut placement, &layout, census);
        }
        placement
    }

    fn node_placements(&self, shard_bytes: &BTreeMap<ShardId, u64>) -> BTreeMap<NodeId, NodePlacement> {
        let mut nodes: BTreeMap<NodeId, NodePlacement> = BTreeMap::new();
        for group in self.groups().values() {
            let leader = match group.current_leadership() {
                Leadership::Here { .. } | Leadership::Standby { .. } => Some(group.node()),
                Leadership::Elsewhere { leader } => leader,
            };
            for id in group.members().into_keys() {
                let node = nodes.entry(id).or_default();
                node.replicas += 1;
                node.leads += usize::from(leader == Some(id));
                node.bytes += shard_bytes.get(&group.shard()).unwrap_or(&0);
            }
        }
        let layout = self.layout();
        let heard = self.service.reports.nodes.lock();
        for (id, node) in &mut nodes {
            node.is_leaving = layout.as_ref().is_some_and(|layout| layout.leaving.contains(id));
            node.is_joining = layout.is_some();
            let Some(heard) = heard.get(id) else { continue };
            node.silent_for = Some(heard.at.elapsed()).filter(|silence| *silence >= SILENT_AFTER);
            let Some(report) = &heard.report else { continue };
            node.is_joining = report.joining;
            node.zone.clone_from(&report.zone);
            (node.free_bytes, node.disk_bytes) = (report.free_bytes, report.disk_bytes);
            node.cpu_share = report.cpu_share;
        }
        nodes
    }

    /// The bytes that a node has to receive for a shard, how many of them it has, and how long the rest takes.
    fn transfer(&self, shard: ShardId, target: Option<NodeId>) -> (u64, u64, Duration) {
        let report = self.groups().known(shard).and_then(Group::report).filter(|_| shard != CATALOG);
        let Some((report, target)) = report.zip(target) else { return (0, 0, MOVE_OVERHEAD) };
        let sent = if report.moving_to.contains(&target) { report.sent_bytes } else { 0 };
        let bytes = report.size.snapshot_bytes.max(sent);
        let heard = self.service.reports.nodes.lock();
        let rate = heard.get(&target).and_then(|heard| Some(heard.report.as_ref()?.intake_bytes_per_second));
        let millis = (bytes - sent).saturating_mul(1_000).checked_div(rate.unwrap_or(0)).unwrap_or(0);
        (bytes, sent, MOVE_OVERHEAD + Duration::from_millis(millis))
    }

    fn add_moves(&self, placement: &mut Placement, layout: &Layout, mut census: Census) {
        placement.stranded = census.take_stranded(layout);
        let is_appending = !layout.before_stranded(&placement.stranded).founding.is_empty()
            || layout.founding.is_empty()
                && planner::missing_shards(&self.groups()[&CATALOG], layout, &census) > 0;
        // Nodes receive side by side, each one replica after another.
        let mut busy_for: BTreeMap<Option<NodeId>, Duration> = BTreeMap::new();
        for (shard, state) in &census.shards {
            let Some(after) = &state.moving_to else { continue };
            let only = |left: &BTreeSet<NodeId>, right| left.difference(right).copied().collect::<Vec<_>>();
            let (from, to) = (only(&state.voters, after), only(after, &state.voters));
            let (bytes, sent_bytes, remaining) = self.transfer(*shard, to.first().copied());
            *busy_for.entry(to.first().copied()).or_default() += remaining;
            placement.moves.push(Move { shard: *shard, from, to, bytes, sent_bytes, remaining });
        }
        let is_whole = census.shards.values().all(|state| state.is_led && state.learners.is_empty())
            && census.nodes.values().all(|node| node.health != plan::Health::Joining)
            && self.service.fewest_shards(&census, |report| report.shards) >= layout.shards.into();
        for (shard, target) in census.settle().concat() {
            *busy_for.entry(target).or_default() += self.transfer(shard, target).2;
            placement.pending_moves += 1;
        }
        placement.replicas = Some(layout.replicas);
        placement.remaining = busy_for.into_values().max().unwrap_or_default();
        let is_quiet = placement.moves.is_empty() && placement.pending_moves == 0;
        placement.is_settled =
            is_whole && is_quiet && layout.leaving.is_empty() && !is_appending && self.follows(layout);
    }

    /// Whether this node starts sessions in all shards, and has deleted the replicas that have moved away.
    fn follows(&self, layout: &Layout) -> bool {
        self.service.reports.common_shards.load(Ordering::SeqCst) >= layout.shards.into()
            && self.groups().values().all(|group| group.is_hosted() || group.released_at().is_none())
    }
}
