//! Retries of failed sessions, with their workflow or a corrected one.

use std::sync::Arc;

use api::{ApiError, Result, sessions::RetryRequest};
use ids::{SessionId, ShardId};
use machine::{Command, Feature, SessionStatus};

use super::{Sessions, steer::Request};
use crate::workflows::WorkflowRef;

impl Sessions {
    /// Runs the failed steps of a failed session again.
    pub async fn retry(
        &self,
        tenant: &str,
        id: SessionId,
        retry: RetryRequest,
        key: Option<&str>,
    ) -> Result<()> {
        let group = self.check_owner(tenant, id).await?;
        // Otherwise the request is a repetition or a mistake, and adds no running session.
        let has_failed = self.row_of(id).is_some_and(|row| row.status == SessionStatus::Failed);
        let _reservation = has_failed.then(|| self.quotas.admit_session(tenant)).transpose()?;
        let RetryRequest { workflow_source: source, latest } = retry;
        if source.is_empty() && !latest {
            let request = Request { tenant, key, parts: &["retry"] };
            return self.propose_once(group, id, &request, Command::Retry { session: id }).await;
        }
        if !source.is_empty() && latest {
            return Err(ApiError::invalid("expected at most one of `workflow_source` and `latest`"));
        }
        self.shards.check_level(group, Feature::Corrections.level(), "a corrected workflow needs").await?;
        let (row, current) = self.owned(&group.latest(), tenant, id)?;
        let workflow = if latest {
            // The correction was probably applied a moment ago, perhaps through another node.
            self.shards.read(self.shards.group(ShardId(0))?).await?;
            WorkflowRef::Name(row.workflow.clone())
        } else {
            WorkflowRef::Source(source.clone())
        };
        let (_, corrected) = self.workflows.definition(tenant, &workflow).await?;
        self.workflows.check_policy(tenant, &corrected)?;
        let (wanted, allowed) =
            (corrected.limits.duration_ms, self.capacity.capped(corrected.limits).duration_ms);
        if wanted != current.limits.duration_ms && wanted != allowed {
            let detail =
                format!("limits.duration: expected at most {allowed}ms, because of `minutes` in [capacity]");
            return Err(ApiError::invalid(detail));
        }
        self.workflows.put(group, Arc::clone(&corrected)).await?;
        let parts = ["correct", &source];
        let request = Request { tenant, key, parts: &parts };
        self.propose_once(group, id, &request, Command::Correct { session: id, definition: corrected.hash })
            .await
    }
}
