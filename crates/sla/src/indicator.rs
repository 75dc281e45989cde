//! Indicators and their labels.

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
};

use hashbrown::Equivalent;
use proto::sla as message;

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Indicator {
    /// From the start of a session to its first activity: the start of its first work, or its first wait.
    SessionInit,
    /// From the start of a session to its end. A failed session is a failure; a canceled one does not count.
    SessionCompletion,
    /// From the start of an agent's work to its outcome, including all providers asked. A failed attempt is a
    /// failure.
    AgentResponse,
    /// Time lost to failed providers before another one answered.
    ProviderFallback,
    /// From the failure of a step to the end of its recovery. An unsuccessful recovery is a failure.
    Recovery,
    /// From the start of a worker's task to its outcome.
    TaskDuration,
    /// From an HTTP or gRPC request to its answer, without streams and waits. A 5xx answer is a failure.
    ApiLatency,
    /// Whether a node answered a probe from another node.
    Uptime,
    /// Whether a replica agreed with the majority in a consistency check.
    DataPersistence,
    /// Whether a model's answer was found in the cache. Only agents count whose workflow or role asks for the cache.
    CacheHit,
    /// Age of the oldest entry of a shard that no other region is known to have, about once a second. Only for
    /// clusters with standbys.
    RecoveryPoint,
}

/// What an indicator counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Durations of successes, and the number of failures.
    Durations,
    /// Numbers of successes and failures.
    Ratio,
}

/// Which nodes measure an indicator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every replica, because it comes from the log.
    Replicas,
    /// Only one node.
    Node,
}

impl Indicator {
    /// All indicators.
    pub const ALL: [Self; 11] = [
        Self::SessionInit,
        Self::SessionCompletion,
        Self::AgentResponse,
        Self::ProviderFallback,
        Self::Recovery,
        Self::TaskDuration,
        Self::ApiLatency,
        Self::Uptime,
        Self::DataPersistence,
        Self::CacheHit,
        Self::RecoveryPoint,
    ];

    /// The name in configuration, reports and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::SessionInit => "session_init",
            Self::SessionCompletion => "session_completion",
            Self::AgentResponse => "agent_response",
            Self::ProviderFallback => "provider_fallback",
            Self::Recovery => "recovery",
            Self::TaskDuration => "task_duration",
            Self::ApiLatency => "api_latency",
            Self::Uptime => "uptime",
            Self::DataPersistence => "data_persistence",
            Self::CacheHit => "cache_hit",
            Self::RecoveryPoint => "recovery_point",
        }
    }

    /// What its metric measures.
    pub(crate) fn help(self) -> &'static str {
        match self {
            Self::SessionInit => "Time from the start of a session to its first work or wait",
            Self::SessionCompletion => "Time from the start of a session to its completion",
            Self::AgentResponse => "Time until an agent has its answer, including all providers asked",
            Self::ProviderFallback => "Time lost to failed providers before another one answered",
            Self::Recovery => "Time from the failure of a step to the end of its recovery",
            Self::TaskDuration => "Time from the start of a worker's task to its result",
            Self::ApiLatency => "Duration of HTTP and gRPC requests, excluding streams and waits",
            Self::Uptime => "Probes of a node, which are good if it answered",
            Self::DataPersistence => "Checks of a replica, which are good if it agreed with the majority",
            Self::CacheHit => "Lookups of agents that ask for the cache, which are good if they hit",
            Self::RecoveryPoint => "Age of the oldest entry of a shard that no other region is known to have",
        }
    }

    /// The indicator with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|indicator| indicator.name() == name)
    }

    /// What it counts.
    #[must_use]
    pub fn kind(self) -> Kind {
        match self {
            Self::Uptime | Self::DataPersistence | Self::CacheHit => Kind::Ratio,
            _ => Kind::Durations,
        }
    }

    /// Whether it is counted per tenant.
    #[must_use]
    pub fn is_per_tenant(self) -> bool {
        !matches!(self, Self::Uptime | Self::DataPersistence | Self::CacheHit | Self::RecoveryPoint)
    }

    /// Which nodes measure it.
    #[must_use]
    pub fn scope(self) -> Scope {
        match self {
            Self::ApiLatency
            | Self::Uptime
            | Self::DataPersistence
            | Self::CacheHit
            | Self::RecoveryPoint => Scope::Node,
            _ => Scope::Replicas,
        }
    }
}

/// The labels of a measurement. Those that do not apply are empty.
#[derive(Debug, Clone, Copy, Eq, Hash, Default)]
pub struct Labels<'a> {
    /// The tenant of the session or request.
    pub tenant: &'a str,
    /// The name of the workflow.
    pub workflow: &'a str,
    /// The agent's role.
    pub role: &'a str,
    /// The provider that answered.
    pub provider: &'a str,
    /// The node that is measured.
    pub node: &'a str,
}

