//! Builds requests to models and turns their answers into outputs or tool calls.

use std::pin::pin;

use bytes::Bytes;
use ids::Seq;
use machine::{
    EventData, Failure, FailureClass, Feature, NodeKind, Pause, Read as _, Report, Resolution, limits,
};
use parking_lot::Mutex;
use providers::{
    Caller, Completion, Delta, EMPTY_ANSWER, MALFORMED_OUTPUT, REASONING_TOO_LONG, Request, Reuse, ToolCall,
    Turn,
};
use serde_json::Value;
use workflow::{Agent, Format};

use super::{
    conversation::Conversation,
    messages::{Given, nothing_to_answer},
    relay::Promises,
    transcript::{Reasoning, Transcript},
};
use crate::{
    permits::Permit,
    values::truncated_results,
    work::{Job, StepRows, check_len, completed},
};

/// The failure codes of unusable answers. The call is retried, and the model is told the reason.
const CORRECTED: [&str; 2] = [MALFORMED_OUTPUT, EMPTY_ANSWER];
/// Number of events before a step's last failure that are searched for an unusable answer.
const LOOKBACK: u64 = 32;

/// A request to a model, and whether an earlier answer to it may be used.
pub(crate) struct ModelRequest {
    pub(super) request: Request,
    reuse: Option<Reuse>,
    /// Whether the step fails if the model calls tools once more.
    is_last_turn: bool,
    transcript: Option<Transcript>,
    conversation: Option<Box<Conversation>>,
}

impl Job {
    /// The request to the model; `None` if it is no longer needed.
    pub(super) async fn request(&self, agent: &Agent) -> Result<Option<ModelRequest>, Failure> {
        if let Some(expression) = &agent.request {
            return self.clients_request(agent, expression).await;
        }
        let texts = [agent.prompt.as_str(), agent.system.as_str()];
        let found = self.read(|rows| {
            let reuse = self.reuse(agent, agent.temperature, rows);
            let turns = rows.values.turns(rows.row.detail)?;
            let kind = rows.definition.nodes.get(usize::from(self.work.step.node)).map(|node| &node.kind);
            let is_last_turn =
                matches!(kind, Some(NodeKind::Agent { turns_max, .. }) if turns.len() + 1 >= usize::from(*turns_max));
            Ok((self.correction(rows), turns, reuse, is_last_turn, self.transcript(agent, rows)))
        })?;
        let Some((correction, turns, reuse, is_last_turn, transcript)) = found else { return Ok(None) };
        let Some(mut rendered) = self.render(&texts).await?.map(Vec::into_iter) else { return Ok(None) };
        let (prompt, system) = (rendered.next().unwrap_or_default(), rendered.next().unwrap_or_default());
        let Some(Given { messages, files, files_json, mut transcript }) =
            self.given(agent, transcript).await?
        else {
            return Ok(None);
        };
        let schema = match &agent.output {
            Format::Schema(schema) => Some(schema.clone()),
            Format::Text | Format::Code | Format::Json | Format::Message | Format::Vectors => None,
        };
        let tool = |tool: &workflow::Tool| providers::Tool {
            name: tool.name.clone(),
            description: tool.description.clone(),
            arguments: tool.arguments.clone(),
        };
        // Every turn restarts the count of attempts, so the turn is part of the key.
        let turn = if turns.is_empty() { String::new() } else { format!("/{}", turns.len()) };
        let (session, step, attempt) = (self.work.session, self.work.step, self.work.attempt);
        let mut request = Request {
            provider: String::new(),
            model: String::new(),
            system,
            messages,
            files,
            prompt,
            tools: agent.tools.iter().map(tool).collect(),
            turns,
            correction,
            json: matches!(agent.output, Format::Json | Format::Schema(_)),
            schema,
            max_tokens: agent.max_tokens,
            temperature: agent.temperature,
            effort: agent.effort.as_deref().and_then(|name| serde_json::from_value(name.into()).ok()),
            relay: None,
            idempotency_key: format!("{session}/{step}/{attempt}{turn}"),
        };
        let mut conversation = None;
        if let Some(settings) = agent.conversation {
            let files = files_json.as_deref().unwrap_or("null");
            let Some(joined) = self.join_conversation(settings, &mut request, files)? else {
                return Ok(None);
            };
            conversation = Some(joined);
        }
        if agent.messages.is_some() && !request.ends_with_user() {
            return Err(nothing_to_answer());
        }
        if let Some(transcript) = &mut transcript {
            transcript.add_request(&request);
        }
        Ok(Some(ModelRequest { request, reuse, is_last_turn, transcript, conversation }))
    }

