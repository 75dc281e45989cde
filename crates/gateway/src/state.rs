//! The state that the handlers of all protocols share.

use std::sync::Arc;

use auth::{RateLimits, Roles, Tokens};
use consensus::Node;
use edge::origin::Edge;
use regions::Regions;
use service::{
    AgentMemory, Backups, Budgets, Cache, Cluster, Queues, Quotas, Schedules, Sessions, WaitLimit, Workflows,
};
use telemetry::{Exporter, Logs, Metrics, Slos, Traces};
use tokio::sync::watch;

/// The parts of a node that its handlers call. None of them knows this type.
pub struct Gateway {
    /// The node, for its clock and identity.
    pub node: Arc<Node>,
    /// The services for sessions.
    pub sessions: Arc<Sessions>,
    /// The catalog of workflows.
    pub workflows: Arc<Workflows>,
    /// Schedules that start sessions.
    pub schedules: Arc<Schedules>,
    /// Agent memory.
    pub memory: Arc<AgentMemory>,
    /// Workers and their queues.
    pub queues: Arc<Queues>,
    /// The spend and the budgets of tenants.
    pub budgets: Arc<Budgets>,
    /// The quotas and the status of tenants.
    pub quotas: Arc<Quotas>,
    /// The tokens that were created through the API.
    pub token_store: Arc<crate::token_store::TokenStore>,
    /// The cache of model answers.
    pub cache: Arc<Cache>,
    /// Members, replicas and health.
    pub cluster: Arc<Cluster>,
    /// Checkpoints and scheduled backups.
    pub backups: Arc<Backups>,
    /// The audit log, if it is configured.
    pub audit: Option<Arc<service::audit::Audit>>,
    /// Replication to other clusters, and takeovers.
    pub regions: Regions,
    /// Measurements, and the objectives that they are compared with.
    pub slos: Arc<Slos>,
    /// Counters and histograms of requests.
    pub metrics: Arc<Metrics>,
    /// Reads all parts for `/metrics`.
    pub exporter: Arc<Exporter>,
    /// Trace export, if configured.
    pub traces: Option<Arc<Traces>>,
    /// The log levels of the process.
    pub logs: Logs,
    /// Principals by token.
    pub tokens: Tokens,
    /// What each role allows.
    pub roles: Roles,
    /// Request rate limits.
    pub limits: RateLimits,
    /// The limit on requests that wait for events.
    pub wait_limit: WaitLimit,
    /// Accepted host names.
    pub edge: Edge,
    /// The files of the dashboard.
    pub dashboard: dashboard::Dashboard,
    /// The port that gRPC listens on.
    pub grpc_port: u16,
    /// The node's clock, if it may skip time.
    pub skipping_clock: Option<Arc<service::SkippingClock>>,
    /// Becomes true when the node stops, which ends all streams.
    pub stopping: watch::Receiver<bool>,
}
