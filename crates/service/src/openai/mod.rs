//! The OpenAI-compatible endpoint. Each call is a session: of an exposed workflow, or of one with a single agent that
//! passes the request on. So a plain call costs two commits, its start and its answer.
//!
//! - **Invariant:** a parameter that decides what an answer means has its effect, or the request is refused.
//! - **Invariant:** a stream that ends well has sent the committed answer.

mod call;
mod chat;
mod chunks;
mod embeddings;
mod models;
mod responses;

use std::sync::Arc;

use api::{
    ApiError, error,
    openai::{Error, Object},
};
use machine::limits::NAME_BYTES_MAX;
use providers::InvalidParameter;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use workflow::SpecCache;

pub use self::{
    chat::Chat,
    embeddings::Embeddings,
    responses::{Access, PendingResponse},
};
use crate::{
    attended::{Arrival, AttendedSessions},
    shards::Shards,
    streams::Streams,
    workflows::{WorkflowRef, Workflows},
};

type Result<T> = std::result::Result<T, Error>;

/// How long a session is kept whose content nobody wants to read again. A retry with its key finds it for that long.
const SHORT_RETENTION: &str = "10m";
/// The parameters that become labels of the same name.
const USER_LABELS: [&str; 2] = ["user", "safety_identifier"];

/// Answers chat completions, responses and embeddings, and lists models.
pub struct OpenAi {
    pub(crate) shards: Shards,
    pub(crate) attended: Arc<AttendedSessions>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) workflows: Arc<Workflows>,
    pub(crate) providers: Arc<providers::Router>,
    pub(crate) specs: Arc<SpecCache>,
    /// `provider/model`, if one is configured.
    pub(crate) embedding_model: Option<String>,
}

impl std::fmt::Debug for OpenAi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenAi").finish_non_exhaustive()
    }
}

/// The workflow of a call that goes straight to a model. It has the name of its only step.
fn single_step(name: &str, agent: &Value, attempts: u32, is_kept: bool) -> WorkflowRef {
    let retry = json!({"max_attempts": attempts, "delay": "100ms"});
    let mut workflow = json!({"name": name, "steps": [{"id": name, "agent": agent, "retry": retry}]});
    if !is_kept {
        workflow["retention"] = SHORT_RETENTION.into();
    }
    WorkflowRef::Source(workflow.to_string())
}

/// Takes a parameter out of a request.
fn take<T: DeserializeOwned>(body: &mut Object, name: &str, expected: &str) -> Result<Option<T>> {
    serde_json::from_value(body.shift_remove(name).unwrap_or_default()).map_err(|_| wrong(name, expected))
}

fn take_model(body: &mut Object) -> Result<String> {
    let expected = "one of the names that GET /v1/models lists";
    take(body, "model", expected)?.ok_or_else(|| wrong("model", expected))
}

/// Turns what a client says about a call into labels of its session.
fn take_labels(body: &mut Object, arrival: &mut Arrival) -> Result<()> {
    arrival.labels = take(body, "metadata", "an object of strings")?.unwrap_or_default();
    for name in USER_LABELS {
        arrival.labels.extend(take(body, name, "a string")?.map(|value| (name.to_owned(), value)));
    }
    // OpenAI takes longer ones, and they change no answer.
    arrival.labels.retain(|key, value| key.len().max(value.len()) <= NAME_BYTES_MAX);
    Ok(())
}

fn wrong(name: &str, expected: &str) -> Error {
    refusal(InvalidParameter {
        path: name.into(),
        reason: format!("expected {expected}"),
        is_unsupported: false,
    })
}

fn unsupported(name: &str) -> Error {
    refusal(InvalidParameter::unsupported(name))
}

fn refusal(parameter: InvalidParameter) -> Error {
    let code = if parameter.is_unsupported { error::UNSUPPORTED_PARAMETER } else { error::INVALID_REQUEST };
    let error = ApiError::new(code, parameter.to_string());
    Error { param: Some(parameter.path), ..error.into() }
}
