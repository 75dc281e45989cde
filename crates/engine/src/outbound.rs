//! What a step needs to reach beyond its session: the permission of its tenant, and the identity of its calls.

use std::time::Duration;

use machine::{Failure, FailureClass, Pause, limits};
use tools::Caller;
use workflow::Use;

use crate::{job::Job, outcome::wait_ms};

/// Checks that a tenant may use something, such as a queue or a workflow.
pub(crate) fn check_policy(job: &Job, tenant: &str, used: &Use) -> Result<(), Failure> {
    job.context.services.tools.permit(tenant, used).map_err(failure)
}

/// Who makes the step's HTTP requests and MCP calls; `None` if they are no longer needed.
pub(crate) fn caller(job: &Job) -> Result<Option<Caller>, Failure> {
    let step = job.work.step;
    job.read(|rows| {
        Ok(Caller {
            tenant: rows.session.tenant.clone(),
            idempotency_key: rows.values.call_key(rows.session, step)?,
            timeout: Duration::from_millis(rows.definition.nodes[usize::from(step.node)].timeout_ms),
            bytes_max: limits::LARGE_VALUE_BYTES_MAX,
        })
    })
}

/// How long the next attempt has to wait after a request or call has failed.
pub(crate) fn pause(error: &tools::Error) -> Pause {
    Pause { wait_ms: wait_ms(error.retry_after), untried: error.code == providers::SECRET_STORE_UNAVAILABLE }
}

/// The failure of a step whose request or call has failed.
pub(crate) fn failure(error: tools::Error) -> Failure {
    let class = if error.is_transient { FailureClass::Transient } else { FailureClass::Permanent };
    Failure::new(class, error.code, error.message)
}