    /// Like [`Self::request`], for an agent that passes a client's request on. That is stored already, so it gets no
    /// transcript.
    async fn clients_request(
        &self,
        agent: &Agent,
        expression: &str,
    ) -> Result<Option<ModelRequest>, Failure> {
        let Some(mut request) = self.relayed(expression, &agent.output).await? else { return Ok(None) };
        let found =
            self.read(|rows| Ok((self.correction(rows), self.reuse(agent, request.temperature, rows))))?;
        let Some((correction, reuse)) = found else { return Ok(None) };
        request.correction = correction;
        request.idempotency_key = format!("{}/{}/{}", self.work.session, self.work.step, self.work.attempt);
        Ok(Some(ModelRequest { request, reuse, is_last_turn: false, transcript: None, conversation: None }))
    }

    /// Why the model's last answer was unusable, even if other failures followed; empty if it was usable.
    fn correction(&self, rows: &StepRows<'_>) -> String {
        let Some(last) = rows.row.failed else { return String::new() };
        let seqs = (last.0.saturating_sub(LOOKBACK)..=last.0).rev().map(Seq);
        let events = seqs.filter_map(|seq| rows.view.event(self.work.session, seq));
        for event in events.filter(|event| event.step == Some(self.work.step)) {
            match event.data {
                EventData::StepFailed { failure, .. } if CORRECTED.contains(&failure.code.as_str()) => {
                    return failure.message;
                }
                EventData::StepFailed { .. } | EventData::StepDeferred { .. } => {}
                _ => break,
            }
        }
        String::new()
    }

