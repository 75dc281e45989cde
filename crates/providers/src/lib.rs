//! LLM vendors behind one trait: fallback chains, circuit breakers, usage and cost; and a simulated vendor.
//!
//! A [`Router`] knows the fallback chain of each role. [`Router::ask`] tries its providers in order until one
//! answers, and reports every call, so that the step's outcome can record it. Answers can be used again for identical
//! requests.
//!
//! A call passes `cache.rs`, and then `gate.rs`, where tenants take turns and the circuit breaker decides. `dialect.rs`
//! changes a request as a vendor's refusal asks, and remembers the change. `relay/` reads a client's own request.
//!
//! A vendor that speaks a known wire format needs only configuration. A new format is a variant of [`Wire`] and a file
//! in `wire/`.
//!
//! - **Invariant:** only an answer that ended normally completes a step.
//! - **Invariant:** the class of an error comes from a status code or a structured body, never from message text.
//! - **Invariant:** a circuit does not open while the provider answers a trivial request.
//! - **Invariant:** no message from this crate contains a configured secret.
//! - **Invariant:** a call that was made has a charge, and the charges of a report add up to its usage.
//! - **Not here:** sessions.

mod answer;
mod breaker;
mod cache;
mod cloud;
mod delta;
mod dialect;
mod error;
mod estimate;
mod events;
mod gate;
mod http;
mod message;
mod prices;
mod proxy;
mod relay;
mod router;
mod settings;
mod shared_turn;
pub mod simulated;
mod slots;
mod supervisor;
mod surrogates;
mod wire;

use std::{future::Future, pin::Pin, time::Duration};

use headroom::Intake;
use machine::FailureClass;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use breaker::{Breaker, BreakerOptions, BreakerState};
pub use cache::{CacheOptions, CacheStatus, PendingEntry, Reuse, SharedFuture, SharedStore, SharedValue};
pub use cloud::{Azure, Bedrock, Cloud, Vertex};
pub use delta::{Delta, DeltaSink};
pub use dialect::ENCODED_BYTES_MAX;
pub use error::{blames_content, retry_after};
pub use events::{Event, EventParser, StreamError};
pub use gate::Caller;
pub use http::{HttpOptions, HttpProvider, check_body};
pub use message::{Content, File, InvalidMessage, Message, Role, parse_files, parse_messages};
pub use prices::{Billing, NO_PRICE, Price, Prices, Tariff, check_vendor};
pub use proxy::Route;
pub use relay::{InvalidParameter, Relay, UNSUPPORTED_PARAMETER, is_hint, parse_chat, parse_texts};
pub use router::{
    Answer, BatchLimits, CallObserver, FinishedCall, FinishedEmbedding, Link, Lookup, PROBE_NOTE,
    ProviderOptions, ProviderStatus, Router, RouterError, RouterOptions,
};
pub use secrets::{RedactedObject, Redactor, Secret};
pub use settings::{Effort, Header, ModelSettings, PromptCache, PromptCacheTtl, Settings, check_header};
pub use shared_turn::SharedTurn;
pub use supervisor::Supervisor;
pub use surrogates::mended_json;
pub use wire::Wire;

/// The adjustment of a call whose vendor does not stream.
pub const NO_STREAM_NOTE: &str = "stream was refused, and left out";
/// The only adjustment that names the token limit, and leaves its value alone.
pub const LIMIT_RENAMED_NOTE: &str = "max_tokens was refused, and sent as max_completion_tokens";
/// The adjustment of a call that writes the summary of a conversation.
pub const SUMMARY_NOTE: &str = "this call summarizes the exchanges that are left out";
/// How the adjustment of a call ends that lacks the first exchanges of its conversation.
pub const TRIMMED_NOTE_END: &str = " exchanges are left out";

/// The failure code of a call that was not made, because the store of its secret is unavailable. It is no attempt.
pub const SECRET_STORE_UNAVAILABLE: &str = "secret_store_unavailable";
/// How long a step waits at least after that failure.
pub const SECRET_STORE_PAUSE: Duration = Duration::from_secs(2);

/// What a node without providers says when it is asked for a model.
pub const NO_PROVIDER_ADVICE: &str = "this node has no model provider: configure `[providers]` and `[roles]`, for \
    example with `orchestra config init`; or, for made-up answers, set `simulated.enabled = true`";

/// The failure code of an answer that is not in the required form.
pub const MALFORMED_OUTPUT: &str = "malformed_output";
/// The failure code of an answer without any text.
pub const EMPTY_ANSWER: &str = "empty_answer";
/// The failure code of a request with a file that the model cannot read.
pub const UNSUPPORTED_FILE: &str = "unsupported_file";
/// What the event of a turn says if its reasoning is not kept.
pub const REASONING_TOO_LONG: &str = "the reasoning is too long to keep, and is left out of later requests";

