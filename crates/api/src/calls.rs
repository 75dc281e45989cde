//! What the models of a session were asked, and what they answered.

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    sessions::{Charge, Failure, Tokens, default_limit},
    text::Text,
};

/// Maximum number of calls per page.
pub const CALLS_PAGE_MAX: usize = 500;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST];

/// Lists the calls of a session.
pub const LIST: Endpoint<CallsQuery, (), CallPage> = Endpoint::new(Operation::ListSessionCalls, |doc| {
    doc.summary("List what models were asked, and what they answered")
        .description(
            "There is a call for every turn and attempt of an agent. Each has only what was new in it.",
        )
        .response::<CallPage>(200, "Success");
});

/// Selects a page of calls.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CallsQuery {
    /// The sequence number of the first event to look at.
    #[serde(default)]
    pub from: u64,
    /// The page size; values outside 1 to 500 are clamped. A page may have fewer calls, or none: read on from `next`.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// Whether texts and files are whole. Otherwise those above 16 KiB have only their beginning and their end.
    #[serde(default)]
    pub full: bool,
}

/// A page of calls.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CallPage {
    /// The calls, in the order in which they ended.
    pub calls: Vec<ModelCall>,
    /// The `from` of the next page; null on the last page.
    pub next: Option<u64>,
}

/// One attempt of an agent to get an answer. The model was sent the step's last `request`, then the `answer` and the
/// `tool_calls` of the step's earlier calls without an `error`, and then the `correction`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModelCall {
    /// The sequence number of the event that records it.
    pub seq: u64,
    /// When it ended.
    pub at: Text<Timestamp>,
    /// The path of the step.
    pub step: String,
    /// The attempt, counted from 1 in each turn.
    pub attempt: u32,
    /// Whether it has a transcript. Without one, `request`, `correction` and `reasoning` are not known.
    pub has_transcript: bool,
    /// What the step asked; null if that is as in its earlier calls.
    pub request: Option<CallRequest>,
    /// The exchanges of a named conversation that the model was sent, between `messages` and the prompt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<SentExchanges>,
    /// What the model was told about its last answer, which could not be used.
    pub correction: Option<String>,
    /// The model's reasoning, as far as its vendor shows it.
    pub reasoning: Option<String>,
    /// The text that the model wrote.
    pub answer: Option<String>,
    /// The tools that it called.
    pub tool_calls: Vec<ToolUse>,
    /// Why the attempt failed.
    pub error: Option<Failure>,
    /// The models that were tried, in order.
    pub models: Vec<TriedModel>,
    /// Whether the answer came from the cache of answers.
    pub from_cache: bool,
    /// The tokens of all these models.
    pub usage: Tokens,
    /// Their cost in millionths of a US dollar.
    pub cost_microusd: u64,
}

/// What an agent asked, with its templates rendered and its expressions evaluated.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CallRequest {
    /// The system message.
    pub system: Option<String>,
    /// The value of `messages`.
    pub messages: Value,
    /// The value of `files`.
    pub files: Value,
    /// The prompt.
    pub prompt: String,
    /// The tools that were offered, each with `name`, `description` and the schema of its `arguments`.
    pub tools: Vec<Value>,
    /// The JSON Schema of the answer.
    pub schema: Value,
    /// The step's limit of output tokens.
    pub max_tokens: Option<u32>,
    /// The step's temperature.
    pub temperature: Option<f64>,
    /// The step's effort.
    pub effort: Option<String>,
}

/// Consecutive exchanges of a conversation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SentExchanges {
    /// The name of the conversation.
    pub name: String,
    /// The number of the first one.
    pub from: u64,
    /// How many they are.
    pub exchanges: u64,
}

/// A model's call of a tool.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ToolUse {
    /// The name of the tool.
    pub tool: String,
    /// The arguments as the model wrote them.
    pub arguments: String,
    /// The result as the model reads it; null until there is one.
    pub result: Option<String>,
    /// Whether the tool failed.
    pub failed: bool,
}

/// A model that was tried for an answer.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TriedModel {
    /// The provider.
    pub provider: String,
    /// The model.
    pub model: String,
    /// How long it took, in milliseconds.
    pub latency_ms: u64,
    /// Why it gave no answer, with what it had written until then.
    pub error: Option<Failure>,
    /// A sentence for everything that was left out of the request or moved into the prompt.
    pub adjustments: Vec<String>,
    /// What this model used and cost. Absent before feature level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charge: Option<Charge>,
}