    pub(super) async fn call_model(
        &self,
        agent: &Agent,
        ModelRequest { request, reuse, is_last_turn, mut transcript, mut conversation }: ModelRequest,
        caller: Caller<'_>,
        permit: &mut Permit<'_>,
    ) -> (Resolution, Option<Box<Report>>) {
        if agent.output == Format::Vectors {
            return Box::pin(self.embed(agent, request, caller, permit)).await;
        }
        let promises = Promises::of(&request);
        let calls_before = request.turns.iter().map(|turn| turn.calls.len()).sum();
        let truncated =
            request.turns.last().filter(|_| promises.is_none()).map(truncated_results).unwrap_or_default();
        let router = &self.context.services.router;
        let (reasoning, pass_on) = (Mutex::new(Reasoning::default()), caller.on_delta);
        let on_delta = |delta: Delta<'_>| {
            reasoning.lock().push(&delta);
            if let Some(pass_on) = pass_on {
                pass_on(delta);
            }
        };
        let caller =
            if transcript.is_some() { Caller { on_delta: Some(&on_delta), ..caller } } else { caller };
        let answer = if let Some(conversation) = &mut conversation {
            let asking = conversation.ask(router, (&agent.role, request), caller, reuse.as_ref());
            let answer = permit.released(Box::pin(asking).as_mut()).await;
            if let Some(transcript) = &mut transcript {
                transcript.add_conversation(&conversation.reference());
            }
            answer
        } else {
            permit.released(pin!(router.ask(&agent.role, request, caller, reuse.as_ref()))).await
        };
        let mut report = answer.report;
        report.calls.iter_mut().for_each(|call| call.adjustments.extend_from_slice(&truncated));
        // An output in another format is not quite what the model wrote.
        let written = answer.result.as_ref().ok().filter(|_| agent.output != Format::Text);
        let written = written.map_or("", |completion| completion.text.as_str());
        // An answer from the cache has no reasoning, and that of a model which failed before is not its own.
        let reasoning = if report.cached.is_some() {
            Reasoning::default()
        } else {
            std::mem::take(&mut *reasoning.lock())
        };
        let transcript = transcript.filter(|_| answer.asked);
        report.transcript = transcript.and_then(|transcript| transcript.finish(&reasoning, written));
        let resolution = match answer.result {
            Ok(completion) => {
                // On the heap, so that the calls that wait for a model need no space for it.
                let progress = (calls_before, is_last_turn);
                let resolving =
                    self.resolve_answer((agent, promises.as_deref()), &completion, progress, &mut report);
                let mut resolution = Box::pin(resolving).await;
                if let Some(conversation) = &conversation {
                    resolution =
                        resolution.map(|resolution| conversation.reply(resolution, &completion.text));
                }
                if let (Ok(_), Some(vacancy)) = (&resolution, answer.vacancy) {
                    vacancy.keep(completion);
                }
                resolution.unwrap_or_else(|failure| self.failed(failure))
            }
            Err(failure) => {
                let wait_ms = u32::try_from(answer.retry_after.as_millis()).unwrap_or(u32::MAX);
                // A client that waits would rather have the error than wait for a circuit to close.
                self.failed_with_pause(
                    failure,
                    Pause { wait_ms, untried: !answer.asked && promises.is_none() },
                )
            }
        };
        report.restrict_to(&self.context.group.latest().shard());
        (resolution, Some(Box::new(report)))
    }

    /// Turns an answer into a resolution. If the step cannot go on with it, the report keeps it.
    async fn resolve_answer(
        &self,
        (agent, promises): (&Agent, Option<&Promises>),
        completion: &Completion,
        (calls_before, is_last_turn): (usize, bool),
        report: &mut Report,
    ) -> Result<Resolution, Failure> {
        let mut adjustments = Vec::new();
        let resolution = match (promises, &completion.tool_calls) {
            (Some(promises), _) => self.resolve_message(promises, completion).await,
            (None, Some(turn)) => self.check_tool_calls(agent, turn, calls_before).await.and_then(|calls| {
                let shard = self.context.group.latest().shard();
                let unordered = || Turn { parts: Vec::new(), correction: String::new(), ..turn.clone() };
                let older = (!shard.has(Feature::OrderedTurns)).then(unordered);
                let answer =
                    stored(older.as_ref().unwrap_or(turn), shard.turn_bytes_max(), &mut adjustments)?;
                Ok(Resolution::Called { answer, calls })
            }),
            (None, None) => self.resolve_text(&agent.output, &completion.text).await,
        };
        // An answer from the cache has no call of its own.
        if let Some(call) = report.calls.last_mut().filter(|call| call.failure.is_none()) {
            call.adjustments.append(&mut adjustments);
            if resolution.is_err() || is_last_turn && completion.tool_calls.is_some() {
                let calls = completion.tool_calls.as_ref().map(Turn::as_written);
                call.answer = Some(
                    self.context.services.router.kept_answer(calls.as_ref().unwrap_or(&completion.text)),
                );
            }
        }
        resolution
    }

    /// Turns a text answer into a resolution.
    async fn resolve_text(&self, format: &Format, text: &str) -> Result<Resolution, Failure> {
        let value = output(format, text)?;
        if let Format::Schema(schema) = format {
            self.evaluation().schema(schema, &value).await?;
        }
        completed(value.to_string().into())
    }

    /// The tool of each call, by its index. No call runs unless all of them are valid.
    async fn check_tool_calls(
        &self,
        agent: &Agent,
        turn: &Turn,
        calls_before: usize,
    ) -> Result<Vec<u16>, Failure> {
        let malformed = |reason: String| Failure::new(FailureClass::Transient, MALFORMED_OUTPUT, reason);
        let (count, max) = (turn.calls.len(), limits::CALLS_MAX);
        if count == 0 || count > max {
            return Err(malformed(format!("the answer has {count} tool calls; expected 1 to {max}")));
        }
        if let Some(max) = agent.calls_max.filter(|max| calls_before + count > *max as usize) {
            let message = format!("the model did not finish within its limit of {max} tool calls");
            return Err(Failure::new(FailureClass::Permanent, "calls_exhausted", message));
        }
        let mut calls = Vec::with_capacity(turn.calls.len());
        for call in &turn.calls {
            let Some(place) = agent.tools.iter().position(|tool| tool.name == call.tool) else {
                let known: Vec<&str> = agent.tools.iter().map(|tool| tool.name.as_str()).collect();
                return Err(malformed(format!(
                    "unknown tool `{}`; available: {}",
                    call.tool,
                    known.join(", ")
                )));
            };
            self.check_arguments(call, &agent.tools[place].arguments).await?;
            calls.push(u16::try_from(place).unwrap_or(u16::MAX));
        }
        Ok(calls)
    }

    pub(super) async fn check_arguments(&self, call: &ToolCall, schema: &Value) -> Result<(), Failure> {
        let invalid = |reason: &str| format!("invalid arguments for `{}`: {reason}", call.tool);
        let arguments = workflow::json::parse(call.arguments.as_bytes()).map_err(|error| {
            Failure::new(
                FailureClass::Transient,
                MALFORMED_OUTPUT,
                invalid(&format!("not valid JSON: {error}")),
            )
        })?;
        let checked = self.evaluation().schema(schema, &arguments).await;
        checked.map_err(|failure| Failure { message: invalid(&failure.message), ..failure })
    }
}

