//! Retries of failed sessions, with their workflow or a corrected one.

use std::sync::Arc;

use api::{ApiError, Result, error, sessions::RetryRequest};
use engine::values::Values;
use ids::{SessionId, ShardId};
use machine::{Command, Definition, Read, SessionRow, SessionStatus};
use tokio::task::block_in_place;

use super::Steering;
use crate::{
    approvals::edits,
    errors,
    session_store::{Request, checked, owned, read_owned},
    workflows::WorkflowRef,
};

impl Steering {
    /// Runs the failed steps of a failed session again.
    pub async fn retry(
        &self,
        tenant: &str,
        id: SessionId,
        retry: RetryRequest,
        key: Option<&str>,
    ) -> Result<()> {
        let group = self.store.check_owner(tenant, id).await?;
        // Otherwise the request is a repetition or a mistake, and adds no running session.
        let has_failed = self.store.try_row_of(id)?.is_some_and(|row| row.status == SessionStatus::Failed);
        let _reservation = if has_failed { Some(self.quotas.admit_session(tenant).await?) } else { None };
        let RetryRequest { workflow_source: source, latest } = retry;
        let is_plain = source.is_empty() && !latest;
        let parts = if is_plain { vec!["retry"] } else { vec!["correct", &source] };
        let request = Request { tenant, key, parts: &parts };
        self.shards.read(group).await?;
        let _admitted = self.admit(group, id, &request)?;
        let check = |corrected: Option<&Definition>| {
            block_in_place(|| {
                let view = group.session_view(id);
                let (row, definition) = checked(&view, |view| owned(view, tenant, id))?;
                let is_due = row.status == SessionStatus::Failed && !request.was_applied(&view, id);
                let checked =
                    if is_due { check_retry(&view, (id, &row, &definition), corrected) } else { Ok(()) };
                view.check().map_err(errors::storage).and(checked)
            })
        };
        if is_plain {
            check(None)?;
            let lock = self.take_lock(tenant, id, &request).await?;
            return self
                .store
                .propose_once_with(group, id, &request, (lock, Command::Retry { session: id }))
                .await;
        }
        if !source.is_empty() && latest {
            return Err(ApiError::invalid("expected at most one of `workflow_source` and `latest`"));
        }
        let (row, current) = read_owned(group, tenant, id)?;
        let workflow = if latest {
            // The correction was probably applied a moment ago, perhaps through another node.
            self.shards.read(self.shards.group(ShardId(0))?).await?;
            WorkflowRef::Name(row.workflow.clone())
        } else {
            WorkflowRef::Source(source.clone())
        };
        let (release, corrected) = self.workflows.definition(tenant, &workflow).await?;
        self.workflows.check_policy(tenant, &corrected)?;
        let (wanted, allowed) =
            (corrected.limits.duration_ms, self.capacity.capped(corrected.limits).duration_ms);
        if wanted != current.limits.duration_ms && wanted != allowed {
            let detail =
                format!("limits.duration: expected at most {allowed}ms, because of `minutes` in [capacity]");
            return Err(ApiError::invalid(detail));
        }
        check(Some(&corrected))?;
        self.workflows.put(group, Arc::clone(&corrected)).await?;
        let correct = Command::Correct { session: id, definition: corrected.hash, version: release.version };
        let lock = self.take_lock(tenant, id, &request).await?;
        self.store.propose_once_with(group, id, &request, (lock, correct)).await
    }
}

/// Refuses a retry that could only fail again at a limit, or that would ignore an edit or pay twice.
fn check_retry(
    view: &impl Read,
    (id, row, definition): (SessionId, &SessionRow, &Definition),
    corrected: Option<&Definition>,
) -> Result<()> {
    corrected.map_or(Ok(()), |corrected| edits::check_correction(view, (id, row, definition), corrected))?;
    let keeps_limits = corrected.is_none_or(|corrected| corrected.limits == definition.limits);
    if let Some(reason) = row.limit_against_retry(&row.limits).filter(|_| keeps_limits) {
        let (spent, limit, unit) = (reason.spent, reason.limit, reason.unit());
        let name = if reason.code == "cost" { "cost_usd" } else { &reason.code };
        let mut detail = format!(
            "{spent} of {limit} {unit} would be spent: go on with \
             `orchestra sessions resume {id} --raise {name}=AMOUNT`"
        );
        if row.parent().is_some() {
            detail += "; if its parent still needs it, raise the limit in its workflow, and retry the parent with a \
                       changed `child` step";
        }
        return Err(ApiError::new(error::STILL_EXCEEDED, detail));
    }
    let has_numbered_keys = row.keys.as_ref().is_none_or(|keys| keys.numbered_scopes > 0);
    let repeated = has_numbered_keys.then(|| machine::repeated_by_retry(view, id, definition)).flatten();
    let Some(step) = repeated else { return Ok(()) };
    let failure = view.step(id, step).and_then(|row| row.failed).map_or(0, |seq| seq.0);
    let detail = format!(
        "step {} would start over and repeat completed effects under new keys, because its recovery began before \
         feature level 5: fork the session from before the step's first failure, at the latest from before \
         event {failure}",
        Values::new(view, id, definition).path(step)
    );
    Err(ApiError::new(error::CONFLICT, detail))
}
