//! Adds up the ledgers of all shards, wherever their replicas are, and what the nodes still hold.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
    panic::resume_unwind,
    sync::Arc,
    thread,
};

use api::{ApiError, error};
use consensus::{Group, Node, Peers};
use ids::{NodeId, ShardId, Timestamp};
use machine::{
    Key, Read as _, Row, WorkflowRow,
    ledger::{self, BilledCall, CallCursor},
};
use proto::peer::{self, Empty, answer, question};
use sla::{Maintenance, Measured, Plan, Takeover, Ticks, message};
use storage::View;

use super::{
    FIRST_SHARD, Slos,
    release_0_4::{ClusterSlots, ask_measured},
    replicas::{Lack, Lacks},
    ticks::{is_known, known_head},
    unsent::missing_cells,
};

/// The figures of each of these are in memory until they are added up.
const SHARDS_AT_ONCE: usize = 12;

/// The ledger of the cluster, as of one request.
#[derive(Debug)]
pub struct Ledger<'a> {
    pub(super) slos: &'a Slos,
    pub(super) lacks: Lacks,
    /// Whether another cluster owns the shards.
    pub(super) is_copy: bool,
    /// Nodes that did not respond to every request.
    missing: BTreeSet<NodeId>,
    gauges: BTreeMap<NodeId, HashMap<String, f64>>,
    sources: Arc<Sources>,
}

/// Everything that a blocking thread needs to add up the figures.
#[derive(Debug)]
struct Sources {
    now: Timestamp,
    groups: Vec<Group>,
    /// Those that are left out. A response must name them, or be refused.
    unreachable: BTreeSet<ShardId>,
    /// Since when shards have had no tick, if that is an outage.
    stalls: BTreeMap<ShardId, Timestamp>,
    maintenance: Vec<Maintenance>,
    unsent: Vec<peer::Unsent>,
    /// Unless they are known to have been carried over.
    slots: Option<ClusterSlots>,
}

impl Slos {
    /// Prepares to read everything that any node has acknowledged or measured so far. Does not wait for a quorum that
    /// is lost.
    pub async fn ledger(&self, node: &Node) -> Ledger<'_> {
        Box::pin(self.prepare(node, false)).await
    }

    /// Prepares to read the ledger, and collects the gauges of all nodes.
    pub(crate) async fn ledger_with_gauges(&self, node: &Node) -> Ledger<'_> {
        Box::pin(self.prepare(node, true)).await
    }

    async fn prepare(&self, node: &Node, has_gauges: bool) -> Ledger<'_> {
        let peers = node.peers();
        let head = node.groups().get(&FIRST_SHARD).and_then(|group| ledger::read_head(&group.latest()));
        let is_carried_over = head.as_ref().is_some_and(|head| head.is_carried_over);
        // The nodes first: whatever one of them has let go of by then is in the replicas once they have caught up.
        let (unsent, slots, gauges) = tokio::join!(
            async { if head.is_some() { Some(ask_unsent(&peers).await) } else { None } },
            async { if is_carried_over { None } else { Some(ClusterSlots::ask(node).await) } },
            async { if has_gauges { Some(ask_gauges(&peers).await) } else { None } },
        );
        let (lacks, groups) = Lacks::after_catching_up(node).await;

        let mut missing = peers.nodes();
        missing.retain(|node| {
            unsent.as_ref().is_some_and(|unsent| !unsent.contains_key(node))
                || slots.as_ref().is_some_and(|slots| !slots.includes(*node))
                || gauges.as_ref().is_some_and(|gauges| !gauges.contains_key(node))
        });
        let gauges = gauges.into_iter().flatten().map(|(node, response)| (node, response.gauges)).collect();
        let known = groups.iter().filter(|group| is_known(group));
        let now = known.map(|group| group.standing().now).fold(node.clock().wall(), Timestamp::max);
        let stall = |group: &Group| Some((group.shard(), self.ticker.stalled_since(node, group, now)?));
        let stalls =
            groups.iter().filter(|group| lacks.shows_ticks(group.shard())).filter_map(stall).collect();
        let is_copy = !groups.iter().any(Group::is_owned);
        let unsent = unsent.unwrap_or_default().into_values().collect();
        let (unreachable, maintenance) = (lacks.unreachable(), self.maintenance.clone());
        let sources = Sources { now, groups, unreachable, stalls, maintenance, unsent, slots };
        Ledger { slos: self, lacks, is_copy, missing, gauges, sources: Arc::new(sources) }
    }
}