/// A turn as its event stores it: without its reasoning, if it would be larger than `bytes_max` with it.
fn stored(turn: &Turn, bytes_max: usize, adjustments: &mut Vec<String>) -> Result<Bytes, Failure> {
    let json = |turn: &Turn| serde_json::to_vec(turn).map(Bytes::from).unwrap_or_default();
    let whole = json(turn);
    if whole.len() <= limits::VALUE_BYTES_MAX {
        return Ok(whole);
    }
    let without_reasoning = json(&turn.without_reasoning());
    check_len("the answer with tool calls", without_reasoning.len(), limits::VALUE_BYTES_MAX)?;
    if whole.len() <= bytes_max {
        return Ok(whole);
    }
    adjustments.push(REASONING_TOO_LONG.to_owned());
    Ok(without_reasoning)
}

/// Parses a model's answer. A wrong format is a transient failure, so the call is retried with the reason.
pub(crate) fn output(format: &Format, text: &str) -> Result<Value, Failure> {
    let malformed = |reason: String| Failure::new(FailureClass::Transient, MALFORMED_OUTPUT, reason);
    match format {
        Format::Text => Ok(Value::String(text.to_owned())),
        Format::Code => Ok(Value::String(without_fence(text).to_owned())),
        Format::Json | Format::Schema(_) | Format::Message | Format::Vectors => {
            parse(text).map_err(malformed)
        }
    }
}

pub(super) fn parse(text: &str) -> Result<Value, String> {
    workflow::json::parse(without_fence(text).as_bytes()).map_err(|error| format!("not valid JSON: {error}"))
}

/// The content of a Markdown code fence that encloses the whole text; otherwise the text itself.
fn without_fence(text: &str) -> &str {
    let trimmed = text.trim();
    let inside = trimmed
        .strip_prefix("```")
        .and_then(|rest| rest.strip_suffix("```"))
        .and_then(|rest| rest.split_once('\n'))
        .map(|(_language, inside)| inside);
    match inside {
        Some(inside) if !inside.contains("\n```") => inside,
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_fences_around_the_whole_text_are_removed() {
        assert_eq!(without_fence("```rust\nfn main() {}\n```"), "fn main() {}\n");
        assert_eq!(without_fence("  ```\nx\n```\n"), "x\n");
        assert_eq!(without_fence("see ```x```"), "see ```x```");
        let two = "```\na\n```\ntext\n```\nb\n```";
        assert_eq!(without_fence(two), two);
    }

    #[test]
    fn reasoning_that_does_not_fit_is_left_out_with_a_word() {
        let vendor_data = json!({"reasoning_content": "x".repeat(limits::VALUE_BYTES_MAX)});
        let turn = Turn { text: "Let me see.".into(), vendor_data, ..Turn::default() };
        let kept = |bytes_max| {
            let mut adjustments = Vec::new();
            let bytes = stored(&turn, bytes_max, &mut adjustments).unwrap();
            (serde_json::from_slice::<Turn>(&bytes).unwrap(), adjustments.len())
        };
        assert_eq!(kept(limits::TURN_BYTES_MAX), (turn.clone(), 0));
        assert_eq!(kept(limits::VALUE_BYTES_MAX), (turn.without_reasoning(), 1));
    }

    #[test]
    fn malformed_answers_are_transient_failures_with_a_reason() {
        let schema = Format::Schema(json!({"type": "object", "required": ["files"]}));
        for text in ["I am sorry", "[1"] {
            let failure = output(&schema, text).unwrap_err();
            assert_eq!((failure.class, failure.code.as_str()), (FailureClass::Transient, "malformed_output"));
            assert!(failure.message.contains("not valid JSON"), "{}", failure.message);
        }
        assert_eq!(output(&schema, "```json\n{\"files\": []}\n```").unwrap(), json!({"files": []}));
        assert_eq!(output(&Format::Text, "x").unwrap(), json!("x"));
    }
}
