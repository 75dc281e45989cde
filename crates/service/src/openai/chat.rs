//! Chat completions.

use std::{collections::BTreeMap, sync::Arc};

use api::{ApiError, error, openai::Object};
use bytes::Bytes;
use ids::SessionId;
use machine::{SessionRow, limits};
use offload::offload;
use serde_json::{Value, json};
use workflow::{
    Declared, Format, Task,
    payload::{self, Payload},
};

use super::{
    OpenAi, Result, call::Call, models::Model, refusal, single_step, take, take_labels, take_model,
    unsupported, wrong,
};
use crate::{attended::Arrival, large_values::outline::unreadable, workflows::WorkflowRef};

/// The attempts of a call whose answer is checked. Others have one, because their clients retry.
const CHECKED_ATTEMPTS: u32 = 3;
/// Number of short messages that surely fit into the memory for decoding a request.
const SHORT_MESSAGES: usize = 100_000;
/// Parameters that are hints to a workflow, which has its own settings for its models.
const MODEL_SETTINGS: [&str; 7] = [
    "temperature",
    "top_p",
    "seed",
    "presence_penalty",
    "frequency_penalty",
    "reasoning_effort",
    "parallel_tool_calls",
];

/// A chat completion whose session has started.
#[derive(Debug)]
pub struct Chat {
    pub(super) call: Call,
    /// As the client has named it.
    pub(super) model: String,
    /// In seconds since 1970.
    pub(super) created: u64,
    /// Whether the client wants chunks.
    pub is_streamed: bool,
    /// Whether it wants the usage in a chunk of its own.
    pub(super) has_usage_chunk: bool,
    /// The step whose text is the answer, if that can be passed on while it is written.
    pub(super) writer: Option<String>,
    /// Whether the session's output is a message already.
    is_message: bool,
}

impl OpenAi {
    /// Checks a request for a chat completion, and starts its session. `len` is the size of its text.
    /// `undecoded` has the texts of the fields that would take too much memory, for which `body` has placeholders.
    pub async fn chat(
        self: &Arc<Self>,
        mut arrival: Arrival,
        (mut body, undecoded): (Object, BTreeMap<String, Bytes>),
        len: usize,
    ) -> Result<Chat> {
        let model = take_model(&mut body)?;
        let is_streamed = take(&mut body, "stream", "true or false")?.unwrap_or(false);
        let has_usage_chunk = take_stream_options(&mut body)?;
        take_labels(&mut body, &mut arrival)?;
        let found = self.model(&arrival.tenant, &model).await?;
        let (work, is_json) = match found {
            Model::Role(role) => match undecoded.iter().max_by_key(|(_, text)| text.len()) {
                Some((name, text)) => return Err(offload(len, || too_dense_for_role(name, text)).into()),
                None => offload(len, || direct(&role, body))?,
            },
            Model::Workflow(name, declared) => {
                ((WorkflowRef::Name(name), offload(len, || large_input(&declared, body, &undecoded))?), false)
            }
        };
        let chat = Chat::new(Call::start(self, arrival, work).await?, Some(model))?;
        // JSON is held back until it has been checked, as a stream cannot take anything back.
        let writer = if is_json { None } else { chat.writer };
        Ok(Chat { is_streamed, has_usage_chunk, writer, ..chat })
    }
}

impl Chat {
    /// The chat of a session, as a whole. Without `model`, that is the role or the workflow which the session runs.
    pub(super) fn new(call: Call, model: Option<String>) -> Result<Self> {
        let (row, definition) = call.session.read()?;
        let last = definition.blocks.first().and_then(|block| block.nodes.last());
        let agent = last.and_then(|node| match &call.openai.specs.get(&definition, *node).ok()?.task {
            Task::Agent(agent) if agent.tools.is_empty() => {
                let name = definition.nodes.get(usize::from(*node))?.name.clone();
                matches!(agent.output, Format::Text | Format::Message)
                    .then(|| (name, (agent.output == Format::Message).then(|| agent.role.clone())))
            }
            _ => None,
        });
        // Only an agent that passes a request on has a message as its output.
        let (writer, relayed_to) = agent.map_or((None, None), |(name, role)| (Some(name), role));
        let is_message = relayed_to.is_some();
        Ok(Self {
            call,
            model: model.or(relayed_to).unwrap_or_else(|| format!("workflow:{}", row.workflow)),
            created: row.created_at.as_millis() / 1_000,
            is_streamed: false,
            has_usage_chunk: false,
            writer,
            is_message,
        })
    }

