//! What the ledger counts, and by which labels.

use alloc::{string::String, vec::Vec};

/// What is measured. Its number is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Indicator {
    /// From when a session began to the start of its first work, or to its first wait.
    SessionInit = 1,
    /// From when a session began to its first end, without waits for people. A failed session is a failure; a canceled
    /// one does not count.
    SessionCompletion = 2,
    /// From the start of an agent's work to its outcome, including all providers asked. A failed attempt is a
    /// failure. Its cells also have all [`Spending`](super::Spending).
    AgentResponse = 3,
    /// Time lost to failed providers before another one answered.
    ProviderFallback = 4,
    /// From the failure of a step, or of the first check of a loop that repairs, to the end of the recovery. An
    /// unsuccessful recovery is a failure.
    Recovery = 5,
    /// From the start of a worker's task to its outcome.
    TaskDuration = 6,
    /// From an HTTP or gRPC request to its answer, without streams and waits. A 5xx answer is a failure.
    ApiLatency = 7,
    /// Whether sessions could be started and advanced.
    Uptime = 8,
    /// Whether a replica agreed with the majority in a consistency check.
    DataPersistence = 9,
    /// Whether a model's answer was found in the cache. Only agents count whose workflow or role asks for the cache.
    CacheHit = 10,
    /// Age of the oldest entry of a shard that no other region is known to have, about once a second. Only for
    /// clusters with standbys.
    RecoveryPoint = 11,
    /// Sessions that were started. Each is a success.
    SessionStart = 12,
    /// Sessions whose first end was a cancellation. Each is a success.
    SessionCancellation = 13,
    /// Ends of sessions that had ended before: a completion is a success, and any other end a failure.
    SessionRetry = 14,
    /// Whether a node answered a probe from another node.
    NodeAvailability = 15,
}

impl Indicator {
    /// All indicators.
    pub const ALL: [Self; 15] = [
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
        Self::SessionStart,
        Self::SessionCancellation,
        Self::SessionRetry,
        Self::NodeAvailability,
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
            Self::SessionStart => "session_start",
            Self::SessionCancellation => "session_cancellation",
            Self::SessionRetry => "session_retry",
            Self::NodeAvailability => "node_availability",
        }
    }

    /// The indicator with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|indicator| indicator.name() == name)
    }

    /// The indicator with this stored number.
    #[must_use]
    pub fn numbered(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|&indicator| indicator as u32 == number)
    }
}

/// An indicator with its labels. Those that do not apply are empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Series {
    /// What is measured.
    pub indicator: Indicator,
    /// The tenant of the session or request.
    pub tenant: String,
    /// The name of the workflow.
    pub workflow: String,
    /// The version of the workflow; 0 for none.
    pub version: u32,
    /// The workflow at the root of a child's tree; empty for a root.
    pub root_workflow: String,
    /// The agent's role.
    pub role: String,
    /// The provider that was called.
    pub provider: String,
    /// The model that was called.
    pub model: String,
    /// The node that is measured.
    pub node: String,
    /// The session's labels that were declared at its start, sorted by name.
    pub labels: Vec<(String, String)>,
}

impl Series {
    /// The series of an indicator without labels.
    #[must_use]
    pub fn new(indicator: Indicator) -> Self {
        SeriesRef::new(indicator).to_series()
    }

    /// Borrows its labels.
    #[must_use]
    pub fn as_ref(&self) -> SeriesRef<'_> {
        SeriesRef {
            indicator: self.indicator,
            tenant: &self.tenant,
            workflow: &self.workflow,
            version: self.version,
            root_workflow: &self.root_workflow,
            role: &self.role,
            provider: &self.provider,
            model: &self.model,
            node: &self.node,
            labels: &self.labels,
        }
    }
}

/// A [`Series`] with borrowed labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeriesRef<'a> {
    /// What is measured.
    pub indicator: Indicator,
    /// The tenant of the session or request.
    pub tenant: &'a str,
    /// The name of the workflow.
    pub workflow: &'a str,
    /// The version of the workflow; 0 for none.
    pub version: u32,
    /// The workflow at the root of a child's tree; empty for a root.
    pub root_workflow: &'a str,
    /// The agent's role.
    pub role: &'a str,
    /// The provider that was called.
    pub provider: &'a str,
    /// The model that was called.
    pub model: &'a str,
    /// The node that is measured.
    pub node: &'a str,
    /// The session's labels that were declared at its start, sorted by name.
    pub labels: &'a [(String, String)],
}

impl SeriesRef<'_> {
    /// The series of an indicator without labels.
    #[must_use]
    pub const fn new(indicator: Indicator) -> Self {
        Self {
            indicator,
            tenant: "",
            workflow: "",
            version: 0,
            root_workflow: "",
            role: "",
            provider: "",
            model: "",
            node: "",
            labels: &[],
        }
    }

    /// Copies its labels.
    #[must_use]
    pub fn to_series(&self) -> Series {
        Series {
            indicator: self.indicator,
            tenant: self.tenant.into(),
            workflow: self.workflow.into(),
            version: self.version,
            root_workflow: self.root_workflow.into(),
            role: self.role.into(),
            provider: self.provider.into(),
            model: self.model.into(),
            node: self.node.into(),
            labels: self.labels.to_vec(),
        }
    }

    /// The series under which [`Detail::Totals`](super::Detail::Totals) counts it.
    #[must_use]
    pub const fn totals(&self) -> Self {
        Self { tenant: self.tenant, role: self.role, provider: self.provider, ..Self::new(self.indicator) }
    }

    /// The hash in the keys of its cells, which is even. It is stored, so it must never change.
    pub(crate) fn digest(&self) -> u128 {
        let named = [self.tenant, self.workflow, self.root_workflow, self.role, self.provider, self.model];
        let labels = self.labels.iter().flat_map(|(name, value)| [name.as_str(), value.as_str()]);
        let mut bytes = Vec::with_capacity(256);
        bytes.push(self.indicator as u8);
        bytes.extend_from_slice(&self.version.to_le_bytes());
        for text in named.into_iter().chain([self.node]).chain(labels) {
            bytes.extend_from_slice(text.as_bytes());
            // No UTF-8 text has this byte.
            bytes.push(0xff);
        }
        twox_hash::XxHash3_128::oneshot(&bytes) & !1
    }
}