/// A request to a provider.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Request {
    /// The name of the provider.
    pub provider: String,
    /// The model, as the provider names it.
    pub model: String,
    /// The system message; empty for none.
    pub system: String,
    /// Earlier messages, oldest first.
    pub messages: Vec<Message>,
    /// The files that come with the prompt.
    pub files: Vec<Content>,
    /// The user message. It may be empty if the earlier messages end with one.
    pub prompt: String,
    /// The tools that the model may call.
    pub tools: Vec<Tool>,
    /// Earlier turns in which the model called tools, with the results.
    pub turns: Vec<SharedTurn>,
    /// Why the model's last answer was unusable; empty if it was usable.
    pub correction: String,
    /// A JSON Schema that the answer must satisfy.
    pub schema: Option<Value>,
    /// Whether the answer must be JSON.
    pub json: bool,
    /// Maximum number of output tokens; 0 for the provider's default.
    pub max_tokens: u32,
    /// The sampling temperature.
    pub temperature: Option<f64>,
    /// How much the model reasons; `None` for what is configured for it.
    pub effort: Option<Effort>,
    /// Set if a client has written the request.
    pub relay: Option<Box<Relay>>,
    /// Identical whenever the same attempt is repeated.
    pub idempotency_key: String,
}

/// A tool that a model may call.
#[derive(Debug, Clone, PartialEq)]
pub struct Tool {
    /// Its name: letters, digits, `_` and `-`, at most 64 characters.
    pub name: String,
    /// What it does, for the model.
    pub description: String,
    /// The JSON Schema of its arguments, which are an object.
    pub arguments: Value,
}

/// A turn in which the model called tools, with the results. Its JSON form leaves out the results.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Turn {
    /// Text that the model wrote along with the calls.
    pub text: String,
    /// The calls.
    pub calls: Vec<ToolCall>,
    /// The wire format, provider and model that wrote the turn. `vendor_data` is only sent back to them.
    #[serde(rename = "by")]
    pub origin: String,
    /// Further data that the vendor wants back unchanged, such as signed reasoning.
    #[serde(rename = "besides", default, skip_serializing_if = "Value::is_null")]
    pub vendor_data: Value,
    /// The order in which the model wrote reasoning, texts and calls; empty if it is not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Part>,
    /// The correction of the request that it answered. It stays in all later requests.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub correction: String,
    /// The result of each call, in the same order.
    #[serde(skip)]
    pub results: Vec<ToolResult>,
    /// The messages between its results and the next turn. Only a client's own request has any.
    #[serde(skip)]
    pub later: Vec<Message>,
}

impl Turn {
    /// About how large it is in a request, with its results.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let calls = self.calls.iter().map(|call| call.arguments.len() + text_bytes(&call.vendor_data));
        let results = self.results.iter().map(ToolResult::billed_bytes);
        self.text.len() + text_bytes(&self.vendor_data) + calls.chain(results).sum::<usize>()
    }

    /// Its text, and a line for each call, for people to read.
    #[must_use]
    pub fn as_written(&self) -> String {
        let calls = self.calls.iter().map(|call| format!("{}({})", call.tool, call.arguments));
        let text = Some(self.text.clone()).filter(|text| !text.is_empty());
        text.into_iter().chain(calls).collect::<Vec<_>>().join("\n")
    }

    /// The turn without reasoning and signatures.
    #[must_use]
    pub fn without_reasoning(&self) -> Self {
        let mut turn = Self { vendor_data: Value::Null, ..self.clone() };
        turn.calls.iter_mut().for_each(|call| call.vendor_data = Value::Null);
        turn.parts.retain(|part| *part != Part::Reasoning);
        for part in &mut turn.parts {
            if let Part::Text { signature, .. } = part {
                *signature = None;
            }
        }
        turn
    }
}

/// The size of the strings in a value.
fn text_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(text_bytes).sum(),
        Value::Object(fields) => fields.values().map(text_bytes).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

/// A part of a turn. Its content is in the other fields of the turn.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// The next block of reasoning in the vendor data.
    Reasoning,
    /// The next piece of the text.
    Text {
        /// Its length.
        bytes: usize,
        /// Whether it is commentary or the answer, as the vendor names that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        phase: Option<String>,
        /// The vendor's signature of the reasoning that led to it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        signature: Option<String>,
    },
    /// The next call.
    Call,
}

/// A tool call by a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ToolCall {
    /// The vendor's id of the call; empty if it has none.
    pub id: String,
    /// The name of the tool.
    pub tool: String,
    /// The arguments as the model wrote them. They should be JSON, but are not checked.
    pub arguments: String,
    /// Like [`Turn::vendor_data`].
    #[serde(rename = "besides", default, skip_serializing_if = "Value::is_null")]
    pub vendor_data: Value,
}

/// The result of a tool call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ToolResult {
    /// The text for the model, up to the first file.
    pub text: String,
    /// Pictures and PDFs, and the texts between and after them. A model that cannot read a file gets a note instead.
    pub rest: Vec<Content>,
    /// Whether the call failed.
    pub failed: bool,
}

impl ToolResult {
    /// The size of a text that has about as many tokens.
    #[must_use]
    pub fn billed_bytes(&self) -> usize {
        self.text.len() + self.rest.iter().map(Content::billed_bytes).sum::<usize>()
    }
}