    /// The id of its session.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.call.session.id
    }

    /// Waits for the whole answer.
    pub async fn completion(mut self) -> Result<Value> {
        let row = self.call.completed().await?;
        let (mut message, finish_reason) = self.message()?;
        (message["role"], message["refusal"]) = ("assistant".into(), Value::Null);
        let mut choice = json!({"index": 0, "logprobs": null, "finish_reason": finish_reason});
        choice["message"] = message;
        self.with_usage(self.envelope("chat.completion", vec![choice]), &row)
    }

    /// The `content` and `tool_calls` of the completed session, and its finish reason.
    pub(super) fn message(&self) -> Result<(Value, Value)> {
        let text = self.call.session.output_text(limits::LARGE_VALUE_BYTES_MAX)?;
        let output = if self.is_message || text.trim_ascii_start().starts_with(b"\"") {
            self.call.session.parse_output(&text)?
        } else {
            // The content is its text, so it is not parsed, which may take a hundred times the memory.
            String::from_utf8(text).map_err(unreadable)?.into()
        };
        let mut message = match output {
            message @ Value::Object(_) if self.is_message => message,
            text @ Value::String(_) => json!({"content": text}),
            other => json!({"content": other.to_string()}),
        };
        // As in the stream of the session, with which it has to agree.
        if let Value::String(content) = &mut message["content"] {
            *content = self.call.openai.providers.redactor().redact(content);
        }
        let reason = message.as_object_mut().and_then(|message| message.shift_remove("finish_reason"));
        Ok((message, reason.unwrap_or_else(|| "stop".into())))
    }

    pub(super) fn envelope(&self, object: &str, choices: Vec<Value>) -> Value {
        let mut envelope = json!({"id": self.id().to_string(), "object": object, "created": self.created,
            "model": self.model});
        envelope["choices"] = choices.into();
        envelope
    }

    pub(super) fn with_usage(&self, mut envelope: Value, row: &SessionRow) -> Result<Value> {
        (envelope["usage"], envelope["orchestra"]) = self.call.usage(row)?;
        Ok(envelope)
    }
}

/// Returns whether the client asks for a chunk with the usage.
fn take_stream_options(body: &mut Object) -> Result<bool> {
    let Some(mut options) = take::<Object>(body, "stream_options", "an object")? else { return Ok(false) };
    // A hint: it pads chunks, to hide their lengths.
    options.shift_remove("include_obfuscation");
    let has_usage = take(&mut options, "include_usage", "true or false")?.unwrap_or(false);
    match options.iter().find(|(_, value)| !matches!(value, Value::Null | Value::Bool(false))) {
        Some((name, _)) => Err(unsupported(&format!("stream_options.{name}"))),
        None => Ok(has_usage),
    }
}

/// The workflow and input of a call of a role, and whether its answer is JSON.
fn direct(role: &str, mut body: Object) -> Result<((WorkflowRef, Payload), bool)> {
    let is_kept = take(&mut body, "store", "true or false")?.unwrap_or(true);
    let body = Value::Object(body);
    // The leader reads it again. A mistake found here costs no session, and is named as a parameter.
    let request = providers::parse_chat(body.clone()).map_err(refusal)?;
    let is_checked = request.json || request.relay.is_some_and(|relay| !relay.strict_tools.is_empty());
    let attempts = if is_checked { CHECKED_ATTEMPTS } else { 1 };
    Ok((
        (single_step("chat", &json!({"role": role, "request": "input"}), attempts, is_kept), body.into()),
        request.json,
    ))
}

/// Refuses the call of a role, whose whole request has to be decoded, for its largest field.
fn too_dense_for_role(name: &str, text: &[u8]) -> ApiError {
    if name != "messages" {
        return too_dense(name);
    }
    let (count, limit) = (payload::elements(text).count(), workflow::footprint::BYTES_MAX >> 20);
    let detail = format!(
        "messages: these {count} are too many, or have too many parts. A call of a model role takes about \
         {SHORT_MESSAGES} short messages, and fewer long ones ({limit} MiB once decoded): join them, or send fewer"
    );
    ApiError::new(error::TOO_LARGE, detail)
}

fn too_dense(name: &str) -> ApiError {
    let limit = workflow::footprint::BYTES_MAX >> 20;
    let detail = format!(
        "{name}: it has to be decoded, and the request has too many JSON elements for the limit on that \
         ({limit} MiB of memory, and at most 1 MiB plus 99 times its size): send fewer elements, or send the data as \
         text in one message"
    );
    ApiError::new(error::TOO_LARGE, detail)
}

