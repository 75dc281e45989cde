//! Who may decide an approval, and who has. Since feature level 4.
//!
//! The machine counts people. Whether one has the role or has started the session is checked before the proposal.

use alloc::{string::String, vec::Vec};

use ids::{SessionId, StepId};

use crate::{Definition, EventData, NodeKind, Read, StepDetail, StepRow, Wait};

/// What an approval asks of those who decide it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalRule {
    /// The role that each of them must have.
    pub role: Option<String>,
    /// Whether whoever started the session must not approve.
    pub excludes_starter: bool,
    /// How many different people must approve. One rejection is enough.
    pub count: u16,
}

/// A person who decides, as identified at the edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Approver {
    /// Who it is, whichever credential they use.
    pub subject: String,
    /// The role in which they decide.
    pub role: String,
    /// The id of their token or certificate.
    pub credential: String,
}

impl NodeKind {
    /// Its rule, if it is an approval that has one.
    #[must_use]
    pub fn approval_rule(&self) -> Option<&ApprovalRule> {
        if let Self::Wait(Wait::Approval { by, .. }) = self { by.as_deref() } else { None }
    }
}

impl Definition {
    /// The rule of a step, if it is an approval that has one.
    #[must_use]
    pub fn approval_rule(&self, step: StepId) -> Option<&ApprovalRule> {
        self.nodes.get(usize::from(step.node))?.kind.approval_rule()
    }

    /// The rules of all its approvals.
    pub fn approval_rules(&self) -> impl Iterator<Item = &ApprovalRule> {
        self.nodes.iter().filter_map(|node| node.kind.approval_rule())
    }
}

/// Those who have approved a step that still waits for others, in order.
pub fn approvers(tables: &impl Read, session: SessionId, row: &StepRow) -> Vec<Approver> {
    let StepDetail::Approved { last } = row.detail else { return Vec::new() };
    let (mut approvers, mut next) = (Vec::new(), Some(last));
    while let Some(EventData::ApprovalGiven { approver, previous }) =
        next.and_then(|seq| tables.event(session, seq)).map(|event| event.data)
    {
        approvers.push(*approver);
        next = previous;
    }
    approvers.reverse();
    approvers
}
