//! What depends on the caller beyond the right in the row of an operation, whatever the protocol.

use std::sync::Arc;

use api::{ApiError, Result, Right, sessions::Description};
use auth::Principal;
use machine::Approver;
use service::sessions::Decider;

use crate::state::Gateway;

/// Refuses the source of a workflow from somebody who may only use those that others have applied.
pub(crate) fn check_source(caller: &Principal) -> Result<()> {
    caller.require(Right::WorkflowsApply).map_err(|refusal| ApiError {
        detail: format!("the request contains a workflow: {}", refusal.detail),
        ..refusal
    })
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