impl Labels<'_> {
    /// Whether others have all of these labels that are not empty.
    pub(crate) fn selects(&self, others: Labels<'_>) -> bool {
        self.texts()
            .into_iter()
            .zip(others.texts())
            .all(|(wanted, label)| wanted.is_empty() || wanted == label)
    }

    fn texts(&self) -> [&str; 5] {
        [self.tenant, self.workflow, self.role, self.provider, self.node]
    }
}

/// Compares two labels, without passing empty ones to the C library.
///
/// Most labels are empty most of the time, and the pointer of an empty string is dangling. Where the C library
/// compares with masked loads (AVX-512), a load from an unmapped address costs 170 ns, although no byte of it is
/// used.
fn same(ours: &str, theirs: &str) -> bool {
    ours.len() == theirs.len() && (ours.is_empty() || ours == theirs)
}

impl PartialEq for Labels<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.texts().into_iter().zip(other.texts()).all(|(ours, theirs)| same(ours, theirs))
    }
}

/// An indicator with its labels.
#[derive(Debug, Clone, Eq)]
pub struct Series {
    /// What is measured.
    pub indicator: Indicator,
    /// The tenant of the session or request.
    pub tenant: String,
    /// The name of the workflow.
    pub workflow: String,
    /// The agent's role.
    pub role: String,
    /// The provider that answered.
    pub provider: String,
    /// The node that is measured.
    pub node: String,
}

impl Series {
    pub(crate) fn of(Key(indicator, labels): Key<'_>) -> Self {
        Self {
            indicator,
            tenant: labels.tenant.to_owned(),
            workflow: labels.workflow.to_owned(),
            role: labels.role.to_owned(),
            provider: labels.provider.to_owned(),
            node: labels.node.to_owned(),
        }
    }

    /// Returns `None` for an indicator that this version does not know.
    pub(crate) fn decode(of: &message::Series) -> Option<Self> {
        Some(Self {
            indicator: Indicator::named(&of.indicator)?,
            tenant: of.tenant.clone(),
            workflow: of.workflow.clone(),
            role: of.role.clone(),
            provider: of.provider.clone(),
            node: of.node.clone(),
        })
    }

    /// Its labels.
    #[must_use]
    pub fn labels(&self) -> Labels<'_> {
        Labels {
            tenant: &self.tenant,
            workflow: &self.workflow,
            role: &self.role,
            provider: &self.provider,
            node: &self.node,
        }
    }
}

impl PartialEq for Series {
    fn eq(&self, other: &Self) -> bool {
        self.indicator == other.indicator && self.labels() == other.labels()
    }
}

impl PartialOrd for Series {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Series {
    fn cmp(&self, other: &Self) -> Ordering {
        // Empty labels are not passed to the C library, as in `same`.
        let order = |(ours, theirs): (&str, &str)| match (ours.is_empty(), theirs.is_empty()) {
            (false, false) => ours.cmp(theirs),
            (ours, theirs) => theirs.cmp(&ours),
        };
        let (ours, theirs) = (self.labels(), other.labels());
        let mut texts = ours.texts().into_iter().zip(theirs.texts()).map(order);
        self.indicator
            .cmp(&other.indicator)
            .then_with(|| texts.find(|order| order.is_ne()).unwrap_or(Ordering::Equal))
    }
}

impl Hash for Series {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Key(self.indicator, self.labels()).hash(state);
    }
}

/// A series to look up, with borrowed labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Key<'a>(pub(crate) Indicator, pub(crate) Labels<'a>);

impl Equivalent<Series> for Key<'_> {
    fn equivalent(&self, series: &Series) -> bool {
        self.0 == series.indicator && self.1 == series.labels()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_sorted_by_label_with_empty_labels_first() {
        let texts = ["", "a", "ab", "b"];
        let all: Vec<Series> = texts
            .iter()
            .flat_map(|tenant| texts.map(|role| Labels { tenant, role, ..Labels::default() }))
            .map(|labels| Series::of(Key(Indicator::ApiLatency, labels)))
            .collect();
        for ours in &all {
            for theirs in &all {
                let expected = (&ours.tenant, &ours.role).cmp(&(&theirs.tenant, &theirs.role));
                assert_eq!(ours.cmp(theirs), expected, "{ours:?} {theirs:?}");
                assert_eq!(ours == theirs, expected.is_eq(), "{ours:?} {theirs:?}");
            }
        }
    }
}
