//! Receives snapshots.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use proto::peer::{self, SnapshotPart, snapshot_part::Part};
use storage::Import;
use tonic::{Status, Streaming};

use super::{Service, Throttle, requests::DAMAGED};
use crate::{
    node::stop::Stop,
    raft::{SnapshotSource, records},
};

/// Delay of a refusal. The leader tries again at once, and begins to read its shard or its log each time.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn refuse(reason: &str) -> Status {
    tokio::time::sleep(REFUSAL_DELAY).await;
    Status::unavailable(reason)
}

impl Service {
    /// Receives a snapshot and installs it.
    pub(super) async fn receive_snapshot(
        &self,
        mut parts: Streaming<SnapshotPart>,
    ) -> Result<peer::SnapshotResponse, Status> {
        let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        let Some(Part::Head(head)) = parts.message().await?.and_then(|part| part.part) else {
            return Err(Status::invalid_argument("a snapshot must start with its head"));
        };
        let group = self
            .group(head.shard)
            .ok_or_else(|| Status::unavailable("the shard is not running on this node"))?;
        if group.is_silent() {
            return Err(refuse(DAMAGED).await);
        }
        let stopped = self.stopped.borrow().clone();
        if let Some(Stop { reason, .. }) = stopped.filter(Stop::is_total) {
            return Err(refuse(&reason).await);
        }
        let vote = head.vote.map(records::to_vote);
        let vote =
            vote.ok_or_else(|| Status::invalid_argument("the head of the snapshot lacks its leader's vote"))?;
        let (log_id, membership) = records::open_applied(&head.applied).map_err(|error| internal(&error))?;
        tracing::info!(shard = %group.shard(), "receiving snapshot");
        let (state, shard, applied) = (Arc::clone(&self.state), group.shard(), head.applied);
        let import = blocking(move || state.import(shard, applied)).await?;
        let mut stopped = self.stopped.clone();
        let is_total = |stop: &Option<Stop>| stop.as_ref().is_some_and(Stop::is_total);
        let import = tokio::select! {
            import = receive_rows(&mut parts, import, &self.intake) => import?,
            // The rest of the disk is needed to remove these rows again.
            () = async { drop(stopped.wait_for(is_total).await) } => {
                return Err(Status::resource_exhausted("writes stopped while the snapshot arrived"));
            }
        };
        let (rows, _) = import.rows_and_checksum();
        let meta = openraft::type_config::alias::SnapshotMetaOf::<crate::raft::Types> {
            last_log_id: log_id,
            last_membership: membership,
        };
        let snapshot =
            openraft::storage::Snapshot { meta, snapshot: SnapshotSource::Staged(Box::new(import)) };
        let SnapshotResponse { vote, .. } = group
            .raft()
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        tracing::info!(shard = %group.shard(), rows, "installed snapshot");
        Ok(peer::SnapshotResponse { vote: Some(records::vote(&vote)) })
    }
}

/// Receives the rows of a snapshot, whose head has been received.
pub(crate) async fn receive_rows(
    parts: &mut Streaming<SnapshotPart>,
    mut import: Import,
    intake: &Throttle,
) -> Result<Import, Status> {
    loop {
        match parts.message().await?.and_then(|part| part.part) {
            Some(Part::Rows(rows)) if rows.keys.len() == rows.values.len() => {
                intake.take(rows.keys.iter().chain(&rows.values).map(Bytes::len).sum()).await;
                let put = move || import.put(rows.keys.into_iter().zip(rows.values)).map(|()| import);
                import = blocking(put).await?;
            }
            Some(Part::End(end)) if (end.rows, end.crc32c) == import.rows_and_checksum() => {
                return Ok(import);
            }
            Some(Part::End(_)) => {
                return Err(Status::data_loss("rows are missing, or were corrupted in transit"));
            }
            // tonic ends a canceled upload like a finished one, so only `Part::End` shows that nothing is missing.
            _ => return Err(Status::data_loss("the stream ended before the snapshot was complete")),
        }
    }
}

/// Runs a disk operation on a thread where blocking is allowed.
pub(crate) async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> Result<T, storage::Error> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(operation).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(Status::data_loss(error.to_string())),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}
