//! Properties of indicators, and the selection of their series.

use hashbrown::Equivalent;

use crate::{Detail, Indicator, Series, SeriesRef};

/// What an indicator counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Durations of successes, and the number of failures.
    Durations,
    /// Numbers of successes and failures.
    Ratio,
}

impl From<Indicator> for Kind {
    fn from(indicator: Indicator) -> Self {
        match indicator {
            Indicator::SessionInit
            | Indicator::SessionCompletion
            | Indicator::AgentResponse
            | Indicator::ProviderFallback
            | Indicator::Recovery
            | Indicator::TaskDuration
            | Indicator::ApiLatency
            | Indicator::RecoveryPoint => Self::Durations,
            Indicator::Uptime
            | Indicator::DataPersistence
            | Indicator::CacheHit
            | Indicator::SessionStart
            | Indicator::SessionCancellation
            | Indicator::SessionRetry
            | Indicator::NodeAvailability => Self::Ratio,
        }
    }
}

/// Whether an indicator is about the sessions or requests of single tenants. Otherwise its series without a tenant
/// concern every tenant.
pub(crate) fn is_per_tenant(indicator: Indicator) -> bool {
    use Indicator::{CacheHit, DataPersistence, NodeAvailability, RecoveryPoint, Uptime};
    !matches!(indicator, Uptime | DataPersistence | CacheHit | RecoveryPoint | NodeAvailability)
}

/// Whether a series is a tenant's own, or one of the whole cluster.
pub(crate) fn concerns(series: &SeriesRef<'_>, tenant: &str) -> bool {
    same(series.tenant, tenant) || (series.tenant.is_empty() && !is_per_tenant(series.indicator))
}

/// Whether a series has the indicator, tenant, workflow, version, role, provider and model of a filter, as far as the
/// filter has them.
pub(crate) fn selects(filter: &SeriesRef<'_>, series: &SeriesRef<'_>) -> bool {
    let labels = [
        (filter.workflow, series.workflow),
        (filter.role, series.role),
        (filter.provider, series.provider),
        (filter.model, series.model),
    ];
    filter.indicator == series.indicator
        && (filter.tenant.is_empty() || concerns(series, filter.tenant))
        && (filter.version == 0 || filter.version == series.version)
        && labels.into_iter().all(|(wanted, label)| wanted.is_empty() || wanted == label)
}

/// The kind of cell that has the labels of a filter.
pub(crate) fn detail(filter: &SeriesRef<'_>) -> Detail {
    if filter.totals() == *filter { Detail::Totals } else { Detail::Full }
}

/// The series of a child, as if the workflow at the root of its tree had made its calls; `None` for that of a root.
pub(crate) fn at_root(series: SeriesRef<'_>) -> Option<SeriesRef<'_>> {
    (!series.root_workflow.is_empty()).then_some(SeriesRef { workflow: series.root_workflow, ..series })
}

/// Compares two labels, without passing empty ones to the C library.
///
/// Most labels are empty most of the time, and the pointer of an empty string is dangling. Where the C library
/// compares with masked loads (AVX-512), a load from an unmapped address costs 170 ns, although no byte of it is
/// used.
fn same(ours: &str, theirs: &str) -> bool {
    ours.len() == theirs.len() && (ours.is_empty() || ours == theirs)
}

/// A series to look up, with borrowed labels. It has the hash of the [`Series`].
#[derive(Hash)]
pub(crate) struct Key<'a>(pub(crate) SeriesRef<'a>);

impl Equivalent<Series> for Key<'_> {
    fn equivalent(&self, series: &Series) -> bool {
        let Self(SeriesRef {
            indicator,
            tenant,
            workflow,
            version,
            root_workflow,
            role,
            provider,
            model,
            node,
            labels,
        }) = *self;
        (indicator, version, labels) == (series.indicator, series.version, series.labels.as_slice())
            && same(tenant, &series.tenant)
            && same(workflow, &series.workflow)
            && same(root_workflow, &series.root_workflow)
            && same(role, &series.role)
            && same(provider, &series.provider)
            && same(model, &series.model)
            && same(node, &series.node)
    }
}
