//! Agents that pass a client's own request on to a model: a chat completion, or texts to embed.

use std::pin::pin;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use machine::{Failure, FailureClass, Pause, Read as _, Report, Resolution};
use offload::offload;
use providers::{
    Caller, Completion, InvalidParameter, Link, MALFORMED_OUTPUT, Request, Tool, UNSUPPORTED_PARAMETER,
};
use serde_json::{Value, json};
use tokio::time::Instant;
use workflow::{Agent, Format};

use super::agent::parse;
use crate::{
    permits::Permit,
    work::{Job, completed},
};

/// What the answer to a client's request has to satisfy.
pub(super) struct Promises {
    is_json: bool,
    schema: Option<Value>,
    strict_tools: Vec<Tool>,
}

impl Promises {
    pub(super) fn of(request: &Request) -> Option<Box<Self>> {
        let names = &request.relay.as_ref()?.strict_tools;
        let strict_tools = request.tools.iter().filter(|tool| names.contains(&tool.name)).cloned().collect();
        Some(Box::new(Self { is_json: request.json, schema: request.schema.clone(), strict_tools }))
    }
}

impl Job {
    /// The request that an expression stands for; `None` if it is no longer needed. Texts to embed are its files.
    pub(super) async fn relayed(
        &self,
        expression: &str,
        format: &Format,
    ) -> Result<Option<Request>, Failure> {
        let stored = self.read(|rows| Ok(rows.values.stored(self.work.step.scope, expression)))?.flatten();
        let json = match stored {
            Some(stored) => self.content(stored).await?,
            None => self.json(expression).await?.map(|(json, _slot)| json),
        };
        let Some(json) = json else { return Ok(None) };
        let body = crate::texts::parse(&json).map_err(|reason| permanent("invalid_request", reason))?;
        let request = offload(json.len(), || match format {
            Format::Vectors => providers::parse_texts(body).map(|texts| Request {
                files: texts.into_iter().map(providers::Content::Text).collect(),
                ..Request::default()
            }),
            _ => providers::parse_chat(body),
        });
        request.map(Some).map_err(|error: InvalidParameter| {
            permanent(
                if error.is_unsupported { UNSUPPORTED_PARAMETER } else { "invalid_request" },
                error.to_string(),
            )
        })
    }

    /// Checks an answer, and turns it into the message that the client gets.
    pub(super) async fn resolve_message(
        &self,
        promises: &Promises,
        completion: &Completion,
    ) -> Result<Resolution, Failure> {
        let malformed = |reason: String| Failure::new(FailureClass::Transient, MALFORMED_OUTPUT, reason);
        let Some(turn) = &completion.tool_calls else {
            let mut content = completion.text.clone();
            if promises.is_json && !completion.is_cut {
                let value = parse(&content).map_err(malformed)?;
                if let Some(schema) = &promises.schema {
                    self.evaluation().schema(schema, &value).await?;
                }
                content = value.to_string();
            }
            let finish_reason = if completion.is_cut { "length" } else { "stop" };
            return completed(json!({"content": content, "finish_reason": finish_reason}).to_string().into());
        };
        let mut calls = Vec::with_capacity(turn.calls.len());
        for (index, call) in turn.calls.iter().enumerate() {
            if let Some(tool) = promises.strict_tools.iter().find(|tool| tool.name == call.tool) {
                self.check_arguments(call, &tool.arguments).await?;
            }
            // Some vendors give no ids, and an answer from the cache has those of another call.
            let work = format!("{}/{}/{index}", self.work.session, self.work.step);
            let id = format!("call_{:032x}", machine::hash(&[&work]));
            let function = json!({"name": call.tool, "arguments": call.arguments});
            calls.push(json!({"id": id, "type": "function", "function": function}));
        }
        let content = Some(&turn.text).filter(|text| !text.is_empty());
        completed(
            json!({"content": content, "tool_calls": calls, "finish_reason": "tool_calls"})
                .to_string()
                .into(),
        )
    }

    /// The node's model of embeddings.
    pub(super) fn embedding_link(&self) -> Option<Link> {
        let (provider, model) = self.context.services.memory.embedding_model()?.split_once('/')?;
        Some(Link { provider: provider.into(), model: model.into() })
    }

    /// Asks the node's model of embeddings. The output has each vector as the base64 of its little-endian floats.
    pub(super) async fn embed(
        &self,
        agent: &Agent,
        request: Request,
        caller: Caller<'_>,
        permit: &mut Permit<'_>,
    ) -> (Resolution, Option<Box<Report>>) {
        let services = &self.context.services;
        let Some(link) =
            self.embedding_link().filter(|_| services.memory.embedding_model() == Some(&agent.role))
        else {
            let message = format!("`{}` is not the model that `memory.embed` names", agent.role);
            return (self.failed(permanent("no_embeddings", message)), None);
        };
        let texts = request.files.into_iter().filter_map(|file| match file {
            providers::Content::Text(text) => Some(text),
            providers::Content::File(_) => None,
        });
        let (texts, deadline) = (texts.collect::<Vec<_>>(), caller.timeout.map(|left| Instant::now() + left));
        match permit.released(pin!(services.router.embed(&link, caller, &texts, deadline))).await {
            Ok((vectors, mut report)) => {
                let encode = |vector: &Vec<f32>| {
                    STANDARD
                        .encode(vector.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>())
                };
                let len = vectors.iter().map(|vector| size_of_val(&vector[..])).sum();
                let output = offload(len, || vectors.iter().map(encode).collect::<Value>().to_string());
                report.restrict_to(&self.context.group.latest().shard());
                (
                    completed(output.into()).unwrap_or_else(|failure| self.failed(failure)),
                    Some(Box::new(report)),
                )
            }
            Err(error) => {
                let wait_ms =
                    error.retry_after.unwrap_or_default().as_millis().try_into().unwrap_or(u32::MAX);
                let failure =
                    Failure::new(error.class, error.code, services.router.redactor().redact(&error.message));
                (self.failed_with_pause(failure, Pause { wait_ms, untried: false }), None)
            }
        }
    }
}

fn permanent(code: &str, message: String) -> Failure {
    Failure::new(FailureClass::Permanent, code, message)
}