impl Ledger<'_> {
    /// The time by which periods are resolved. No shard's time is later.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.sources.now
    }

    /// The nodes that did not respond. Only their latest measurements of themselves are missing.
    #[must_use]
    pub fn missing(&self) -> Vec<u64> {
        self.missing.iter().map(|node| node.0).collect()
    }

    /// The gauges of each node, after [`Slos::ledger_with_gauges`].
    pub(crate) fn gauges(&self) -> &BTreeMap<NodeId, HashMap<String, f64>> {
        &self.gauges
    }

    /// Whether a tenant can start a workflow by its name: it has applied it, or it is built in.
    pub(super) fn has_workflow(&self, tenant: &str, name: &str) -> bool {
        let Some(group) = self.sources.groups.iter().find(|group| group.shard() == FIRST_SHARD) else {
            return false;
        };
        let view = group.latest();
        let row = view.get(&Key::Workflow(tenant.into(), name.into()));
        matches!(row, Some(Row::Workflow(row)) if row.definition != WorkflowRow::DELETED)
            || workflow::builtin(name, view.shard().machine_version).is_some()
    }

    /// Refuses figures that have to be exact, unless every replica is known to be up to date.
    ///
    /// # Errors
    ///
    /// A shard has no quorum, or its replica on this node is broken or behind.
    pub fn require_complete(&self) -> api::Result<()> {
        self.refuse(|_| true)
    }

    /// Refuses figures if a replica has one of some lacks.
    pub(super) fn refuse(&self, is_refused: impl Fn(Lack) -> bool) -> api::Result<()> {
        match self.lacks.describe().into_iter().find(|(lack, _)| is_refused(*lack)) {
            Some((_, reason)) => {
                Err(ApiError::new(error::UNAVAILABLE, format!("{reason}: retry, or ask another node")))
            }
            None => Ok(()),
        }
    }

    /// Reads what a plan needs. With a tenant, only what it may see.
    ///
    /// # Errors
    ///
    /// A replica cannot be read.
    pub async fn measure(&self, plan: &Plan, tenant: Option<&str>) -> api::Result<Measured> {
        let (plan, tenant) = (plan.clone(), tenant.map(str::to_owned));
        self.read(move |sources| sources.measure(&plan, tenant.as_deref())).await
    }

    /// Up to `limit` calls of a period after a cursor, by tenant and then by time.
    ///
    /// # Errors
    ///
    /// A replica cannot be read.
    pub async fn calls(
        &self,
        period: Range<Timestamp>,
        tenant: Option<&str>,
        after: Option<&CallCursor>,
        limit: usize,
    ) -> api::Result<Vec<(CallCursor, BilledCall)>> {
        let (tenant, after) = (tenant.map(str::to_owned), after.cloned());
        self.read(move |sources| {
            let read = |group: &Group| -> api::Result<_> {
                let view = group.view();
                let calls =
                    ledger::read_calls(&view, period.clone(), tenant.as_deref(), after.as_ref(), limit);
                check(group, &view).map(|()| calls)
            };
            let mut calls = Vec::new();
            for of_shard in read_together(&sources.groups, read) {
                calls.extend(of_shard?);
                calls.sort_by(|(one, _), (other, _)| one.cmp(other));
                calls.truncate(limit);
            }
            Ok(calls)
        })
        .await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Sources) -> api::Result<T> + Send + 'static,
    ) -> api::Result<T> {
        let sources = Arc::clone(&self.sources);
        let result = tokio::task::spawn_blocking(move || read(&sources)).await;
        result.map_err(|cause| ApiError::new(error::INTERNAL, format!("cannot read the ledger: {cause}")))?
    }
}

impl Sources {
    fn measure(&self, plan: &Plan, tenant: Option<&str>) -> api::Result<Measured> {
        let (mut measured, mut all_ticks) = (Measured::new(tenant), Vec::new());
        let (here, elsewhere): (Vec<Group>, Vec<Group>) =
            self.groups.iter().cloned().partition(|group| group.is_hosted() || group.shard() == FIRST_SHARD);
        for group in &here {
            all_ticks.extend(self.add_shard(&mut measured, group, plan, tenant)?);
        }
        let read = |group: &Group| {
            let mut part = Measured::new(tenant);
            self.add_shard(&mut part, group, plan, tenant).map(|ticks| (part, ticks))
        };
        for read in read_together(&elsewhere, read) {
            let (part, ticks) = read?;
            measured.merge(&part);
            all_ticks.extend(ticks);
        }
        measured.add_uptime(plan, &all_ticks, &self.maintenance, self.now);
        Ok(measured)
    }

