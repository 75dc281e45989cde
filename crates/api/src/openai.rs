//! The OpenAI-compatible endpoint. OpenAI defines its requests and responses, so only its errors have types here.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::{
    endpoint::{Describe, Endpoint},
    error::ApiError,
    operations::Operation,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&CHAT, &EMBED, &MODELS, &MODEL];

/// A request or a response in OpenAI's format.
pub type Object = Map<String, Value>;

/// Answers a chat.
pub const CHAT: Endpoint<(), Object, Object> = Endpoint::new(Operation::CreateChatCompletion, |doc| {
    doc.summary("Answer a chat with a role, a model or a workflow, as OpenAI's chat completions do")
        .description(
            "Each call is a session. Accepted are `model`, `messages`, `max_tokens`, `max_completion_tokens`, \
             `temperature`, `reasoning_effort`, `top_p`, `stop`, `seed`, `presence_penalty`, `frequency_penalty`, \
             `tools`, `tool_choice`, `parallel_tool_calls`, `response_format`, `stream`, \
             `stream_options.include_usage`, `user`, `safety_identifier`, `metadata` and `store`. Others are \
             not supported, and are refused unless they ask for what happens anyway.",
        )
        .idempotency_key()
        .response::<Object>(200, "The completion, or its chunks")
        .media::<String>(200, "text/event-stream")
        .errors::<ErrorBody>();
});

/// Turns texts into vectors.
pub const EMBED: Endpoint<(), Object, Object> = Endpoint::new(Operation::CreateEmbeddings, |doc| {
    doc.summary("Turn texts into vectors, as OpenAI's embeddings do")
        .description("It takes texts, not token numbers.")
        .idempotency_key()
        .errors::<ErrorBody>();
});

/// Lists the names that `model` may have.
pub const MODELS: Endpoint<(), (), Object> = Endpoint::new(Operation::ListModels, |doc| {
    doc.summary("List the roles, models and exposed workflows, as OpenAI lists models").errors::<ErrorBody>();
});

/// Looks one of those names up.
pub const MODEL: Endpoint<(), (), Object> = Endpoint::new(Operation::GetModel, |doc| {
    doc.summary("Get a role, a model or an exposed workflow, as OpenAI describes a model")
        .errors::<ErrorBody>();
});

/// Whether errors at this path have OpenAI's shape.
#[must_use]
pub fn has_path(path: &str) -> bool {
    [CHAT.route().path, EMBED.route().path].contains(&path) || path.starts_with(MODELS.route().path)
}

/// An error of this endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// Its status, its message, and when to retry.
    pub error: ApiError,
    /// The code of the session's failure, which is more exact than that of the API.
    pub code: Option<String>,
    /// The parameter that is wrong.
    pub param: Option<String>,
    /// Whether clients must not retry by themselves, whatever the status.
    pub is_final: bool,
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        Self { error, code: None, param: None, is_final: false }
    }
}

impl Error {
    /// The error as the body of a response, or as the last chunk of a stream.
    #[must_use]
    pub fn body(&self) -> ErrorBody {
        let code = self.code.as_deref().unwrap_or(self.error.code.name);
        let kind = match self.error.code.status {
            401 => "authentication_error",
            402 => "insufficient_quota",
            403 => "permission_error",
            429 => "rate_limit_error",
            500.. => "server_error",
            _ => "invalid_request_error",
        };
        // Clients shorten their history when they see OpenAI's name for it.
        let code = if code == "context_exceeded" { "context_length_exceeded" } else { code }.to_owned();
        ErrorBody {
            error: ErrorFields { message: self.error.detail.clone(), kind, param: self.param.clone(), code },
        }
    }
}

/// An error in OpenAI's shape.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "OpenAiError")]
pub struct ErrorBody {
    /// The error.
    error: ErrorFields,
}

#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(inline)]
struct ErrorFields {
    /// What is wrong, for people.
    message: String,
    /// The class of the error, as OpenAI names it.
    #[serde(rename = "type")]
    kind: &'static str,
    /// The parameter that is wrong.
    param: Option<String>,
    /// The stable code of the error, or of the session's failure.
    code: String,
}
