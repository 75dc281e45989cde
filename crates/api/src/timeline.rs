//! What the steps of a session did when, and where its time and money went.

use std::{borrow::Cow, collections::BTreeMap};

use ids::{SessionId, StepId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    sessions::{Charge, Failure, SessionUsage, Step},
    text::Text,
    workflows::GraphNode,
};

/// Maximum number of steps per page.
pub const STEPS_PAGE_MAX: usize = 20_000;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&STEPS, &PROFILE];

/// Lists the steps of a session.
pub const STEPS: Endpoint<StepsQuery, (), StepPage> = Endpoint::new(Operation::ListSessionSteps, |doc| {
    doc.summary("List the steps of a session with their attempts and waits, and the graph of its workflow");
});

/// Gets the profile of a session.
pub const PROFILE: Endpoint<(), (), Profile> = Endpoint::new(Operation::GetSessionProfile, |doc| {
    doc.summary("Show where the time and the money of a session and its descendants went");
});

/// Selects a page of steps.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepsQuery {
    /// The page size; values outside 1 to 20,000 are clamped.
    #[serde(default = "whole_page")]
    pub limit: usize,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Text<StepId>>,
}

fn whole_page() -> usize {
    STEPS_PAGE_MAX
}

/// A page of the steps of a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StepPage {
    /// The time up to which spans without an end have lasted.
    pub now: Text<Timestamp>,
    /// The steps of the workflow, whether or not the session has reached them.
    pub graph: Vec<GraphNode>,
    /// The steps of the session.
    pub steps: Vec<TimedStep>,
    /// The `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<StepId>>,
    /// Whether spans are missing, because the session has more than 200,000 events.
    pub truncated: bool,
}

/// A step with all that it did.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TimedStep {
    /// The step. It counts as started with its first attempt.
    #[serde(flatten)]
    pub step: Step,
    /// Its `node` in the graph.
    pub node: u16,
    /// The tool whose call it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool: Option<String>,
    /// Its work and its waits, in order. A step that only runs others may have none.
    pub spans: Vec<Span>,
}

/// What happens during a span. `queue` is the wait for a worker or a free slot. `interrupted` is work or such a wait
/// that was canceled. The last four concern a whole session, and appear only in profiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum SpanKind {
    Work,
    Queue,
    Backoff,
    Approval,
    Signal,
    Timer,
    Child,
    Interrupted,
    Admission,
    Paused,
    Failed,
    Scheduling,
}

/// A period in which a step worked or waited.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Span {
    /// What the step did.
    pub kind: SpanKind,
    /// When it began.
    pub from: Text<Timestamp>,
    /// When it ended; null while it lasts.
    pub to: Option<Text<Timestamp>>,
    /// The number of the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// The sequence number of the event with its outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// Why the attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Failure>,
    /// What its calls of models have used, if it has made any.
    #[serde(flatten)]
    pub spend: Option<Spend>,
    /// The providers that were asked for its outcome, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<ProviderCall>,
}

/// Tokens, and what they cost.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct Spend {
    /// Tokens sent to models.
    pub tokens_in: u64,
    /// Tokens that models have written.
    pub tokens_out: u64,
    /// The cost, in millionths of a US dollar.
    pub cost_microusd: u64,
}

impl From<machine::Usage> for Spend {
    fn from(machine::Usage { tokens_in, tokens_out, cost_microusd }: machine::Usage) -> Self {
        Self { tokens_in, tokens_out, cost_microusd }
    }
}

/// A request to one provider.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SpanCall")]
pub struct ProviderCall {
    /// The provider.
    pub provider: String,
    /// The model.
    pub model: String,
    /// How long it took, in milliseconds.
    pub latency_ms: u64,
    /// The code of its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What it used and cost. Absent before feature level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<Charge>,
}

/// Where the time and the money of a session went. Steps that run at once share that time evenly, and waits count only
/// while nothing works. So the parts add up to the duration.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Profile {
    /// The id of the session.
    pub id: Text<SessionId>,
    /// Milliseconds from its start to its end, or to now.
    pub duration_ms: f64,
    /// The part in which some step worked.
    pub work_ms: f64,
    /// The rest.
    pub wait_ms: f64,
    /// The milliseconds of `wait_ms` by the kind of span. `admission` is the wait for a lock or a later start, `failed`
    /// that for a retry, and `scheduling` the time between steps.
    #[schemars(with = "BTreeMap<String, f64>")]
    pub waits: BTreeMap<SpanKind, f64>,
    /// What the session and its descendants have used.
    pub usage: SessionUsage,
    /// The number of sessions in the profile.
    pub sessions: usize,
    /// Whether steps are missing, because those sessions have more than 200,000 events.
    pub truncated: bool,
    /// The steps of their workflows, the one with the most time first.
    pub steps: Vec<StepProfile>,
}

/// All runs of one step of a workflow.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StepProfile {
    /// The name of the workflow.
    pub workflow: String,
    /// The names that lead to the step, such as `files/write`.
    pub step: String,
    /// The kind of step, or `part` for the calls of a model or a tool that a handler has saved.
    pub kind: Cow<'static, str>,
    /// How often it ran: once for each item, iteration, call or child.
    pub runs: u64,
    /// The number of its attempts that failed.
    pub failed_attempts: u64,
    /// Its part of the session's `work_ms`.
    pub work_ms: f64,
    /// Its part of the session's `wait_ms`.
    pub wait_ms: f64,
    /// The sum of all its work, in milliseconds, whatever ran beside it.
    pub busy_ms: f64,
    /// Its share of the duration, from 0 to 1.
    pub time_share: f64,
    /// What it has used.
    #[serde(flatten)]
    pub spend: Spend,
    /// Its share of the cost, from 0 to 1.
    pub cost_share: f64,
    /// Whether it took more than half of the time.
    pub bottleneck: bool,
    /// Whether it caused more than half of the cost.
    pub costly: bool,
}
