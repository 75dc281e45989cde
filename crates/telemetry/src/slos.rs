//! Service levels of the cluster: what this node measures, what all nodes have measured, and how the objectives
//! are met.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use api::sla::{MaintenancePeriod, ObjectiveHistory, SeriesQuery, SeriesSummary, ServiceLevels, Trend};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use consensus::{Node, Observer, Peers};
use ids::{NodeId, RegionId, ShardId, Timestamp};
use machine::{Observation, ObservedSession};
use prost::Message as _;
use proto::{
    envelope::{self, Kind},
    peer::{answer, question},
};
use sla::{
    Indicator, Labels, Level, Maintenance, Objective, Recorder, Series, Window,
    alert::{Gauges, Rule},
    health::{Condition, Reason, Verdict},
    merge, message,
    metrics::Snapshot,
    outage, report,
    session_events::SessionEvents,
    trend::Selection,
};
use storage::MetadataEntry;
use tokio::{task::JoinHandle, time::MissedTickBehavior};

use crate::attendance::{self, Attendance};

/// Measurements of this node, with the objectives and alert rules they are for.
#[derive(Debug)]
pub struct Slos {
    region: String,
    recorder: Arc<Recorder>,
    session_events: SessionEvents,
    objectives: Vec<Objective>,
    alerts: Vec<Rule>,
    maintenance: Vec<Maintenance>,
    attendance: Attendance,
    ignores_outages: bool,
}

/// Measurements of all nodes.
pub(crate) struct Measurements {
    pub(crate) measured: report::Measured,
    pub(crate) gauges: Gauges,
    /// Nodes that did not respond to every request.
    pub(crate) missing: BTreeSet<NodeId>,
}

impl Slos {
    /// Measures a region against these objectives.
    pub fn new(
        region: RegionId,
        objectives: Vec<Objective>,
        alerts: Vec<Rule>,
        maintenance: Vec<Maintenance>,
    ) -> Self {
        let region = region.0.to_string();
        let recorder = Recorder::with_edges(sla::prometheus::edges(&objectives, &alerts));
        let recorder = Arc::new(recorder.in_region(&region));
        let session_events = SessionEvents::new(Arc::clone(&recorder));
        let attendance = Attendance::default();
        Self {
            region,
            session_events,
            recorder,
            objectives,
            alerts,
            maintenance,
            attendance,
            ignores_outages: false,
        }
    }

    /// Sets whether this node keeps its downtime to itself, so that no outage of the whole cluster is counted.
    #[must_use]
    pub fn ignoring_outages(self, ignores_outages: bool) -> Self {
        Self { ignores_outages, ..self }
    }

