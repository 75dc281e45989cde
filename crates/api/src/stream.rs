//! The stream of a session: what its agents and workers write, while they write it.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&FOLLOW];

/// Streams what the agents and workers of a session write.
pub const FOLLOW: Endpoint<StreamQuery, (), ()> = Endpoint::new(Operation::StreamSession, |doc| {
    doc.summary("Stream the tokens of agents and the output of workers, until the session ends")
        .description("The stream resumes after `Last-Event-ID`, or else after `after`, at any node.")
        .empty(200, "The stream of items")
        .media::<StreamedItem>(200, "text/event-stream")
        .empty(204, "The session has ended and the client already has every item");
});

/// Selects where a stream begins.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StreamQuery {
    /// The id of the last item that the client has. Without one, the stream begins with the session's first step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// An item of a session's stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamItem {
    /// To resume after. A server-sent event has it beside its data.
    #[serde(skip)]
    pub id: String,
    /// `delta`, `reset`, `committed`, `tool_called`, `tool_result`, `approval_requested`, `approval_decided`,
    /// `paused`, `resumed` or `ended`.
    pub r#type: Cow<'static, str>,
    /// The path of the step. A `reset` without one discards everything, and the stream begins again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The step's dispatch, for `delta` and `committed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dispatch: Option<u32>,
    /// For `delta`: `text`, `reasoning` or `output`. A `reset` that has a kind discards only that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<Cow<'static, str>>,
    /// Where `text` begins, in bytes of UTF-8. It skips ahead if reasoning or output was dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// At most 64 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// For `reset`: `restarted`, `failed`, `canceled`, `revised` or `takeover`. For `paused`: the limit, such as
    /// `key_cost`. For `ended`: the code of the error, if the session has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Cow<'static, str>>,
    /// For `committed`, tools, approvals and pauses: the number of the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// For `committed`: the agent's turn, if it has called tools and goes on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub turn: Option<u32>,
    /// For `ended`: the status of the session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Cow<'static, str>>,
    /// The agent that writes, or calls the tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// Identifies a call of a model within the session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub call: Option<String>,
    /// The name of the tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool: Option<String>,
    /// Pairs a `tool_result` with the latest `tool_called` that has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool_call: Option<String>,
    /// For `tool_called`: JSON, shortened above 16 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<String>,
    /// For `tool_result`: a text or JSON, shortened above 16 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// For `tool_result`: whether that is an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed: Option<bool>,
    /// For `approval_requested`: what a task asks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// For `approval_requested`: what is to be approved, as JSON. Absent above 64 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// For `approval_requested`: to send with the decision, like `step`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// For `approval_requested` and `paused`: when it times out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// For `approval_decided`: `approve`, `edit` or `reject`, or without a decision `expired` or `canceled`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decision: Option<String>,
}

impl StreamItem {
    /// An item of a type, about a step or about the whole session.
    #[must_use]
    pub fn new(r#type: &'static str, step: Option<&str>) -> Self {
        Self { r#type: r#type.into(), step: step.map(str::to_owned), ..Self::default() }
    }
}

/// One server-sent event with an item of a session's stream.
#[derive(Debug, JsonSchema)]
pub struct StreamedItem {
    /// To resume after with `Last-Event-ID`; opaque.
    pub id: String,
    /// `delta` appends text to a step, `reset` discards what it has got since its last `committed`, `committed` makes
    /// that final, and `ended` ends the stream. `tool_called`, `tool_result`, `approval_requested`,
    /// `approval_decided`, `paused` and `resumed` report these facts.
    pub event: String,
    /// An object with `type`, and as far as they apply `step`, `dispatch`, `kind`, `offset`, `text`, `reason`, `seq`,
    /// `turn`, `status`, `agent`, `call`, `tool`, `tool_call`, `arguments`, `result`, `failed`, `prompt`, `value`,
    /// `digest`, `until` and `decision`.
    #[schemars(extend("contentMediaType" = "application/json"))]
    pub data: String,
}
