//! The part of a node that only the leader reads, stored as JSON in [`machine::Node::spec`].

use serde::{Deserialize, Serialize};

use crate::{
    call::{HttpCall, Listing, McpCall},
    resources::Resources,
};

/// The part of a node that is evaluated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Spec {
    /// The condition under which the step runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<String>,
    /// What the step does.
    pub task: Task,
    /// What a task needs of its worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Set if a task takes a turn in the workflow's conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<crate::ConversationSettings>,
}

impl Spec {
    /// Parses the specification of a node.
    ///
    /// # Errors
    ///
    /// The text is not a specification that this release knows.
    pub fn parse(spec: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(spec)
    }
}

/// What a node does, with the templates and expressions to evaluate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Calls a model.
    Agent(Box<Agent>),
    /// Assigns the work to an external worker, with the value of this expression as input.
    External(String),
    /// Evaluates an expression.
    Value(String),
    /// Renders every text in this value.
    Template(serde_json::Value),
    /// The conditions of a branch's cases, in order.
    Branch(Vec<String>),
    /// The expression for the items of a map.
    Map(String),
    /// A map whose items are lists of the items of an expression.
    Batches {
        /// The expression.
        items: String,
        /// Maximum number of its items in a list.
        size: u16,
    },
    /// The condition that ends a loop.
    Loop(String),
    /// Uses agent memory.
    Memory(Box<Memory>),
    /// Runs another workflow.
    Child {
        /// Its name.
        workflow: String,
        /// The expression for its input.
        input: String,
    },
    /// Sends an HTTP request.
    Http(Box<HttpCall>),
    /// Calls a tool of an MCP server.
    Mcp(Box<McpCall>),
    /// Nothing to evaluate, as for a fork or a wait.
    Nothing,
}

impl Task {
    /// Whether it acts outside its session. A step of a `geo` session then waits until another region has its history.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        match self {
            Self::Agent(_) | Self::External(_) | Self::Memory(_) | Self::Http(_) | Self::Mcp(_) => true,
            Self::Value(_)
            | Self::Template(_)
            | Self::Branch(_)
            | Self::Map(_)
            | Self::Batches { .. }
            | Self::Loop(_)
            | Self::Child { .. }
            | Self::Nothing => false,
        }
    }
}

/// The texts in the value of a [`Task::Template`], to be replaced by what they render to.
#[must_use]
pub fn texts_of(value: &mut serde_json::Value) -> Vec<&mut String> {
    match value {
        serde_json::Value::String(text) => vec![text],
        serde_json::Value::Array(items) => items.iter_mut().flat_map(texts_of).collect(),
        serde_json::Value::Object(fields) => fields.values_mut().flat_map(texts_of).collect(),
        _ => Vec::new(),
    }
}

/// The items of a [`Task::Batches`], from those of its expression. All are JSON texts.
#[must_use]
pub fn batches(items: &[String], size: u16) -> Vec<String> {
    items.chunks(usize::from(size.max(1))).map(|batch| format!("[{}]", batch.join(","))).collect()
}

/// A request to a model.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Agent {
    /// Selects the fallback chain of providers.
    pub role: String,
    /// The template of the system message; empty for none.
    #[serde(default)]
    pub system: String,
    /// The template of the user message; empty if the earlier messages end with one.
    pub prompt: String,
    /// The expression for the earlier messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<String>,
    /// The expression for the files that come with the prompt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The expression for a client's own request, which then stands for the texts, the tools and the parameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// How much the model reasons, such as `low`; `None` if the node's configuration decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effort: Option<String>,
    /// Whether its requests and the model's reasoning must not be stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_transcript: bool,
    /// Set if it takes part in the conversation of its session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversation: Option<crate::ConversationSettings>,
    /// The required format of the answer.
    #[serde(default)]
    pub output: Format,
    /// Maximum number of output tokens; 0 for the provider's default.
    #[serde(default)]
    pub max_tokens: u32,
    /// The sampling temperature; `None` for the provider's default.
    #[serde(default)]
    pub temperature: Option<f64>,
    /// Whether an earlier answer to the same request may be used; `None` if the node's configuration decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheUse>,
    /// The tools that the model may call, in the order of the node's blocks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tools: Vec<Tool>,
    /// Maximum number of tool calls in all turns together; `None` if only the number of turns bounds it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_max: Option<u32>,
}

