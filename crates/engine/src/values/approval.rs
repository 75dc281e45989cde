//! The values that people approve.

use ids::{ScopeId, StepId};
use machine::{EventData, NodeKind, OutputRef, Read, ScopeKind, ScopeRow, Wait};

use super::{Error, Values};

/// Maximum size of an edited value that a model is told, in bytes.
const EDIT_BYTES_MAX: usize = 16 << 10;

impl<R: Read> Values<'_, R> {
    /// Whether a step is an approval.
    #[must_use]
    pub fn is_approval(&self, step: StepId) -> bool {
        matches!(self.kind(step), Some(NodeKind::Wait(Wait::Approval { .. })))
    }

    /// The output that an approval releases, unless a person edits it.
    #[must_use]
    pub fn to_approve(&self, step: StepId) -> OutputRef {
        let Some(&NodeKind::Wait(Wait::Approval { subject: Some(node), .. })) = self.kind(step) else {
            return OutputRef::None;
        };
        let subject = self.view.step(self.session, StepId::new(step.scope, node));
        subject.map_or(OutputRef::None, |subject| subject.output)
    }

    /// The agent whose tool call a step belongs to, the name of the tool, and the arguments of the call as JSON.
    ///
    /// # Errors
    ///
    /// The model's answer is missing.
    pub fn call_around(&self, step: StepId) -> Result<Option<(StepId, &str, String)>, Error> {
        for (_, ScopeRow { parent, kind, block, .. }) in self.scopes(step.scope) {
            if let (Some(agent), ScopeKind::Call { place, .. }) = (parent, kind) {
                return Ok(Some((agent, self.tool(agent, block), self.arguments(agent, place)?)));
            }
        }
        Ok(None)
    }

    /// A line for each edit within a tool call. Without it, the model would report what it has asked for.
    pub(super) fn edit_notes(&self, scope: ScopeId) -> Result<String, Error> {
        let mut notes = String::new();
        let block = self.view.scope(self.session, scope).map(|row| usize::from(row.block));
        let nodes = block.and_then(|block| self.definition.blocks.get(block)).map(|block| &block.nodes);
        for step in nodes.into_iter().flatten().map(|&node| StepId::new(scope, node)) {
            match self.kind(step) {
                Some(NodeKind::Wait(Wait::Approval { .. })) => {
                    notes += &self.edit_note(step)?.unwrap_or_default()
                }
                Some(
                    NodeKind::Branch { .. }
                    | NodeKind::Fork { .. }
                    | NodeKind::Map { .. }
                    | NodeKind::Loop { .. },
                ) => {
                    let scopes = self.view.step(self.session, step).map(|row| row.detail.started_scopes());
                    for inner in scopes.into_iter().flatten() {
                        notes += &self.edit_notes(ScopeId(inner))?;
                    }
                }
                Some(NodeKind::Child) => {
                    if let Some((child, row)) = machine::child_of(self.view, self.session, step)
                        && let Some(definition) = self.view.definition(row.definition)
                    {
                        notes += &Values::new(self.view, child, &definition).edit_notes(ScopeId(0))?;
                    }
                }
                Some(
                    NodeKind::Work
                    | NodeKind::Task { .. }
                    | NodeKind::Wait(_)
                    | NodeKind::Agent { .. }
                    | NodeKind::Memory
                    | NodeKind::Call,
                )
                | None => {}
            }
        }
        Ok(notes)
    }

    fn edit_note(&self, approval: StepId) -> Result<Option<String>, Error> {
        let Some(OutputRef::Event(seq)) = self.view.step(self.session, approval).map(|row| row.output) else {
            return Ok(None);
        };
        let event = self.view.event(self.session, seq).filter(|event| event.step == Some(approval));
        let is_edited = event.is_some_and(|event| match event.data {
            EventData::ApprovalDecided { .. } => true,
            // A trial has only the outcome of its original's decision.
            EventData::StepCompleted { output: Some(output), .. } => {
                self.stored_output(self.to_approve(approval)).is_some_and(|shown| shown != output)
            }
            _ => false,
        });
        if !is_edited {
            return Ok(None);
        }
        let value = match self.within(EDIT_BYTES_MAX).text(OutputRef::Event(seq)) {
            Err(Error::TooLarge) => "a value that is too long to repeat here".to_owned(),
            value => value?,
        };
        Ok(Some(format!("[A person changed this call before approving it. It went on with: {value}]\n")))
    }

    fn kind(&self, step: StepId) -> Option<&NodeKind> {
        self.definition.nodes.get(usize::from(step.node)).map(|node| &node.kind)
    }
}
