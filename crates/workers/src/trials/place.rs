//! Where a step is in its tree of sessions, in terms that a changed workflow still has.

use std::{collections::HashMap, sync::Arc};

use ids::{ScopeId, Seq, SessionId, StepId};
use machine::{
    Definition, EventData, NodeKind, Parent, Read, ScopeKind, ScopeRow, StepDetail, WaitKind, hash, limits,
};
use offload::offload;
use serde::Deserialize;
use serde_json::Value;

/// A hash of JSON that does not depend on the order of fields or on spaces, which models vary.
#[must_use]
pub fn json_hash(text: &[u8]) -> u128 {
    offload(text.len(), || {
        let mut value = serde_json::from_slice::<Value>(text)
            .unwrap_or_else(|_| String::from_utf8_lossy(text).into_owned().into());
        value.sort_all_objects();
        hash(&[&value.to_string()])
    })
}

/// The call of a tool by a model, or of a child by a handler.
#[derive(Debug, Clone, Default)]
pub struct ToolCall {
    /// The name of the tool, or the child's workflow.
    pub tool: String,
    /// The beginning of the arguments.
    pub shown: String,
    pub(super) arguments: u128,
    /// How often its agent has called the tool before: with these arguments, and with any.
    pub(super) earlier: [usize; 2],
}

/// Where a step is.
#[derive(Debug, Clone, Default)]
pub struct Place {
    /// The id of the step.
    pub name: String,
    /// A hash of the steps and scopes around it, without the agent and the arguments of `call`.
    pub(super) around: u128,
    /// The innermost call that it belongs to.
    pub call: Option<ToolCall>,
    /// The step that has made that call, and for a handler's child also the name of its wait.
    pub(super) caller: String,
    /// Whether that step is in the same session.
    pub is_in_own_call: bool,
}

impl Place {
    /// The place of a step of a trial or of its children. `None` if rows are missing.
    pub fn in_trial(view: &impl Read, session: SessionId, step: StepId) -> Option<Self> {
        Places::new(view, None).find(session, step)
    }

    /// The name by which people know it.
    #[must_use]
    pub fn title(&self) -> &str {
        self.call.as_ref().map_or(&self.name, |call| &call.tool)
    }

    /// What tells a task from others whose results have the same keys.
    pub(super) fn owner(&self) -> String {
        format!("{} {}", self.caller, self.name)
    }
}

/// The part of a stored turn that names its calls.
#[derive(Deserialize)]
struct Turn {
    calls: Vec<Requested>,
}

#[derive(Deserialize)]
struct Requested {
    tool: String,
    arguments: String,
}

/// Finds places, and remembers the calls that it has read for that.
pub(super) struct Places<'a, R> {
    view: &'a R,
    /// The session at which places begin, even if it is a child.
    root: Option<SessionId>,
    calls: HashMap<(SessionId, ScopeId), ToolCall>,
    /// The names of the waits for children, which the row of a task has only while they are open.
    pub(super) waits: HashMap<SessionId, String>,
}

impl<'a, R: Read> Places<'a, R> {
    pub(super) fn new(view: &'a R, root: Option<SessionId>) -> Self {
        Self { view, root, calls: HashMap::new(), waits: HashMap::new() }
    }

    pub(super) fn find(&mut self, session: SessionId, mut step: StepId) -> Option<Place> {
        let (mut id, mut definition) = (session, self.definition(session)?);
        let mut place = Place { name: name(&definition, step)?.to_owned(), ..Place::default() };
        let mut around = Vec::new();
        loop {
            let scope = self.view.scope(id, step.scope)?;
            let mut wait = String::new();
            let call = if let Some(parent) = scope.parent {
                let call = match scope.kind {
                    ScopeKind::Call { .. } => Some(self.call(id, parent, step.scope)?),
                    _ => None,
                };
                around.push(scope_name(&definition, parent, &scope));
                step = parent;
                call
            } else {
                let row = self.view.session(id)?;
                let Some(parent) = row.parent().filter(|_| self.root != Some(id)) else { break };
                let child = std::mem::replace(&mut id, parent.session);
                (definition, step) = (self.definition(id)?, parent.step);
                let is_of_task = definition.nodes.get(usize::from(step.node))?.kind != NodeKind::Child;
                if is_of_task {
                    wait = self.wait_name(parent, child).unwrap_or_default();
                    Some(self.child_call(child, &row.workflow)?)
                } else {
                    None
                }
            };
            let caller = name(&definition, step)?.to_owned();
            around.extend(call.as_ref().map(|call| call.tool.clone()));
            if call.is_some() && place.call.is_none() {
                (place.call, place.caller, place.is_in_own_call) =
                    (call, format!("{caller} {wait}"), id == session);
            } else {
                around.push(caller);
            }
        }
        place.around = hash(&around.iter().map(String::as_str).collect::<Vec<_>>());
        Some(place)
    }

