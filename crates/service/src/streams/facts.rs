//! What an event tells a stream beside the end of a dispatch: saved answers of tasks, tools, approvals and pauses.

use api::{Result, Text, sessions::Shown, stream::StreamItem};
use engine::values::Values;
use ids::{ScopeId, Seq, SessionId, StepId, Timestamp};
use machine::{Definition, Event, EventData, PartItem, Read, ScopeKind, StepStatus, WaitKind};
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
}

/// The item of an event that is about no step. A page may read it, so it has no amounts.
fn of_session(data: &EventData) -> Option<StreamItem> {
    match data {
        EventData::SessionPaused { reason, until } => Some(StreamItem {
            reason: Some(reason.code.clone().into()),
            until: until.map(|until| Text(until).to_string()),
            ..StreamItem::new("paused", None)
        }),
        EventData::SessionResumed { .. } => Some(StreamItem::new("resumed", None)),
        _ => None,
    }
}

impl<'a, R: Read> Facts<'a, R> {
    /// The entries of an event.
    pub(super) fn of(&self, event: &Event) -> Result<Vec<Entry>> {
        let Some(step) = event.step else {
            return Ok(Vec::from_iter(of_session(&event.data).map(Box::new).map(Entry::Fact)));
        };
        let items: Vec<StreamItem> = match &event.data {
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
            EventData::StepCompleted { .. } | EventData::StepSkipped => {
                Vec::from_iter(self.result(self.ended_by(event, step)))
            }
            EventData::ItemFailed { .. } => Vec::from_iter(self.result(self.failed_before(event.seq, step))),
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
            let agent = row.parent.filter(|_| matches!(row.kind, ScopeKind::Call { .. }))?;
            Some(ToolCall { agent, scope, block: row.block })
        });
        calls.collect()
    }

    /// The tool call whose last step has ended with an event. With `after`, several steps may be the last.
    fn ended_by(&self, event: &Event, step: StepId) -> Option<ToolCall> {
        let has_no_successor =
            |node: u16| self.definition.nodes.get(usize::from(node)).is_some_and(|node| node.next.is_empty());
        if step.scope == ScopeId(0) || !has_no_successor(step.node) {
            return None;
        }
        let call = self.calls_around(step).into_iter().find(|call| call.scope == step.scope)?;
        let nodes = self.definition.blocks.get(usize::from(call.block))?.nodes.iter().copied();
        let mut others = nodes.filter(|node| *node != step.node && has_no_successor(*node));
        others.all(|node| self.was_done_before(event, StepId::new(step.scope, node))).then_some(call)
    }

    /// Whether a step had completed or been skipped before an event. The commands of one entry have the same time.
    fn was_done_before(&self, event: &Event, step: StepId) -> bool {
        let row = self.rows.step(self.id, step);
        let done = row.filter(|row| matches!(row.status, StepStatus::Completed | StepStatus::Skipped));
        let later = (event.seq.0 + 1..).map_while(|seq| self.rows.event(self.id, Seq(seq)));
        done.and_then(|row| row.ended_at).is_some_and(|at| at <= event.at)
            && later.take_while(|later| later.at == event.at).all(|later| later.step != Some(step))
    }

    /// The tool call that an `ItemFailed` is about. That event has no turn, but directly follows the failure of a step
    /// inside.
    fn failed_before(&self, seq: Seq, agent: StepId) -> Option<ToolCall> {
        let failed = self.rows.event(self.id, Seq(seq.0.checked_sub(1)?))?.step?;
        self.calls_around(failed).into_iter().find(|call| call.agent == agent)
    }

    /// `None` if a corrected workflow has other steps in that tool, which must not end the stream.
    fn result(&self, call: Option<ToolCall>) -> Option<StreamItem> {
        let (ToolCall { agent, scope, block }, values) = (call?, self.values());
        let result = values.finished_result(scope)?;
        let item = self.of_tool("tool_result", agent, values.tool(agent, block), scope);
        Some(StreamItem { result: Some(self.shown(&result.text)), failed: Some(result.failed), ..item })
    }

    fn requested(&self, step: StepId, path: &str, shown: Shown, until: Option<Timestamp>) -> StreamItem {
        let mut item = StreamItem::new("approval_requested", Some(path));
        if let Some(&ToolCall { agent, scope, block }) = self.calls_around(step).first() {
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
