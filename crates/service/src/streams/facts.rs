//! What an event tells a stream beside the end of a dispatch: the saved answers of tasks, tools and approvals.

use api::{ApiError, Result, Text, error, sessions::Shown, stream::StreamItem};
use engine::values::Values;
use ids::{ScopeId, Seq, SessionId, StepId, Timestamp};
use machine::{Definition, Event, EventData, Feature, NodeKind, PartItem, Read, ScopeKind, WaitKind};
use providers::{Redactor, Turn};
use tokio::task::block_in_place;

use super::{
    cursor::Source,
    transcript::{Entry, agent_call, agent_name, task_call},
};
use crate::{
    approvals::{questions, shown::read_shown},
    show::TEXT_BYTES_MAX,
};

/// Maximum size of the value of an approval in its item. Part of a value would mislead, so a larger one is left out.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// How many events may lie between the failure of a step and that of the tool call around it.
const FAILURE_DISTANCE_MAX: u64 = 32;

pub(super) struct Facts<'a, R> {
    pub(super) rows: &'a R,
    pub(super) id: SessionId,
    pub(super) definition: &'a Definition,
    pub(super) redactor: &'a Redactor,
}

/// A call of a tool by an agent of the workflow.
struct ToolCall {
    agent: StepId,
    scope: ScopeId,
    block: u16,
    place: u16,
}

impl<'a, R: Read> Facts<'a, R> {
    /// The entries of an event about a step.
    pub(super) fn of(&self, event: &Event, step: StepId) -> Result<Vec<Entry>> {
        let items = match &event.data {
            EventData::ResultSaved { saved, .. } => {
                let shown = saved.items().iter().filter(|item| !item.hidden);
                return Ok(shown.map(|item| self.saved(step, item)).collect());
            }
            EventData::ToolsCalled { dispatch, first, answer, .. } => {
                let turn =
                    self.rows.content(answer).and_then(|json| serde_json::from_slice::<Turn>(&json).ok());
                let calls = turn.unwrap_or_default().calls.into_iter().zip(first.0..);
                let called = calls.map(|(call, scope)| StreamItem {
                    call: Some(agent_call(step, *dispatch)),
                    arguments: Some(self.shown(&call.arguments)),
                    ..self.of_tool("tool_called", step, &call.tool, ScopeId(scope))
                });
                called.collect()
            }
            EventData::StepCompleted { .. } | EventData::StepSkipped => self.result(self.ended_by(step))?,
            EventData::ItemFailed { index } => self.result(self.failed_before(event.seq, step, *index))?,
            EventData::WaitStarted { until } if self.values().is_approval(step) => {
                let mut room = VALUE_BYTES_MAX;
                let shown =
                    block_in_place(|| read_shown(self.rows, (self.id, self.definition), step, &mut room))?;
                vec![self.requested(step, &self.values().path(step), shown, *until)]
            }
            EventData::WaitOpened(wait) if wait.kind == WaitKind::Question => {
                let (session, mut room) = ((self.id, self.definition), VALUE_BYTES_MAX);
                let shown =
                    block_in_place(|| questions::read_question(self.rows, session, event.seq, &mut room))?;
                let path = questions::path(&self.values().path(step), &wait.name);
                vec![self.requested(step, &path, shown, wait.until(event.at))]
            }
            EventData::ApprovalDecided { decision, question, .. } => {
                let mut path = self.values().path(step);
                if let Some((name, _)) =
                    question.and_then(|seq| questions::opened_by(self.rows, self.id, seq))
                {
                    path = questions::path(&path, &name);
                }
                let decided = StreamItem::new("approval_decided", Some(&path));
                vec![StreamItem { decision: Some(decision.clone()), ..decided }]
            }
            _ => Vec::new(),
        };
        // A node of release 0.4 could not resume a stream between two items of one event.
        if items.is_empty() || !self.rows.shard().has(Feature::PartItems) {
            return Ok(Vec::new());
        }
        Ok(items.into_iter().map(|item| Entry::Fact(Box::new(item))).collect())
    }

