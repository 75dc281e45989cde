//! What the models of a session were asked and have answered, from its events and their transcripts.

use std::sync::Arc;

use api::{
    ApiError, Result, Text,
    calls::{CALLS_PAGE_MAX, CallPage, CallsQuery, ModelCall, ToolUse, TriedModel},
    sessions::Failure,
};
use bytes::Bytes;
use engine::values::Values;
use ids::{ScopeId, Seq, SessionId};
use machine::{Definition, Event, EventData, NodeKind, PartItem, Read, Report};
use providers::{Redactor, Turn};
use serde_json::{Value, json};
use workflow::{Format, Spec, SpecCache, Task};

use super::Reads;
use crate::{
    errors,
    large_values::read_page_in_turn,
    session_store::read_owned,
    show::{self, PAGE_BYTES, TEXT_BYTES_MAX, shorten},
};

/// Maximum number of events that are looked at for a page.
const PAGE_EVENTS_MAX: u64 = 10_000;
/// Maximum number of events that are searched for the results of the tools that a task's model has called.
const RESULT_EVENTS_MAX: u64 = 2_000;

impl Reads {
    /// A page of the calls of a session's agents.
    pub async fn calls(&self, tenant: &str, id: SessionId, query: CallsQuery) -> Result<CallPage> {
        let group = self.shards.group_of(id)?;
        self.shards.read(group).await?;
        let (row, definition) = read_owned(group, tenant, id)?;
        let (group, redactor) = (group.clone(), self.providers.redactor().clone());
        let specs = Arc::clone(&self.specs);
        // A transcript may have megabytes.
        let reading = read_page_in_turn(tenant, row.usage.bytes, move || -> Result<CallPage> {
            let view = group.session_view(id);
            let values = Values::new(&view, id, &definition);
            let text_bytes_max = if query.full { usize::MAX } else { TEXT_BYTES_MAX };
            let (definition, specs) = (&*definition, &*specs);
            let reader =
                Reader { view: &view, values, definition, specs, id, redactor, text_bytes_max, bytes: 0 };
            let page = reader.page(&query, row.next_seq);
            view.check().map_err(errors::storage)?;
            page
        });
        let page = reading.await?;
        self.store.until_durable(id).await?;
        Ok(page)
    }
}

/// Reads one page.
struct Reader<'a, R> {
    view: &'a R,
    values: Values<'a, R>,
    definition: &'a Definition,
    specs: &'a SpecCache,
    id: SessionId,
    redactor: Redactor,
    text_bytes_max: usize,
    /// Size of what was read so far.
    bytes: usize,
}

