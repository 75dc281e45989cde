//! The OpenAI-compatible endpoint. OpenAI defines its requests and responses, so only its errors have types here.

use ids::SessionId;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};
use workflow::payload::{elements, field};

use crate::{
    endpoint::{Describe, Endpoint},
    error::ApiError,
    json_rpc::text,
    operations::Operation,
};

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&CHAT, &RESPOND, &RESPONSE, &EMBED, &MODELS, &MODEL];

/// A request or a response in OpenAI's format.
pub type Object = Map<String, Value>;

/// Answers a chat.
pub const CHAT: Endpoint<(), Object, Object> = Endpoint::new(Operation::CreateChatCompletion, |doc| {
    doc.summary("Answer a chat with a role, a model or a workflow, as OpenAI's chat completions do")
        .description(
            "Each call is a session. Accepted are `model`, `messages`, `max_tokens`, `max_completion_tokens`, \
             `temperature`, `reasoning_effort`, `top_p`, `stop`, `seed`, `presence_penalty`, `frequency_penalty`, \
             `tools`, `tool_choice`, `parallel_tool_calls`, `response_format`, `stream`, \
             `stream_options.include_usage`, `user`, `safety_identifier`, `metadata` and `store`. Hints, such as \
             `verbosity` and `service_tier`, are passed on or left out. Others are refused, unless they ask for what \
             happens anyway.",
        )
        .idempotency_key()
        .response::<Object>(200, "The completion, or its chunks")
        .media::<String>(200, "text/event-stream")
        .errors::<ErrorBody>();
});

/// Answers a request of the Responses API.
pub const RESPOND: Endpoint<(), Object, Object> = Endpoint::new(Operation::CreateResponse, |doc| {
    doc.summary("Answer with a role, a model or a workflow, as OpenAI's Responses API does")
        .description(
            "It takes what a chat completion takes, under the names of this API. `previous_response_id` and \
             references to items also need the right `sessions.read`. Tools other than functions, `background`, \
             `conversation` and `prompt` are refused.",
        )
        .idempotency_key()
        .response::<Object>(200, "The response, or its events")
        .media::<String>(200, "text/event-stream")
        .errors::<ErrorBody>();
});

/// Reads such a response again.
pub const RESPONSE: Endpoint<(), (), Object> = Endpoint::new(Operation::GetResponse, |doc| {
    doc.summary("Get a response with its status, output and usage").errors::<ErrorBody>();
});

/// Turns texts into vectors.
pub const EMBED: Endpoint<(), Object, Object> = Endpoint::new(Operation::CreateEmbeddings, |doc| {
    doc.summary("Turn texts into vectors, as OpenAI's embeddings do")
        .description("It takes texts, or up to 300,000 token numbers in the encoding `cl100k_base`.")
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
    [CHAT.route().path, EMBED.route().path].contains(&path)
        || [MODELS.route().path, RESPOND.route().path].into_iter().any(|parent| path.starts_with(parent))
}

/// The id of an item in the output of a response. It names the session, so that a reference leads there.
#[must_use]
pub fn item_id(prefix: &str, session: SessionId, index: usize) -> String {
    format!("{prefix}_{session}_{index}")
}

/// The session that the id of an item names.
#[must_use]
pub fn session_of_item(id: &str) -> Option<SessionId> {
    id.split_once('_')?.1.rsplit_once('_')?.0.parse().ok()
}

/// Whether an item with this `type` only refers to another one. Both references and messages may lack a type.
#[must_use]
pub fn is_reference(kind: Option<&str>, has_role: bool) -> bool {
    kind.map_or(!has_role, |kind| kind == "item_reference")
}

/// The first session that a request for a response refers to. Only its region can answer the request.
#[must_use]
pub fn continued_session(body: &[u8]) -> Option<SessionId> {
    if let Some(previous) = text(body, &["previous_response_id"]) {
        return previous.parse().ok();
    }
    let input = body.get(field(body, "input")?)?;
    elements(input).find_map(|place| {
        let item = input.get(place)?;
        let session = session_of_item(&text(item, &["id"])?)?;
        is_reference(text(item, &["type"]).as_deref(), text(item, &["role"]).is_some()).then_some(session)
    })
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

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_router_finds_the_session_that_a_request_continues() {
        let session = SessionId::new(RegionId(2), ShardId(3), 4);
        let id = item_id("msg", session, 0);
        for (request, is_found) in [
            (json!({"previous_response_id": session.to_string(), "input": "a"}), true),
            (json!({"previous_response_id": null, "input": [{"id": "rs_1"}, {"id": id}]}), true),
            (json!({"input": [{"role": "user"}, {"type": "item_reference", "id": id}]}), true),
            (json!({"input": [{"role": "assistant", "id": id}, {"type": "function_call", "id": id}]}), false),
            (json!({"input": id}), false),
        ] {
            let body = format!("{request:#}");
            assert_eq!(continued_session(body.as_bytes()), is_found.then_some(session), "{request}");
            // A router reads bodies that nobody has checked.
            (0..body.len()).for_each(|len| _ = continued_session(&body.as_bytes()[..len]));
        }
    }
}