    /// Starts a task that records that the node is running. A single node has no peer to probe it, so the task does.
    #[must_use]
    pub fn attend(self: &Arc<Self>, node: &Node) -> JoinHandle<()> {
        let (slos, peers, clock) = (Arc::clone(self), node.peers(), node.clock());
        tokio::spawn(async move {
            let mut tick = tokio::time::interval(Duration::from_micros(outage::PROBE_MICROS));
            tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                tick.tick().await;
                let (now, members) = (clock.wall(), peers.nodes().len());
                slos.attendance.attend(now, members);
                if members == 1 {
                    slos.probed(peers.me(), true, now);
                }
            }
        })
    }

    /// The alert rules.
    pub(crate) fn alerts(&self) -> &[Rule] {
        &self.alerts
    }

    /// Records an API response to a tenant.
    pub fn record_response(&self, tenant: &str, at: Timestamp, took: Duration, failed: bool) {
        let labels = Labels { tenant, ..Labels::default() };
        if failed {
            self.recorder.record_outcome(Indicator::ApiLatency, labels, at, false);
        } else {
            let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            self.recorder.record_duration(Indicator::ApiLatency, labels, at, micros);
        }
    }

    /// Records how old the oldest entry of a shard is that no other cluster has.
    pub fn record_recovery_point(&self, at: Timestamp, age: Duration) {
        let micros = u64::try_from(age.as_micros()).unwrap_or(u64::MAX);
        self.recorder.record_duration(Indicator::RecoveryPoint, Labels::default(), at, micros);
    }

    /// Records whether a request to a model was answered from the cache.
    pub(crate) fn record_lookup(&self, at: Timestamp, found: bool) {
        // All tenants see this indicator, so it has no labels that would tell one about another.
        self.recorder.record_outcome(Indicator::CacheHit, Labels::default(), at, found);
    }

    /// Measurements of sessions.
    pub(crate) fn session_events(&self) -> &SessionEvents {
        &self.session_events
    }

    /// Adds everything that this node has counted since it started.
    pub(crate) fn collect_metrics(&self, snapshot: &mut Snapshot, by_tenant: bool) {
        let usage = self.session_events.usage();
        self.recorder.collect(snapshot, by_tenant);
        usage.collect(snapshot, &self.region);
        self.recorder.collect_aliases(snapshot, usage.tokens());
    }

    /// Objectives and alerts as rules for Prometheus.
    pub fn rules(&self) -> String {
        sla::prometheus::rules(&self.objectives, &self.alerts)
    }

    /// Responds to another node's request for measurements.
    pub(crate) fn respond(&self, wanted: &[u8], collect_gauges: impl FnOnce() -> Gauges) -> Bytes {
        let Ok(wanted) = message::Wanted::decode(wanted) else { return Bytes::new() };
        let slots = Level::of_seconds(wanted.seconds).map(|level| self.recorder.read(level, wanted.from));
        let gauges = if wanted.gauges { collect_gauges().encode() } else { HashMap::new() };
        let presence = self.attendance.presence().filter(|_| !self.ignores_outages);
        message::Slots { slots: slots.unwrap_or_default(), gauges, presence }.encode_to_vec().into()
    }

    /// Collects the measurements of all nodes in these windows, and their gauges.
    pub(crate) async fn collect(&self, peers: &Peers, now: Timestamp, windows: &[Window]) -> Measurements {
        let (mut missing, mut gauges) = (BTreeSet::new(), Gauges::default());
        let mut merged = Vec::new();
        for level in Level::ALL {
            let longest = windows.iter().map(|window| window.slots(now)).filter(|(of, _)| *of == level);
            let Some(count) = longest.map(|(_, count)| count).max() else {
                merged.push(sla::Merged::default());
                continue;
            };
            let from = level.slot(now).saturating_sub(count);
            let wanted = message::Wanted { seconds: level.seconds(), from, gauges: level == Level::Minute };
            let body = question::Body::Measured(wanted.encode_to_vec().into());
            let read = |(node, response)| match response {
                answer::Body::Measured(slots) => Some((node, message::Slots::decode(slots).ok()?)),
                _ => None,
            };
            let responses: Vec<_> = peers.ask_all(body).await.into_iter().filter_map(read).collect();
            let responded: BTreeSet<NodeId> = responses.iter().map(|(node, _)| *node).collect();
            missing.extend(peers.nodes().difference(&responded));
            responses.iter().for_each(|(_, of)| gauges.add_encoded(&of.gauges));
            let (mut slots, presences): (Vec<_>, Vec<_>) =
                responses.into_iter().map(|(_, response)| (response.slots, response.presence)).unzip();
            // Merging a month of many series takes a tenth of a second. Let other tasks run meanwhile.
            merged.push(tokio::task::block_in_place(|| {
                slots.push(outage::failed_probes(
                    &outage::outages(&presences),
                    &self.maintenance,
                    level,
                    from,
                ));
                merge(slots)
            }));
        }
        let mut merged = merged.into_iter();
        let mut next = || merged.next().unwrap_or_default();
        let measured = report::Measured::new(next(), next(), next());
        Measurements { measured, gauges, missing }
    }

    /// How every objective is met, over its own window or the given one. A tenant sees nothing of others'
    /// sessions.
    pub async fn report(
        &self,
        peers: &Peers,
        now: Timestamp,
        window: Option<Window>,
        tenant: Option<&str>,
    ) -> ServiceLevels {
        let measurements = self.collect(peers, now, &Window::ALL).await;
        tokio::task::block_in_place(|| self.report_of(&measurements, now, window, tenant))
    }

    /// The histograms of one objective, or those of all with the report, for a router that adds up the regions.
    pub async fn export(
        &self,
        peers: &Peers,
        now: Timestamp,
        (name, window): (Option<&str>, Option<Window>),
        tenant: Option<&str>,
    ) -> api::sla::Measurements {
        let named = self.objectives.iter().filter(|objective| name.is_none_or(|name| objective.name == name));
        let objectives: Vec<_> = named.filter_map(|objective| of_tenant(objective, tenant)).collect();
        let windows = match name {
            Some(_) => objectives.iter().map(|objective| window.unwrap_or(objective.window)).collect(),
            None => Window::ALL.to_vec(),
        };
        let measurements = self.collect(peers, now, &windows).await;
        tokio::task::block_in_place(|| api::sla::Measurements {
            histograms: STANDARD.encode(sla::export::encode(&objectives, &measurements.measured)),
            report: name.is_none().then(|| self.report_of(&measurements, now, window, tenant)),
            nodes_missing: measurements.missing.iter().map(|node| node.0).collect(),
        })
    }

    fn report_of(
        &self,
        measurements: &Measurements,
        now: Timestamp,
        window: Option<Window>,
        tenant: Option<&str>,
    ) -> ServiceLevels {
        let Measurements { measured, missing, .. } = measurements;
        let visible = |series: &Series| is_visible(series, tenant);
        let objectives = self.objectives_of(tenant);
        let outcomes =
            objectives.iter().map(|objective| report::evaluate(objective, window, measured, now)).collect();
        let mut health = Verdict::new(&objectives, measured, visible, now);
        for node in missing {
            let message = format!("node {node} does not respond");
            health.add(Reason { state: Condition::Degraded, message, ..Reason::default() });
        }
        let shown = window.unwrap_or(Window::Hour);
        let every: BTreeSet<&Series> =
            measured.days.series().chain(measured.minutes.series()).filter(|of| visible(of)).collect();
        let series = every
            .into_iter()
            .filter_map(|series| {
                let cell = measured.of(|of| of == series, shown, now);
                let ms = |micros: Option<u64>| {
                    micros.map(|micros| Duration::from_micros(micros).as_secs_f64() * 1e3)
                };
                (cell.count() > 0 || cell.usage.cost_microusd > 0).then(|| SeriesSummary {
                    indicator: series.indicator.name().into(),
                    region: self.region.clone(),
                    tenant: series.tenant.clone(),
                    workflow: series.workflow.clone(),
                    role: series.role.clone(),
                    provider: series.provider.clone(),
                    node: series.node.clone(),
                    n: cell.good,
                    failed: cell.bad,
                    p50: ms(cell.percentile(50.0)),
                    p95: ms(cell.percentile(95.0)),
                    p99: ms(cell.percentile(99.0)),
                    max: ms(cell.max()),
                    mean: cell.mean().filter(|_| cell.max().is_some()).map(|micros| micros / 1e3),
                    cost_microusd: cell.usage.cost_microusd,
                })
            })
            .collect();
        let period =
            |period: &Maintenance| MaintenancePeriod { when: period.to_string(), now: period.covers(now) };
        ServiceLevels {
            at: now.into(),
            region: self.region.clone(),
            health,
            objectives: outcomes,
            series_window: shown.name().into(),
            series,
            maintenance: self.maintenance.iter().map(period).collect(),
            nodes_missing: missing.iter().map(|node| node.0).collect(),
            regions: Vec::new(),
            missing_regions: Vec::new(),
        }
    }

    /// An indicator over time. A tenant sees nothing of others' sessions.
    pub async fn trend(
        &self,
        peers: &Peers,
        now: Timestamp,
        query: &SeriesQuery,
        tenant: Option<&str>,
    ) -> api::Result<Trend> {
        let objectives = self.objectives_of(tenant);
        let (selection, window) = query.select(&objectives)?;
        let selection = within(selection, tenant);
        let Measurements { measured, missing, .. } = self.collect(peers, now, &[window]).await;
        let regions = [(self.region.as_str(), &measured)];
        let trend = tokio::task::block_in_place(|| Trend::new(&selection, query.by, &regions, window, now));
        Ok(Trend { nodes_missing: missing.iter().map(|node| node.0).collect(), ..trend })
    }

    /// The histograms of an indicator, for a router that adds up the regions.
    pub async fn export_indicator(
        &self,
        peers: &Peers,
        now: Timestamp,
        query: &SeriesQuery,
        tenant: Option<&str>,
    ) -> api::Result<api::sla::Measurements> {
        let (selection, window) = query.select(&[])?;
        let selection = within(selection, tenant);
        let Measurements { measured, missing, .. } = self.collect(peers, now, &[window]).await;
        let encode = || sla::export::encode_series(&[], &measured, |series| selection.covers(series));
        let histograms = tokio::task::block_in_place(|| STANDARD.encode(encode()));
        Ok(api::sla::Measurements {
            histograms,
            report: None,
            nodes_missing: missing.iter().map(|node| node.0).collect(),
        })
    }

    fn objectives_of(&self, tenant: Option<&str>) -> Vec<Objective> {
        self.objectives.iter().filter_map(|objective| of_tenant(objective, tenant)).collect()
    }

    /// How an objective was met, slot by slot. `None` if it does not exist or belongs to another tenant.
    pub async fn history(
        &self,
        peers: &Peers,
        now: Timestamp,
        (name, window): (&str, Option<Window>),
        tenant: Option<&str>,
    ) -> Option<ObjectiveHistory> {
        let objective = self.objectives.iter().find(|objective| objective.name == name)?;
        let objective = of_tenant(objective, tenant)?;
        let window = window.unwrap_or(objective.window);
        let Measurements { measured, missing, .. } = self.collect(peers, now, &[window]).await;
        let nodes_missing = missing.iter().map(|node| node.0).collect();
        Some(ObjectiveHistory { nodes_missing, ..ObjectiveHistory::new(&objective, window, &measured, now) })
    }
}