impl<R: Read> Reader<'_, R> {
    fn page(mut self, query: &CallsQuery, end: Seq) -> Result<CallPage> {
        let (mut calls, mut next) = (Vec::new(), query.from);
        let (limit, until) =
            (query.limit.clamp(1, CALLS_PAGE_MAX), end.0.min(next.saturating_add(PAGE_EVENTS_MAX)));
        while next < until && calls.len() < limit && self.bytes < PAGE_BYTES {
            let event = self.view.event(self.id, Seq(next)).ok_or_else(|| self.removed())?;
            let report =
                event.data.report().filter(|report| !report.calls.is_empty() || report.cached.is_some());
            if let Some(report) = report.filter(|_| !self.is_embedding(&event)) {
                calls.push(self.call(&event, report)?);
            }
            next += 1;
        }
        Ok(CallPage { calls, next: (next < end.0).then_some(next) })
    }

    /// Whether the calls of an event have asked for vectors, which are no answer to read.
    fn is_embedding(&self, event: &Event) -> bool {
        let Some(node) = event.step.map(|step| step.node) else { return false };
        let is_memory = |node: &machine::Node| matches!(node.kind, NodeKind::Memory);
        let asks_for_vectors = |spec: Arc<Spec>| match &spec.task {
            Task::Agent(agent) => matches!(agent.output, Format::Vectors),
            _ => false,
        };
        self.definition.nodes.get(usize::from(node)).is_some_and(is_memory)
            || self.specs.get(self.definition, node).is_ok_and(asks_for_vectors)
    }

    fn call(&mut self, event: &Event, report: &Report) -> Result<ModelCall> {
        let mut transcript = match &report.transcript {
            Some(stored) => serde_json::from_slice(&self.content(stored)?).unwrap_or_default(),
            None => Value::Null,
        };
        shorten(&mut transcript, self.text_bytes_max);
        let field = |name: &str| transcript[name].as_str().map(str::to_owned);
        let (correction, reasoning, mut answer) = (field("correction"), field("reasoning"), field("answer"));
        let (mut tool_calls, mut error, mut has_transcript) = (Vec::new(), None, report.transcript.is_some());
        let mut step = event.step.map(|step| self.values.path(step)).unwrap_or_default();
        let attempt = match &event.data {
            EventData::StepCompleted { attempt, output, .. } => {
                if let (None, Some(output)) = (&answer, output) {
                    answer = Some(self.answer(output)?);
                }
                attempt.0
            }
            EventData::ResultSaved { saved, .. } => {
                let items = saved.items();
                tool_calls = self.saved_tool_calls(event, items);
                match &saved.result {
                    Ok(_) if !items.is_empty() => answer = self.saved_answer(items),
                    Ok(output) => answer = Some(self.answer(output)?),
                    Err(failure) => error = Some(show::to_failure(failure)),
                }
                if let Some(input) = saved.part.as_ref().and_then(|part| part.input.as_ref()) {
                    let input = self.redactor.redact(&String::from_utf8_lossy(input));
                    self.bytes += input.len();
                    has_transcript = true;
                    // No new message: the model has got only the results of its tools.
                    if input != "[]" {
                        let messages = serde_json::from_str::<Value>(&input).ok();
                        transcript = json!({"prompt": "", "messages": messages});
                    }
                    shorten(&mut transcript, self.text_bytes_max);
                }
                step = format!("{step}/{}", saved.name);
                1
            }
            EventData::ToolsCalled { attempt, answer: turn, first, .. } => {
                let turn: Turn = serde_json::from_slice(&self.content(turn)?).unwrap_or_default();
                answer = (!turn.text.is_empty()).then(|| self.shown(&turn.text));
                tool_calls = self.tool_calls(&turn, *first);
                attempt.0
            }
            EventData::StepFailed { attempt, failure, .. } => {
                answer = report.unusable_answer().map(|text| self.shown(text));
                error = Some(show::to_failure(failure));
                attempt.0
            }
            _ => 0,
        };
        self.bytes += report.details_len();
        let conversation = serde_json::from_value(transcript["conversation"].clone()).ok();
        let request = transcript["prompt"].is_string().then_some(transcript);
        Ok(ModelCall {
            seq: event.seq.0,
            at: Text(event.at),
            step,
            attempt,
            has_transcript,
            request: request.and_then(|request| serde_json::from_value(request).ok()),
            conversation,
            correction,
            reasoning,
            answer,
            tool_calls,
            error,
            models: report.calls.iter().map(|call| self.tried(call)).collect(),
            from_cache: report.cached.is_some(),
            usage: show::tokens(report),
            cost_microusd: report.usage.cost_microusd,
        })
    }

    /// An output as a text: a string itself, and anything else as JSON.
    fn answer(&mut self, output: &Bytes) -> Result<String> {
        let json = self.content(output)?;
        let text: Option<String> = serde_json::from_slice(&json).ok();
        Ok(self.shown(&text.unwrap_or_else(|| String::from_utf8_lossy(&json).into_owned())))
    }

    fn tool_calls(&mut self, turn: &Turn, first: ScopeId) -> Vec<ToolUse> {
        let mut uses = Vec::with_capacity(turn.calls.len());
        for (call, scope) in turn.calls.iter().zip((first.0..).map(ScopeId)) {
            let result = self.values.finished_result(scope);
            self.bytes += result.as_ref().map_or(0, |result| result.text.len());
            uses.push(ToolUse {
                tool: call.tool.clone(),
                arguments: self.shown(&call.arguments),
                failed: result.as_ref().is_some_and(|result| result.failed),
                result: result.map(|result| self.shown(&result.text)),
            });
        }
        uses
    }

    /// The texts that the models in a part have written.
    fn saved_answer(&mut self, items: &[PartItem]) -> Option<String> {
        let answers = items.iter().filter(|item| item.kind == PartItem::ANSWER && !item.text.is_empty());
        let text = answers.map(|item| item.text.as_str()).collect::<Vec<_>>().join("\n\n");
        self.bytes += text.len();
        (!text.is_empty()).then(|| self.shown(&text))
    }

    /// The tools that the models in a part have called. Their results are in that part, or in later ones.
    fn saved_tool_calls(&mut self, event: &Event, items: &[PartItem]) -> Vec<ToolUse> {
        let calls: Vec<&PartItem> =
            items.iter().filter(|item| item.kind == PartItem::TOOL_CALLED && item.call > 0).collect();
        let mut uses = Vec::from_iter(calls.iter().map(|call| ToolUse {
            tool: call.tool.clone(),
            arguments: self.shown(&call.text),
            result: None,
            failed: false,
        }));
        for seq in event.seq.0..event.seq.0 + RESULT_EVENTS_MAX {
            if uses.iter().all(|used| used.result.is_some()) {
                break;
            }
            let Some(later) = self.view.event(self.id, Seq(seq)) else { break };
            self.bytes += size_of::<Event>() + later.data.content_len();
            let results: &[PartItem] = match &later.data {
                EventData::ResultSaved { saved, .. } if later.step == event.step => saved.items(),
                _ => &[],
            };
            for result in results.iter().filter(|item| item.kind == PartItem::TOOL_RESULT) {
                let mut open = calls.iter().zip(&mut uses).filter(|(_, used)| used.result.is_none());
                if let Some((_, used)) = open.find(|(call, _)| call.tool_call == result.tool_call) {
                    (used.result, used.failed) = (Some(self.shown(&result.text)), result.failed);
                }
            }
        }
        uses
    }

    fn tried(&self, call: &machine::Call) -> TriedModel {
        let answer = call.answer.as_deref().map(|text| self.shown(text));
        TriedModel {
            provider: call.provider.clone(),
            model: call.model.clone(),
            latency_ms: call.latency_ms,
            error: call.failure.as_ref().map(|failure| Failure { answer, ..show::to_failure(failure) }),
            adjustments: call.adjustments.clone(),
            charge: call.charge.map(Into::into),
        }
    }

    fn content(&mut self, stored: &Bytes) -> Result<Bytes> {
        self.bytes += machine::value_len(stored);
        self.view.content(stored).ok_or_else(|| self.removed())
    }

    /// A text of an event. Unlike the texts of transcripts, it was stored with whatever secrets it has.
    fn shown(&self, text: &str) -> String {
        machine::excerpt(&self.redactor.redact(text), self.text_bytes_max)
    }

    fn removed(&self) -> ApiError {
        ApiError::not_found(format!("the calls of session {} any more", self.id))
    }
}