    fn definition(&self, session: SessionId) -> Option<Arc<Definition>> {
        self.view.definition(self.view.session(session)?.definition)
    }

    fn wait_name(&self, parent: Parent, child: SessionId) -> Option<String> {
        self.waits.get(&child).cloned().or_else(|| {
            let waits = self.view.step(parent.session, parent.step)?.waits;
            waits.into_iter().find(|wait| wait.kind == WaitKind::Child(child)).map(|wait| wait.name)
        })
    }

    fn child_call(&self, child: SessionId, workflow: &str) -> Option<ToolCall> {
        let input = self.view.value(child, Seq(0))?;
        // Equal large values have equal manifests.
        let shown = if machine::is_chunked(&input) { String::new() } else { beginning(&input) };
        Some(ToolCall { tool: workflow.to_owned(), shown, arguments: json_hash(&input), earlier: [0; 2] })
    }

    fn call(&mut self, session: SessionId, agent: StepId, scope: ScopeId) -> Option<ToolCall> {
        if !self.calls.contains_key(&(session, scope)) {
            self.read_calls(session, agent)?;
        }
        self.calls.get(&(session, scope)).cloned()
    }

    /// Reads the calls in all turns of an agent.
    fn read_calls(&mut self, session: SessionId, agent: StepId) -> Option<()> {
        let row = self.view.step(session, agent)?;
        let mut next = [row.detail, row.interrupted].into_iter().find_map(|detail| match detail {
            StepDetail::Turn { answered, .. } => Some(answered),
            _ => None,
        });
        let mut turns = Vec::new();
        while let Some(seq) = next {
            let EventData::ToolsCalled { answer, first, previous, .. } = self.view.event(session, seq)?.data
            else {
                return None;
            };
            let turn: Turn = serde_json::from_slice(&self.view.content(&answer)?).ok()?;
            let calls = turn.calls.into_iter().map(|Requested { tool, arguments }| {
                let (shown, arguments) = (beginning(arguments.as_bytes()), json_hash(arguments.as_bytes()));
                ToolCall { tool, shown, arguments, earlier: [0; 2] }
            });
            turns.push((first, calls.collect::<Vec<_>>()));
            next = previous;
        }
        let mut counts: HashMap<(String, Option<u128>), usize> = HashMap::new();
        for (first, calls) in turns.into_iter().rev() {
            for (scope, call) in (first.0..).map(ScopeId).zip(calls) {
                let earlier = [Some(call.arguments), None].map(|arguments| {
                    let count = counts.entry((call.tool.clone(), arguments)).or_default();
                    *count += 1;
                    *count - 1
                });
                self.calls.insert((session, scope), ToolCall { earlier, ..call });
            }
        }
        Some(())
    }
}

fn name(definition: &Definition, step: StepId) -> Option<&str> {
    Some(&definition.nodes.get(usize::from(step.node))?.name)
}

fn beginning(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(limits::COMMENT_BYTES_MAX)]).into_owned()
}

/// What sets a scope apart from the others of its parent. Cases may be added and reordered, and only one runs.
fn scope_name(definition: &Definition, parent: StepId, scope: &ScopeRow) -> String {
    let kind = definition.nodes.get(usize::from(parent.node)).map(|node| &node.kind);
    match (scope.kind, kind) {
        (ScopeKind::Branch(number), Some(NodeKind::Fork { branches })) => {
            branches.get(usize::from(number)).map(|(name, _)| name.clone()).unwrap_or_default()
        }
        (ScopeKind::Item(number) | ScopeKind::Iteration(number), _) => number.to_string(),
        (ScopeKind::Recovery(number), _) => format!("recovery {number}"),
        (ScopeKind::Root | ScopeKind::Case | ScopeKind::Branch(_) | ScopeKind::Call { .. }, _) => {
            String::new()
        }
    }
}