    /// Adds the cells of a shard, and returns its ticks.
    fn add_shard(
        &self,
        measured: &mut Measured,
        group: &Group,
        plan: &Plan,
        tenant: Option<&str>,
    ) -> api::Result<Option<Ticks>> {
        // The distance between the shard's clock and `now` says nothing about its ticks.
        let ticked_at = self.stalls.get(&group.shard()).copied().unwrap_or(self.now);
        if self.unreachable.contains(&group.shard()) {
            // Its summary still shows that it is down.
            return Ok(known_head(group).map(|head| Ticks {
                since: head.since,
                ticked_at,
                tick_ms: head.tick_ms,
                outages: Vec::new(),
            }));
        }
        let view = group.view();
        let ticks = measured.read_shard(&view, plan).map(|ticks| Ticks { ticked_at, ..ticks });
        if group.shard() == FIRST_SHARD {
            self.add_cluster_figures(measured, &view, plan, tenant)?;
        }
        check(group, &view).map(|()| ticks)
    }

    /// Adds what the nodes hold and a view of shard 0 lacks, and the takeovers.
    fn add_cluster_figures(
        &self,
        measured: &mut Measured,
        view: &View<'_>,
        plan: &Plan,
        tenant: Option<&str>,
    ) -> api::Result<()> {
        for message in &self.unsent {
            let cells =
                missing_cells(message, |source| ledger::last_batch(view, source)).map_err(|cause| {
                    ApiError::new(error::INTERNAL, format!("cannot read the measurements of a node: {cause}"))
                })?;
            for cell in &cells {
                measured.add_cell(cell);
            }
        }
        let head = ledger::read_head(view);
        if let Some(slots) = &self.slots
            && !head.as_ref().is_some_and(|head| head.is_carried_over)
        {
            sla::release_0_4::add(measured, &slots.merge(&self.maintenance, head.map(|head| head.since)));
        }
        let losses = regions::losses(view, &plan.bounds(), tenant).into_iter();
        measured.takeovers = losses
            .map(|loss| Takeover { at: loss.at, epoch: loss.epoch.0, lost_sessions: loss.sessions })
            .collect();
        Ok(())
    }
}

/// Reads shards in their order. Those without a replica here take two round trips for each slot, so several of them
/// are read at once.
fn read_together<T: Send>(groups: &[Group], read: impl Fn(&Group) -> T + Sync) -> impl Iterator<Item = T> {
    groups.chunks(SHARDS_AT_ONCE).flat_map(move |groups| {
        thread::scope(|scope| {
            let read = &read;
            let threads: Vec<_> = groups
                .iter()
                .map(|group| (!group.is_hosted()).then(|| scope.spawn(move || read(group))))
                .collect();
            let results = groups.iter().zip(threads).map(|(group, thread)| match thread {
                Some(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
                None => read(group),
            });
            results.collect::<Vec<_>>()
        })
    })
}

/// Reports a read that has failed, which would otherwise pass for an empty ledger.
fn check(group: &Group, view: &View<'_>) -> api::Result<()> {
    view.check().map_err(|cause| {
        let detail =
            format!("this node cannot read the ledger of shard {}: {cause}; ask another node", group.shard());
        let is_unreachable = matches!(cause, storage::Error::Unreachable { .. });
        ApiError::new(if is_unreachable { error::UNAVAILABLE } else { error::INTERNAL }, detail)
    })
}

async fn ask_unsent(peers: &Peers) -> BTreeMap<NodeId, peer::Unsent> {
    let read = |(node, response)| match response {
        answer::Body::Unsent(unsent) => Some((node, unsent)),
        _ => None,
    };
    peers.ask_all(question::Body::Unsent(Empty {})).await.into_iter().filter_map(read).collect()
}

async fn ask_gauges(peers: &Peers) -> BTreeMap<NodeId, message::Slots> {
    // No slot has a length of 0 seconds.
    ask_measured(peers, message::Wanted { seconds: 0, from: 0, gauges: true }).await
}
