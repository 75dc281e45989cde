//! Agents that pass a client's own request on to a model, and the model's answer back to the client.

use machine::{Failure, Resolution};
use offload::offload;
use providers::{Completion, InvalidParameter, Request, Tool, UNSUPPORTED_PARAMETER};
use serde_json::{Value, json};

use super::validation;
use crate::{
    job::Job,
    outcome::{completed, permanent},
    texts,
};

/// What the answer to a client's request has to satisfy.
pub(super) struct AnswerConstraints {
    is_json: bool,
    schema: Option<Value>,
    strict_tools: Vec<Tool>,
    /// Not every vendor can be told to make only one call. The model makes the others again in its next answer.
    calls_max: usize,
}

impl AnswerConstraints {
    pub(super) fn from_request(request: &Request) -> Self {
        let is_strict = |tool: &&Tool| {
            request.relay.as_ref().is_some_and(|relay| relay.strict_tools.contains(&tool.name))
        };
        let strict_tools = request.tools.iter().filter(is_strict).cloned().collect();
        let is_serial = request.relay.as_ref().is_some_and(|relay| relay.is_serial);
        let calls_max = if is_serial { 1 } else { usize::MAX };
        Self { is_json: request.json, schema: request.schema.clone(), strict_tools, calls_max }
    }
}

/// The request that an expression stands for, as `parse` reads it; `None` if it is no longer needed.
pub(super) async fn request(
    job: &Job,
    expression: &str,
    parse: fn(Value) -> Result<Request, InvalidParameter>,
) -> Result<Option<Request>, Failure> {
    let stored = job.read(|rows| Ok(rows.values.stored(job.work.step.scope, expression)))?.flatten();
    let Some(json) = texts::value(job, expression, stored).await? else { return Ok(None) };
    if !texts::hold_structure(job, &json) {
        return Ok(None);
    }
    let body = texts::parse(&json).map_err(|reason| permanent("invalid_request", reason))?;
    let request = offload(json.len(), || parse(body));
    request.map(Some).map_err(|error| {
        permanent(
            if error.is_unsupported { UNSUPPORTED_PARAMETER } else { "invalid_request" },
            error.to_string(),
        )
    })
}

/// Checks an answer, and turns it into the message that the client gets.
pub(super) async fn message(
    job: &Job,
    constraints: &AnswerConstraints,
    completion: &Completion,
) -> Result<Resolution, Failure> {
    let Some(turn) = &completion.tool_calls else {
        let mut content = completion.text.clone();
        if constraints.is_json && !completion.is_cut {
            let value = validation::parse(&content)?;
            if let Some(schema) = &constraints.schema {
                job.evaluation().schema(schema, &value).await?;
            }
            content = value.to_string();
        }
        let finish_reason = if completion.is_cut { "length" } else { "stop" };
        return completed(json!({"content": content, "finish_reason": finish_reason}).to_string().into());
    };
    let mut calls = Vec::with_capacity(turn.calls.len());
    for (index, call) in turn.calls.iter().take(constraints.calls_max).enumerate() {
        if let Some(tool) = constraints.strict_tools.iter().find(|tool| tool.name == call.tool) {
            validation::check_arguments(job, call, &tool.arguments).await?;
        }
        // Some vendors give no ids, and an answer from the cache has those of another call.
        let work = format!("{}/{}/{index}", job.work.session, job.work.step);
        let id = format!("call_{:032x}", machine::hash(&[&work]));
        let function = json!({"name": call.tool, "arguments": call.arguments});
        calls.push(json!({"id": id, "type": "function", "function": function}));
    }
    let content = Some(&turn.text).filter(|text| !text.is_empty());
    completed(
        json!({"content": content, "tool_calls": calls, "finish_reason": "tool_calls"}).to_string().into(),
    )
}
