//! Metrics of the quotas of tenants.

use api::tenants::QuotaUse;
use prometheus_client::metrics::MetricType::Gauge;
use sla::metrics::Snapshot;

use super::Exporter;

pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let tenants = exporter.and_then(|exporter| exporter.quotas.measure().ok()).unwrap_or_default();
    let mut add = |name: &str, help: &str, value: fn(&QuotaUse) -> Option<u64>| {
        let mut samples = Vec::new();
        for (tenant, uses) in &tenants {
            samples
                .extend(uses.iter().filter_map(|of| Some(([tenant.clone(), of.quota.clone()], value(of)?))));
        }
        snapshot.family(Gauge, name, help, ["tenant", "quota"], (!samples.is_empty()).then_some(samples));
    };
    let help = "What a tenant uses of a quota in all regions together; take the maximum of the nodes";
    add("orchestra_tenant_used", help, |quota| quota.used);
    add("orchestra_tenant_quota", "The limit of a tenant's quota", |quota| quota.limit);
}
