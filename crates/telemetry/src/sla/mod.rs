//! Service levels and cost of the cluster. The shards count in their ledgers; this is a node's part in that.
//!
//! | module | job |
//! |---|---|
//! | `ticks.rs` | proposes the ticks that show a shard to be up |
//! | `unsent.rs` | holds what only this node sees, until shard 0 has it |
//! | `leaders.rs` | knows which shards this node counts for Prometheus, and exports traces of |
//! | `tasks.rs` | starts and stops the loops |
//! | `replicas.rs`, `ledger.rs` | catch up with the shards, and add up their ledgers |
//! | `reports.rs` | turns the sums into the responses of the API |
//! | `release_0_4/` | measures below feature level 5, and carries that into the ledger |

mod leaders;
mod ledger;
mod release_0_4;
mod replicas;
mod reports;
mod tasks;
mod ticks;
mod unsent;

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use bytes::Bytes;
use ids::{NodeId, RegionId, ShardId, Timestamp};
use machine::Observation;
use prost::Message as _;
use sla::{Counters, Indicator, Maintenance, Objective, Sample, SeriesRef, alert::Rule, message};
use storage::MetadataEntry;

use self::{leaders::Leaders, release_0_4::NodeSlots, ticks::Ticker, unsent::Unsent};
pub use self::{ledger::Ledger, tasks::SlaTasks};

/// The shard whose ledger takes what is not about its sessions.
const FIRST_SHARD: ShardId = ShardId(0);

/// What a node measures against, and how.
#[derive(Debug, Clone)]
pub struct SlaOptions {
    /// The objectives of all regions and tenants.
    pub objectives: Vec<Objective>,
    /// The alert rules.
    pub alerts: Vec<Rule>,
    /// Announced maintenance, which does not count against the uptime.
    pub maintenance: Vec<Maintenance>,
    /// The longest time between two ticks of a shard that is no outage.
    pub tick: Duration,
    /// Names of the labels of sessions by which the ledger counts.
    pub labels: Vec<String>,
    /// Whether only time in which this node ran can be an outage, and neither time that it was down nor skipped time.
    pub ignores_outages: bool,
}

impl Default for SlaOptions {
    fn default() -> Self {
        Self {
            objectives: Vec::new(),
            alerts: Vec::new(),
            maintenance: Vec::new(),
            tick: Duration::from_secs(2),
            labels: Vec::new(),
            ignores_outages: false,
        }
    }
}

/// Takes the measurements of this node, and has the objectives and alert rules that they are for.
#[derive(Debug)]
pub struct Slos {
    region: RegionId,
    region_name: String,
    objectives: Vec<Objective>,
    alerts: Vec<Rule>,
    maintenance: Vec<Maintenance>,
    counters: Counters,
    leaders: Leaders,
    ticker: Ticker,
    unsent: Unsent,
    slots: NodeSlots,
    /// Whether shard 0 is known to be below feature level 5.
    lacks_ledger: AtomicBool,
    /// A recent time of the shards, in microseconds. A measurement before it would be missing from recent windows.
    shard_time: AtomicU64,
}

impl Slos {
    /// Measures a node of a region. Nothing reaches the ledger before [`Slos::start`].
    #[must_use]
    pub fn new(region: RegionId, options: SlaOptions) -> Self {
        let SlaOptions { objectives, alerts, maintenance, tick, labels, ignores_outages } = options;
        let region_name = region.0.to_string();
        Self {
            counters: Counters::new(&region_name, &objectives, &alerts),
            region,
            region_name,
            objectives,
            alerts,
            maintenance,
            leaders: Leaders::default(),
            ticker: Ticker::new(tick, labels, ignores_outages),
            unsent: Unsent::default(),
            slots: NodeSlots::new(ignores_outages),
            lacks_ledger: AtomicBool::new(false),
            shard_time: AtomicU64::new(0),
        }
    }

    /// The number of the region, as reports name it.
    #[must_use]
    pub fn region(&self) -> &str {
        &self.region_name
    }

    /// The objectives of this region that name no other tenant; without a tenant, all of them.
    fn objectives(&self, tenant: Option<&str>) -> Vec<Objective> {
        let is_shown =
            |objective: &&Objective| objective.applies_in(self.region.0) && objective.applies_to(tenant);
        self.objectives.iter().filter(is_shown).cloned().collect()
    }

