//! Reads the current state of a node, for `/metrics` and for the gauges of alert rules.
//!
//! The functions that add to a [`Snapshot`] take their source as an option. Without one they only describe their
//! metrics, which is how the reference lists them without a running node.

mod audit;
mod budgets;
mod calls;
mod certificates;
mod gauges;
mod load;
mod memory;
mod process;
mod quotas;
mod replicas;
mod risks;
mod upkeep;

use std::sync::Arc;

use bytes::Bytes;
use consensus::Node;
use edge::accept::Gate;
use providers::BreakerState;
use redis_tier::Redis;
use regions::Regions;
use service::{AgentMemory, Backups, Budgets, Cluster, Queues, Quotas, Workflows};
use sla::{
    Counters,
    metrics::{Descriptor, Snapshot},
};
use tls::Tls;

pub use self::certificates::warn_of_certificates;
use crate::{
    alerts::{self, Alerts},
    metrics::{Metrics, NameLabels},
    sla::Slos,
};

/// The parts of a node that have something to report.
pub struct Exporter {
    /// Replicas and databases.
    pub node: Arc<Node>,
    /// Counters of requests, commits and model calls.
    pub metrics: Arc<Metrics>,
    /// Service-level indicators.
    pub slos: Arc<Slos>,
    /// The states of alerts.
    pub alerts: Arc<Alerts>,
    /// Running work and its limits.
    pub cluster: Arc<Cluster>,
    /// Workflows, whose series exist before their first session.
    pub workflows: Arc<Workflows>,
    /// Tasks and workers.
    pub queues: Arc<Queues>,
    /// The searches of agent memory.
    pub memory: Arc<AgentMemory>,
    /// The spend and the budgets of tenants.
    pub budgets: Arc<Budgets>,
    /// The quotas of tenants.
    pub quotas: Arc<Quotas>,
    /// The audit log, if it is configured.
    pub audit: Option<Arc<service::audit::Audit>>,
    /// Scheduled backups.
    pub backups: Arc<Backups>,
    /// The lag of standbys.
    pub regions: Regions,
    /// The providers of each role.
    pub providers: Arc<providers::Router>,
    /// HTTP requests and MCP calls of steps.
    pub tools: Arc<tools::Tools>,
    /// Connections of HTTP and of gRPC, in this order.
    pub gates: [Arc<Gate>; 2],
    /// Certificates, if TLS is configured.
    pub tls: Option<Tls>,
    /// Redis, if it is configured.
    pub redis: Option<Arc<Redis>>,
    /// Whether metrics have a label for the tenant.
    pub by_tenant: bool,
}

impl Exporter {
    /// All metrics of this node, in the `OpenMetrics` format.
    pub async fn encode(&self) -> String {
        let desired = self.queues.desired_workers().await;
        let desired = desired.into_iter().map(|(key, workers)| ([key.tenant, key.queue], workers)).collect();
        self.update_metrics();
        self.create_series();
        self.metrics.registry.encode(snapshot(self.slos.counters(), Some(self), desired))
    }

    /// Responds to a node's request for measurements and gauges.
    #[must_use]
    pub fn respond(&self, wanted: &[u8]) -> Bytes {
        self.slos.respond(wanted, || {
            gauges::read(self).encode().into_iter().chain(self.alerts.deliveries()).collect()
        })
    }

    /// The current values of this node that alert rules refer to.
    #[must_use]
    pub fn gauges(&self) -> sla::alert::Gauges {
        gauges::read(self)
    }

    fn update_metrics(&self) {
        let (status, metrics) = (self.node.status(), &self.metrics);
        let led = self.node.groups().values().filter(|group| group.leads()).count();
        metrics.shards_led.set(i64::try_from(led).unwrap_or(i64::MAX));
        metrics.work_running.set(i64::try_from(self.cluster.running_count()).unwrap_or(i64::MAX));
        metrics.log_syncs.set(status.log_syncs);
        metrics.state_unflushed_bytes.set(status.unflushed_bytes);
        metrics.state_bytes.set(status.state_bytes);
        let age = self.backups.newest().map(|(_, at)| self.node.clock().wall().0.saturating_sub(at.0));
        metrics
            .backup_age
            .set(age.map_or(-1, |micros| i64::try_from(micros / 1_000_000).unwrap_or(i64::MAX)));
        metrics.backup_overdue.set(i64::from(self.backups.is_overdue()));
        metrics.writes_stopped.set(i64::from(status.writes_stopped.is_some()));
        for provider in self.cluster.providers() {
            let name = NameLabels { name: provider.name };
            let in_flight = i64::try_from(provider.in_flight).unwrap_or(i64::MAX);
            metrics.provider_in_flight.get_or_create(&name).set(in_flight);
            metrics
                .provider_open
                .get_or_create(&name)
                .set(i64::from(provider.breaker != BreakerState::Closed));
        }
    }

    /// Creates the series of all tenants' workflows, so that the first failure counts as an increase.
    fn create_series(&self) {
        let (counters, now) = (self.slos.counters(), self.node.clock().wall());
        for (tenant, name, definition) in self.workflows.applied() {
            counters.register_workflow((&tenant, &name), &definition, |role| self.providers.chain(role), now);
        }
        counters.drop_idle(now);
    }
}

fn snapshot(
    counters: &Counters,
    exporter: Option<&Exporter>,
    desired_workers: Vec<([String; 2], u64)>,
) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let node = exporter.map(|exporter| &*exporter.node);
    let leader = exporter.and_then(|exporter| exporter.slos.leaders().label(exporter.node.identity().node));
    counters.collect(&mut snapshot, exporter.is_some_and(|exporter| exporter.by_tenant), leader.as_deref());
    load::aliases(&mut snapshot, exporter);
    process::collect(&mut snapshot);
    process::headroom(&mut snapshot);
    replicas::shards(&mut snapshot, node);
    replicas::placement(&mut snapshot, node);
    replicas::databases(&mut snapshot, node);
    replicas::standby(&mut snapshot, exporter);
    load::capacity(&mut snapshot, exporter);
    load::desired_workers(&mut snapshot, desired_workers);
    certificates::collect(&mut snapshot, exporter);
    upkeep::collect(&mut snapshot, exporter);
    audit::collect(&mut snapshot, exporter);
    calls::collect(&mut snapshot, exporter);
    memory::namespace_sizes(&mut snapshot, exporter, leader.as_deref());
    memory::collect(&mut snapshot, exporter);
    budgets::collect(&mut snapshot, exporter);
    quotas::collect(&mut snapshot, exporter);
    load::evaluations(&mut snapshot, exporter);
    load::connections(&mut snapshot, exporter);
    load::streams(&mut snapshot, exporter);
    gauges::collect(&mut snapshot, exporter);
    alerts::collect_metrics(&mut snapshot, exporter.map(|exporter| &*exporter.alerts));
    snapshot
}

/// Every metric that a node can expose, whatever its configuration.
#[must_use]
pub fn metric_families() -> Vec<Descriptor> {
    let mut families = Metrics::new().registry.descriptors().to_vec();
    families.extend(snapshot(&Counters::new("", &[], &[]), None, Vec::new()).into_descriptors());
    families
}

#[cfg(test)]
mod tests {
    use sla::alert::Gauge;

    use super::*;

    #[test]
    fn every_gauge_of_alert_rules_is_exposed_once() {
        let families = metric_families();
        for gauge in Gauge::ALL {
            let name = format!("orchestra_{}", gauge.name());
            assert_eq!(families.iter().filter(|family| family.name == name).count(), 1, "{name}");
        }
    }
}