/// A provider's answer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Completion {
    /// The text; empty if the model calls tools.
    pub text: String,
    /// The tool calls that the model made instead of answering.
    pub tool_calls: Option<Turn>,
    /// The tokens it used.
    pub usage: Usage,
    /// Whether the text ends at the token limit. Only a client's own request gets such an answer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut: bool,
    /// Time from the request to the first chunk; `None` if the answer was not streamed.
    #[serde(skip)]
    pub first_chunk: Option<Duration>,
    /// What was left out of the request or the answer, or moved into the prompt.
    #[serde(skip)]
    pub adjustments: Vec<String>,
}

/// Tokens of a call, as the provider counts them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Input tokens.
    pub tokens_in: u64,
    /// Output tokens.
    pub tokens_out: u64,
    /// Input tokens read from the provider's cache.
    pub cached: u64,
    /// Input tokens written to the provider's cache.
    pub cache_written: u64,
    /// Output tokens spent on reasoning.
    pub reasoning: u64,
    /// Whether the provider reported no usage, so that the tokens are estimated at about four bytes each.
    pub estimated: bool,
}

impl Usage {
    /// The tokens read from the cache and those written to it, as far as they fit into the input.
    pub(crate) fn cache_parts(&self) -> (u64, u64) {
        let cached = self.cached.min(self.tokens_in);
        (cached, self.cache_written.min(self.tokens_in - cached))
    }
}

/// A failed call to a provider.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct CallError {
    /// Whether a retry may succeed.
    pub class: FailureClass,
    /// A stable code, such as `rate_limited`.
    pub code: &'static str,
    /// A human-readable message.
    pub message: String,
    /// How long to wait before a retry, if the provider says so.
    pub retry_after: Option<Duration>,
    /// Whether it counts as a failure for the circuit breaker.
    pub unhealthy: bool,
    /// The tokens that the failed call used: truncated and withheld answers are billed too.
    pub usage: Option<Usage>,
    /// What else the step's event keeps of the call.
    pub details: Option<Box<CallDetails>>,
}

/// What was sent and received in a failed call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallDetails {
    /// What the model wrote, as far as it was received.
    pub answer: Option<String>,
    /// See [`Completion::adjustments`].
    pub adjustments: Vec<String>,
}

/// The vectors of texts.
#[derive(Debug, Clone, PartialEq)]
pub struct Embeddings {
    /// One for each text, in their order.
    pub vectors: Vec<Vec<f32>>,
    /// The tokens of the texts.
    pub usage: Usage,
}

/// The future of a call to a provider.
pub type CallFuture<'a> = Pin<Box<dyn Future<Output = Result<Completion, CallError>> + Send + 'a>>;

/// The future of a request for the vectors of texts.
pub type EmbedFuture<'a> = Pin<Box<dyn Future<Output = Result<Embeddings, CallError>> + Send + 'a>>;

/// A model vendor.
pub trait Provider: Send + Sync + 'static {
    /// Makes one call. The caller limits concurrency and time; dropping the future cancels the call.
    fn complete<'a>(&'a self, request: &'a Request) -> CallFuture<'a>;

    /// Like [`Provider::complete`], for a caller that cancels the call `timeout` after it first polls it. Just before
    /// that, a provider may fail with [`CallError::timeout`] and what it has received.
    fn complete_within<'a>(&'a self, request: &'a Request, timeout: Option<Duration>) -> CallFuture<'a> {
        let _ = timeout;
        self.complete(request)
    }

    /// Like [`Provider::complete_within`], and passes the pieces of the answer on as they arrive, if there are any.
    /// A large answer is read only as fast as `intake` has memory for it, and the wait does not count as its time.
    fn complete_streaming<'a>(
        &'a self,
        request: &'a Request,
        timeout: Option<Duration>,
        on_delta: Option<DeltaSink<'a>>,
        intake: Option<&'a Intake>,
    ) -> CallFuture<'a> {
        let _ = (on_delta, intake);
        self.complete_within(request, timeout)
    }

    /// Turns texts into vectors, one for each. The smaller the angle between two vectors, the more similar are their
    /// texts.
    fn embed<'a>(&'a self, model: &'a str, texts: &'a [String]) -> EmbedFuture<'a> {
        let _ = (model, texts);
        Box::pin(async { Err(CallError::permanent("no_embeddings", "the provider has no embeddings")) })
    }

    /// How many texts the model takes in one call of [`Provider::embed`].
    fn batch_limits(&self, model: &str) -> BatchLimits {
        let _ = model;
        BatchLimits::default()
    }

    /// Checks, without a call, that the model can read the files of a request.
    ///
    /// # Errors
    ///
    /// It cannot. The code is [`UNSUPPORTED_FILE`].
    fn check(&self, request: &Request) -> Result<(), CallError> {
        let _ = request;
        Ok(())
    }

    /// Whether its answers are simulated.
    fn is_simulated(&self) -> bool {
        false
    }

    /// Where its answers come from, such as a URL. Nodes share answers only from the same place.
    fn endpoint(&self) -> &str {
        ""
    }
}