fn is_visible(series: &Series, tenant: Option<&str>) -> bool {
    tenant.is_none_or(|tenant| !series.indicator.is_per_tenant() || series.tenant == tenant)
}

/// Restricts a selection to a tenant's sessions and requests.
fn within<'a>(mut selection: Selection<'a>, tenant: Option<&'a str>) -> Selection<'a> {
    if let Some(tenant) = tenant.filter(|_| selection.indicator.is_per_tenant()) {
        selection.labels.tenant = tenant;
    }
    selection
}

/// Restricts an objective to a tenant's sessions and requests. `None` if it belongs to another tenant.
fn of_tenant(objective: &Objective, tenant: Option<&str>) -> Option<Objective> {
    let mut objective = objective.clone();
    if let Some(tenant) = tenant.filter(|_| objective.indicator.is_per_tenant()) {
        if !objective.tenant.is_empty() && objective.tenant != tenant {
            return None;
        }
        tenant.clone_into(&mut objective.tenant);
    }
    Some(objective)
}

/// Key of a slot in the node's metadata.
fn key(seconds: u32, number: u64) -> Bytes {
    [&b"s"[..], &seconds.to_be_bytes(), &number.to_be_bytes()].concat().into()
}

impl Observer for Slos {
    fn observe(&self, session: &ObservedSession<'_>, observation: Observation<'_>) {
        self.session_events.observe(session, observation);
    }

