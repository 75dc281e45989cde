//! Metrics of what tenants spend in this month, and of their budgets.

use api::budgets::TenantBalance;
use prometheus_client::metrics::MetricType::Gauge;
use service::Tenants;
use sla::metrics::Snapshot;

use super::Exporter;
use crate::host;

/// A tenant that has a budget is always named, because its alert would be of no use otherwise.
pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let balances = exporter.and_then(|exporter| {
        exporter.budgets.local(if exporter.by_tenant { Tenants::All } else { Tenants::WithBudget }).ok()
    });
    let mut add = |name: &str, help: &str, value: fn(&TenantBalance) -> Option<u64>| {
        let samples: Vec<_> = balances
            .iter()
            .flatten()
            .filter_map(|balance| Some(([balance.tenant.clone()], value(balance)?)))
            .collect();
        snapshot.family(Gauge, name, help, ["tenant"], (!samples.is_empty()).then_some(samples));
    };
    let help = "Cost of a tenant's model calls in this month, in all regions if it has a limit and else in this \
                one; take the maximum of the nodes";
    add("orchestra_tenant_spend_microusd", help, |balance| Some(balance.spent.cost_microusd));
    let help = "Tokens of a tenant's model calls in this month, in all regions if they have a limit and else in this \
                one; take the maximum of the nodes";
    add("orchestra_tenant_spend_tokens", help, |balance| Some(balance.spent.tokens));
    add("orchestra_tenant_budget_microusd", "A tenant's monthly limit of cost", |balance| {
        balance.cost_microusd
    });
    add("orchestra_tenant_budget_tokens", "A tenant's monthly limit of tokens", |balance| balance.tokens);
}

/// The share that is spent of each limit of each tenant.
pub(super) fn shares(exporter: &Exporter) -> Vec<f64> {
    let balances = exporter.budgets.local(Tenants::WithBudget).unwrap_or_default();
    let limits = balances.iter().flat_map(|balance| {
        [(balance.spent.cost_microusd, balance.cost_microusd), (balance.spent.tokens, balance.tokens)]
    });
    limits.filter_map(|(spent, limit)| Some(host::share(spent, limit?))).collect()
}