    /// Announced maintenance.
    #[must_use]
    pub fn maintenance(&self) -> &[Maintenance] {
        &self.maintenance
    }

    /// The alert rules.
    pub(crate) fn alerts(&self) -> &[Rule] {
        &self.alerts
    }

    /// What this process has counted for Prometheus.
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Which shards this node counts, and exports traces of.
    pub(crate) fn leaders(&self) -> &Leaders {
        &self.leaders
    }

    /// Objectives and alerts as rules for Prometheus.
    #[must_use]
    pub fn rules(&self) -> String {
        sla::prometheus::rules(&self.objectives, &self.alerts)
    }

    /// Records an API response to a tenant.
    pub fn record_response(&self, tenant: &str, at: Timestamp, took: Duration, failed: bool) {
        let sample = if failed { Sample::outcome(false) } else { duration(took) };
        self.record(SeriesRef { tenant, ..SeriesRef::new(Indicator::ApiLatency) }, at, &sample);
    }

    /// Records how old the oldest change of a shard is that no other cluster has.
    pub fn record_recovery_point(&self, at: Timestamp, age: Duration) {
        self.record(SeriesRef::new(Indicator::RecoveryPoint), at, &duration(age));
    }

    /// Records whether a request to a model was answered from the cache.
    pub(crate) fn record_lookup(&self, at: Timestamp, found: bool) {
        // All tenants see this indicator, so it has no labels that would tell one about another.
        self.record(SeriesRef::new(Indicator::CacheHit), at, &Sample::outcome(found));
    }

    /// Records whether a node answered a probe.
    pub(crate) fn record_probe(&self, node: NodeId, answered: bool, at: Timestamp) {
        if answered || !self.is_in_maintenance(at) {
            self.record_node(Indicator::NodeAvailability, node, answered, at);
        }
    }

    /// Records whether a node's replica agreed with the majority.
    pub(crate) fn record_check(&self, node: NodeId, equal: bool, at: Timestamp) {
        self.record_node(Indicator::DataPersistence, node, equal, at);
    }

    fn record_node(&self, indicator: Indicator, node: NodeId, success: bool, at: Timestamp) {
        let node = node.to_string();
        self.record(SeriesRef { node: &node, ..SeriesRef::new(indicator) }, at, &Sample::outcome(success));
    }

    /// Records something that only this node sees.
    fn record(&self, series: SeriesRef<'_>, at: Timestamp, sample: &Sample) {
        let at = at.max(Timestamp(self.shard_time.load(Ordering::Relaxed)));
        self.counters.record(series, at, sample);
        if self.lacks_ledger.load(Ordering::Relaxed) {
            self.slots.record(series, at, sample);
        } else {
            self.unsent.record(series, at, sample);
        }
    }

    fn is_in_maintenance(&self, at: Timestamp) -> bool {
        self.maintenance.iter().any(|period| period.covers(at))
    }

    /// Keeps a measurement of a replica, unless its ledger does.
    pub(crate) fn observe(&self, observation: Observation<'_>) {
        if let Observation::Measured { series, at, sample, is_in_ledger: false } = observation {
            self.slots.record(series, at, &sample);
        }
    }

    /// The entries of the node's metadata to write or to delete since the last call.
    pub(crate) fn metadata_changes(&self, now: Timestamp) -> Vec<MetadataEntry> {
        self.slots.changes(now)
    }

    /// Takes the metadata that an earlier process has written.
    pub(crate) fn restore_metadata(&self, entries: Vec<MetadataEntry>) {
        self.slots.restore(entries);
    }

    /// Responds to a node's request for gauges, or for the measurements from below feature level 5.
    pub(crate) fn respond(
        &self,
        wanted: &[u8],
        collect_gauges: impl FnOnce() -> HashMap<String, f64>,
    ) -> Bytes {
        let Ok(wanted) = message::Wanted::decode(wanted) else { return Bytes::new() };
        let gauges = if wanted.gauges { collect_gauges() } else { HashMap::new() };
        message::Slots { gauges, ..self.slots.read(&wanted) }.encode_to_vec().into()
    }

    /// Responds to a node's request for the measurements that may not be in the ledger yet.
    #[must_use]
    pub fn unsent(&self) -> proto::peer::Unsent {
        self.unsent.message()
    }
}

fn duration(took: Duration) -> Sample {
    Sample::duration(u64::try_from(took.as_micros()).unwrap_or(u64::MAX))
}