/// Whether an earlier answer may be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheUse {
    /// It may not.
    Never,
    /// It may, up to the configured age.
    Allowed,
    /// It may, up to this age in milliseconds.
    UpToMs(u64),
}

/// A tool, as it is described to the model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tool {
    /// Its name.
    pub name: String,
    /// What it does.
    pub description: String,
    /// The JSON Schema of its arguments, which are an object.
    pub arguments: serde_json::Value,
    /// Whether a call gets the result of an earlier one with the same arguments. The model is not told.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reuse: bool,
    /// For a tool of an MCP server: what replaces its description and arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listing: Option<Listing>,
}

impl Tool {
    /// Whether it may be a workflow that is to supply its description or, for null, the schema of its arguments.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.description.is_empty() || self.arguments.is_null()
    }
}

/// A use of agent memory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Memory {
    /// The template of the namespace's name.
    pub namespace: String,
    /// What to do there.
    pub operation: MemoryOperation,
}

/// What a step does with agent memory. All texts are templates unless noted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemoryOperation {
    /// Writes a record.
    Write {
        /// Its content.
        content: String,
        /// Its key; without one, the step gets a key of its own.
        key: Option<String>,
        /// The expression of its metadata.
        metadata: Option<String>,
        /// What decides how long it is kept.
        life: MemoryLife,
        /// Template of its time to live, if that is not fixed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl: Option<String>,
    },
    /// Reads the record with this key.
    Read(String),
    /// Finds the records that match a text best.
    Search {
        /// The text.
        text: String,
        /// How the keys of the records begin.
        prefix: String,
        /// What the search is about. Its words count a little.
        #[serde(default)]
        context: String,
        /// The expression of the metadata that the records must have.
        #[serde(default)]
        metadata: Option<String>,
        /// Maximum number of records. This and the following are by default as the namespace has them.
        limit: Option<u16>,
        /// Minimum score, from 0 to 1.
        min_score: Option<f64>,
        /// Time in which a record loses half of what its youth adds to its score, in milliseconds.
        #[serde(default)]
        half_life_ms: Option<u64>,
    },
    /// Deletes the record with this key.
    Delete(String),
}

/// What decides how long a memory record is kept, beside the settings of its namespace.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryLife {
    /// Its importance, from 0 to 1. Prolongs its life by up to twice.
    pub importance: f64,
    /// Why it matters. Multiplies its life.
    pub reason: Option<MemoryReason>,
    /// Whether its life begins from the namespace's long term instead of the short one; by default, if its importance
    /// is at least 0.7.
    pub long_term: Option<bool>,
    /// Maximum life in milliseconds; 0 for no limit beyond the namespace's.
    pub ttl_ms: u64,
}

/// Why a memory record matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemoryReason {
    /// A person corrected an answer.
    UserCorrection,
    /// A person liked an answer.
    PositiveFeedback,
    /// An answer was successful.
    SuccessfulAnswer,
    /// Nothing special.
    RoutineQuery,
}

impl MemoryLife {
    /// The record with this life.
    #[must_use]
    pub fn record(self, key: String, content: String, metadata: machine::Value) -> machine::NewMemory {
        let weight = match self.reason {
            Some(MemoryReason::UserCorrection) => 3_000,
            Some(MemoryReason::PositiveFeedback) => 2_000,
            Some(MemoryReason::SuccessfulAnswer) => 1_500,
            Some(MemoryReason::RoutineQuery) => 800,
            None => 1_000,
        };
        let importance = self.importance.clamp(0.0, 1.0);
        machine::NewMemory {
            key,
            content,
            metadata,
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 1,000")]
            importance: (importance * 1_000.0).round() as u16,
            weight,
            long_term: self.long_term.unwrap_or(importance >= 0.7),
            ttl_ms: self.ttl_ms,
            expires_at: None,
            if_version: None,
        }
    }
}

/// The required format of an answer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Any text: the output is a JSON string.
    #[default]
    Text,
    /// Text, without a Markdown code fence that encloses all of it.
    Code,
    /// Any JSON.
    Json,
    /// JSON that satisfies a JSON Schema.
    Schema(serde_json::Value),
    /// The answer to a client's chat completion: `content`, `tool_calls` and `finish_reason`.
    Message,
    /// The answer to a client's request for embeddings: a list of vectors in base64.
    Vectors,
}
