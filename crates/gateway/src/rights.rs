//! What depends on the caller beyond the right in the row of an operation, whatever the protocol.

use std::sync::Arc;

use api::{ApiError, Result, Right, sessions::Description};
use auth::Principal;
use machine::Approver;
use service::{WorkflowRef, approvals::Decider};

use crate::state::Gateway;

/// Refuses the source of a workflow from somebody who may only use those that others have applied.
pub(crate) fn check_source(caller: &Principal) -> Result<()> {
    caller.require(Right::WorkflowsApply).map_err(|refusal| ApiError {
        detail: format!("the request contains a workflow: {}", refusal.detail),
        ..refusal
    })
}

/// What a start asks for, of which it must name exactly one: an applied workflow, a source, or a task on a queue. The
/// last two get round the approvals of applied workflows.
pub(crate) fn workflow(caller: &Principal, asked: [Option<String>; 3]) -> Result<Option<WorkflowRef>> {
    Ok(Some(match asked {
        [Some(name), None, None] => WorkflowRef::Name(name),
        [None, Some(source), None] => check_source(caller).map(|()| WorkflowRef::Source(source))?,
        [None, None, Some(queue)] => {
            caller.require_queue_start(&queue)?;
            WorkflowRef::Source(workflow::task(&queue))
        }
        _ => return Ok(None),
    }))
}

/// Who starts a session or sets a schedule, unless the node authenticates nobody.
pub(crate) fn starter(gateway: &Gateway, caller: &Principal) -> Option<Arc<str>> {
    (!gateway.tokens.is_anonymous()).then(|| Arc::clone(&caller.subject))
}

/// Who decides an approval, unless the node authenticates nobody.
pub(crate) fn decider<'a>(gateway: &Gateway, caller: &'a Principal) -> Option<Decider<'a>> {
    let subject = starter(gateway, caller)?.to_string();
    let approves =
        |role: &&String| gateway.roles.grant(std::slice::from_ref(*role)).has(Right::SessionsApprove);
    let role = caller.roles.iter().find(approves).cloned().unwrap_or_default();
    let approver = Approver { subject, role, credential: caller.credential.to_string() };
    Some(Decider { approver, roles: &caller.roles })
}

/// Leaves out the providers, whose calls in flight show the activity of other tenants.
pub(crate) fn visible(caller: &Principal, mut description: Description) -> Description {
    if !caller.has(Right::ClusterRead) {
        description.providers.clear();
    }
    description
}
