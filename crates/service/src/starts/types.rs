//! A start and its result, whatever the protocol.

use std::{collections::BTreeMap, sync::Arc};

use consensus::Copied;
use ids::{SessionId, TraceContext};
use machine::{Durability, SessionLimits, SessionStatus};
use workflow::payload::Payload;

use super::Begin;
use crate::{large_values::Output, waits::WaitPermit, workflows::WorkflowRef};

/// A request to start a session.
#[derive(Debug, Clone)]
pub struct Start {
    /// The workflow to run.
    pub workflow: WorkflowRef,
    /// The input, without the defaults of the workflow.
    pub input: Payload,
    /// The id, if the client has chosen one.
    pub id: Option<SessionId>,
    /// The key by which a repeated request is recognized.
    pub idempotency_key: Option<String>,
    /// When the session may begin.
    pub begin: Begin,
    /// The client's labels.
    pub labels: BTreeMap<String, String>,
    /// The budget.
    pub limits: SessionLimits,
    /// The durability, unless the workflow's applies.
    pub durability: Option<Durability>,
    /// The client's trace context.
    pub trace: Option<TraceContext>,
    /// Whether a router has said that this is not `home`, which matters only while all names live there.
    pub is_outside_home_region: bool,
    /// Who starts it, if the node authenticates its clients.
    pub starter: Option<Arc<str>>,
}

/// The response to a start, a fork or an import.
#[derive(Debug)]
pub struct Started {
    /// The id of the session.
    pub id: SessionId,
    /// False if an earlier identical request has started the session.
    pub created: bool,
    /// The status after the wait, if there was one.
    pub status: SessionStatus,
    /// The position in the shard at which the session was recorded.
    pub position: u64,
    /// `local`, `geo` or `degraded`.
    pub durability: &'static str,
    /// The output, if the request has waited and the session has completed.
    pub output: Option<Output>,
    /// Why it has failed or was canceled, if the request has waited.
    pub error: Option<Box<api::sessions::Failure>>,
    /// Warnings about the roles of the workflow.
    pub warnings: Option<Arc<[String]>>,
    /// The permit of the wait, if there was one. The request counts as waiting until this is dropped.
    pub permit: Option<WaitPermit>,
}

/// A start that is as durable as its session demands.
#[derive(Debug)]
pub(super) struct Committed {
    pub(super) id: SessionId,
    pub(super) created: bool,
    pub(super) status: SessionStatus,
    pub(super) position: u64,
    pub(super) durability: Durability,
    pub(super) copied: Copied,
    pub(super) warnings: Option<Arc<[String]>>,
}