/// The input of a workflow, into which the undecoded fields are copied as they are.
fn large_input(
    declared: &Declared,
    mut body: Object,
    undecoded: &BTreeMap<String, Bytes>,
) -> Result<Payload> {
    if undecoded.is_empty() {
        return input(declared, body).map(Payload::from);
    }
    if let Some(messages) = undecoded.get("messages") {
        // Only the last one is looked at, and whether it is the only one.
        let (count, last) =
            payload::elements(messages).fold((0_usize, 0..0), |(count, _), last| (count + 1, last));
        workflow::footprint::check(&messages[last.clone()]).map_err(|_| too_dense("the last message"))?;
        let last = serde_json::from_slice(&messages[last]).unwrap_or(Value::Null);
        body.insert("messages".to_owned(), vec![last; count.min(2)].into());
    }
    let (input, mut text) = (input(declared, body)?, vec![b'{']);
    for (index, (name, value)) in input.as_object().into_iter().flatten().enumerate() {
        text.extend(format!("{}{}:", if index == 0 { "" } else { "," }, json!(name)).into_bytes());
        match undecoded.get(name) {
            Some(large) => text.extend_from_slice(large),
            None => text.extend(value.to_string().into_bytes()),
        }
    }
    text.push(b'}');
    Ok(Payload::read(text.into()).map_err(|error| ApiError::from_json("body", &error))?)
}

/// The input of a workflow. Each parameter is the input of the same name. The text of the last message is the input
/// `prompt`, or, without an input `messages`, the only required one that is missing.
fn input(declared: &Declared, mut body: Object) -> Result<Value> {
    let schema = declared.inputs.schema();
    let declares = |name: &str| schema["properties"].get(name).is_some();
    let is_hint =
        |name: &str, value: &Value| MODEL_SETTINGS.contains(&name) || providers::is_hint(name, value);
    body.retain(|name, value| !value.is_null() && (declares(name) || !is_hint(name, value)));
    let Some(required) = schema["required"].as_array() else {
        // It declares no inputs, so nothing says that it reads any other parameter.
        if let Some(name) = body.keys().find(|name| *name != "messages") {
            return Err(unsupported(name));
        }
        body.insert("prompt".to_owned(), last_text(&body, true)?.into());
        return Ok(body.into());
    };
    let missing: Vec<&str> =
        required.iter().filter_map(Value::as_str).filter(|name| !body.contains_key(*name)).collect();
    let prompt = match missing[..] {
        _ if declares("prompt") => Some("prompt"),
        [only] if !declares("messages") => Some(only),
        _ => None,
    };
    if let Some(name) = prompt.filter(|name| !body.contains_key(*name)) {
        body.insert(name.to_owned(), last_text(&body, declares("messages"))?.into());
        if !declares("messages") {
            body.shift_remove("messages");
        }
    }
    match body.keys().find(|name| !declares(name)) {
        Some(name) => Err(unsupported(name)),
        None => Ok(body.into()),
    }
}

/// The text of the last message. Unless the workflow also gets the messages, they must have nothing else.
fn last_text(body: &Object, gets_messages: bool) -> Result<String> {
    let messages = body.get("messages").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let Some(last) = messages.last().filter(|last| last["role"] == "user") else {
        return Err(wrong("messages", "a list that ends with a message of the user"));
    };
    let parts = last["content"].as_array().map(Vec::as_slice).unwrap_or_default();
    let texts: Vec<&str> =
        parts.iter().map(|part| &part["text"]).chain([&last["content"]]).filter_map(Value::as_str).collect();
    if !gets_messages && (messages.len() > 1 || texts.len() != parts.len().max(1)) {
        return Err(wrong(
            "messages",
            "a single message with text, because the workflow has no input `messages`",
        ));
    }
    Ok(texts.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stated_number_of_short_messages_is_decoded_and_more_are_counted() {
        let messages =
            |count| format!("[{}]", vec![r#"{"role":"assistant","content":"Hello there"}"#; count].join(","));
        assert!(workflow::footprint::check(messages(SHORT_MESSAGES).as_bytes()).is_ok());
        let many = messages(120_000);
        assert!(workflow::footprint::check(many.as_bytes()).is_err());
        let detail = too_dense_for_role("messages", many.as_bytes()).problem().detail;
        assert!(detail.contains("these 120000") && detail.contains("about 100000"), "{detail}");
    }
}