    fn values(&self) -> Values<'a, R> {
        Values::new(self.rows, self.id, self.definition)
    }

    fn shown(&self, text: &str) -> String {
        machine::excerpt(&self.redactor.redact(text), TEXT_BYTES_MAX)
    }

    fn saved(&self, step: StepId, item: &PartItem) -> Entry {
        let path = self.values().path(step);
        let fact = match item.kind.as_str() {
            PartItem::ANSWER => {
                let (source, text) = (Source { step, call: item.call }, self.redactor.redact(&item.text));
                return Entry::Answer { source, path, agent: item.agent.clone(), text };
            }
            PartItem::TOOL_CALLED => StreamItem {
                arguments: Some(self.shown(&item.text)),
                ..StreamItem::new("tool_called", Some(&path))
            },
            _ => StreamItem {
                result: Some(self.shown(&item.text)),
                failed: Some(item.failed),
                ..StreamItem::new("tool_result", Some(&path))
            },
        };
        Entry::Fact(Box::new(StreamItem {
            agent: (!item.agent.is_empty()).then(|| item.agent.clone()),
            call: task_call(item.call),
            tool: Some(item.tool.clone()),
            tool_call: Some(item.tool_call.clone()),
            ..fact
        }))
    }

    fn of_tool(&self, r#type: &'static str, agent: StepId, tool: &str, scope: ScopeId) -> StreamItem {
        let path = self.values().path(agent);
        StreamItem {
            agent: Some(agent_name(&path).to_owned()),
            tool: Some(tool.to_owned()),
            tool_call: Some(scope.0.to_string()),
            ..StreamItem::new(r#type, Some(&path))
        }
    }

    /// The tool calls that a step is in, the nearest first.
    fn calls_around(&self, step: StepId) -> Vec<ToolCall> {
        let values = self.values();
        let calls = values.scopes(step.scope).filter_map(|(scope, row)| {
            let ScopeKind::Call { place, .. } = row.kind else { return None };
            Some(ToolCall { agent: row.parent?, scope, block: row.block, place })
        });
        calls.collect()
    }

    /// The tool call whose result is the output of a step.
    fn ended_by(&self, step: StepId) -> Option<ToolCall> {
        if step.scope == ScopeId(0) {
            return None;
        }
        let call = self.calls_around(step).into_iter().find(|call| call.scope == step.scope)?;
        (self.definition.blocks.get(usize::from(call.block))?.nodes.last() == Some(&step.node))
            .then_some(call)
    }

    /// The tool call that an `ItemFailed` is about. That event has no turn, but follows the failure of a step inside.
    fn failed_before(&self, seq: Seq, agent: StepId, index: u32) -> Option<ToolCall> {
        if !matches!(self.definition.nodes.get(usize::from(agent.node))?.kind, NodeKind::Agent { .. }) {
            return None;
        }
        let earlier = (seq.0.saturating_sub(FAILURE_DISTANCE_MAX)..seq.0).rev();
        let steps = earlier.filter_map(|seq| self.rows.event(self.id, Seq(seq))?.step);
        steps
            .flat_map(|step| self.calls_around(step))
            .find(|call| call.agent == agent && u32::from(call.place) == index)
    }

    fn result(&self, call: Option<ToolCall>) -> Result<Vec<StreamItem>> {
        let (Some(ToolCall { agent, scope, block, .. }), values) = (call, self.values()) else {
            return Ok(Vec::new());
        };
        let unreadable = |problem| {
            ApiError::new(error::INTERNAL, format!("the result of a tool of step {agent}: {problem}"))
        };
        let result = values.result(scope).map_err(unreadable)?;
        let item = self.of_tool("tool_result", agent, values.tool(agent, block), scope);
        Ok(vec![StreamItem { result: Some(self.shown(&result.text)), failed: Some(result.failed), ..item }])
    }

    fn requested(&self, step: StepId, path: &str, shown: Shown, until: Option<Timestamp>) -> StreamItem {
        let mut item = StreamItem::new("approval_requested", Some(path));
        if let Some(&ToolCall { agent, scope, block, .. }) = self.calls_around(step).first() {
            let of_tool = self.of_tool("approval_requested", agent, self.values().tool(agent, block), scope);
            item = StreamItem { step: item.step, ..of_tool };
        }
        StreamItem {
            prompt: shown.prompt.map(|prompt| self.redactor.redact(&prompt)),
            value: shown.value.map(|value| self.redactor.redact(&value.to_string())),
            digest: Some(shown.digest.to_string()),
            until: until.map(|until| Text(until).to_string()),
            ..item
        }
    }
}

#[cfg(test)]
mod tests;