    fn probed(&self, node: NodeId, answered: bool, at: Timestamp) {
        if !answered && self.maintenance.iter().any(|of| of.covers(at)) {
            return;
        }
        let node = node.to_string();
        let labels = Labels { node: &node, ..Labels::default() };
        self.recorder.record_outcome(Indicator::Uptime, labels, at, answered);
    }

    fn compared(&self, node: NodeId, equal: bool, at: Timestamp) {
        let node = node.to_string();
        self.recorder.record_outcome(
            Indicator::DataPersistence,
            Labels { node: &node, ..Labels::default() },
            at,
            equal,
        );
    }

    fn applying(&self, _: ShardId) {}

    fn committed(&self, _: ShardId, _: usize, _: Duration) {}

    fn changes(&self, now: Timestamp) -> Vec<MetadataEntry> {
        let expired = self.recorder.tidy(now).into_iter();
        let expired =
            expired.map(|(level, number)| MetadataEntry { key: key(level.seconds(), number), value: None });
        let changed = self.recorder.changes().into_iter().map(|slot| {
            let value = Some(envelope::seal(Kind::Measured, &slot));
            MetadataEntry { key: key(slot.seconds, slot.number), value }
        });
        expired.chain(changed).chain(self.attendance.entry(now)).collect()
    }

    fn restore(&self, entries: Vec<MetadataEntry>) {
        let slots = entries.into_iter().filter_map(|entry| {
            if entry.key == attendance::KEY {
                self.attendance.restore(entry.value.as_deref()?);
                return None;
            }
            match envelope::unseal::<message::Slot>(Kind::Measured, entry.value.as_deref()?) {
                Ok(slot) => Some(slot),
                Err(error) => {
                    tracing::warn!(%error, key = ?entry.key, "skipping an unreadable measurement");
                    None
                }
            }
        });
        self.recorder.restore(slots);
    }
}
