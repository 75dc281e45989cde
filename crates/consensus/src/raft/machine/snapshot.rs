//! Builds and installs snapshots. Building one only flushes the state database; its rows are read when they are sent.

use std::{io, sync::Arc};

use ::machine::Read as _;
use ids::ShardId;
use openraft::{
    RaftSnapshotBuilder,
    type_config::alias::{SnapshotMetaOf, SnapshotOf},
};
use storage::{Exported, Import, StateDb};

use super::{Applied, RETRY_PAUSE, StateMachine};
use crate::{Activity, raft::Types, versions};

pub(super) type Snapshot = SnapshotOf<Types, SnapshotSource>;
pub(super) type SnapshotMeta = SnapshotMetaOf<Types>;

/// The rows of a snapshot.
#[derive(Debug)]
pub enum SnapshotSource {
    /// A reference to the live state, whose rows are read when a peer needs them.
    Live {
        /// The database.
        db: Arc<StateDb>,
        /// The shard.
        shard: ShardId,
    },
    /// Rows received from a peer, staged next to the current state.
    Staged(Box<Import>),
}

impl StateMachine {
    /// Records that everything up to `applied`, captured before a flush, is on disk.
    pub(crate) fn flushed(&self, applied: Applied) {
        *self.captured.lock() = Some(self.advance_flushed(applied));
    }

    /// Returns how far the state is on disk. A snapshot that was installed during the flush is beyond `applied`.
    fn advance_flushed(&self, applied: Applied) -> Applied {
        let mut flushed = self.flushed.lock();
        if applied.id >= flushed.id {
            *flushed = applied;
        }
        flushed.clone()
    }

    /// Replaces the shard's state with a snapshot.
    pub(super) async fn replace_state(
        &self,
        meta: &SnapshotMeta,
        snapshot: SnapshotSource,
    ) -> io::Result<()> {
        let import = match snapshot {
            SnapshotSource::Staged(import) => *import,
            SnapshotSource::Live { db, shard } if Arc::ptr_eq(&db, &self.db) && shard == self.shard => {
                return Ok(());
            }
            SnapshotSource::Live { db, shard } => copy(&db, shard, &self.db, self.shard)?,
        };
        self.install(import).await?;
        let applied = Applied { id: meta.last_log_id, membership: Arc::new(meta.last_membership.clone()) };
        *self.flushed.lock() = applied.clone();
        *self.captured.lock() = None;
        self.reload_row();
        let changed_index = applied.id.map_or(0, |id| id.index());
        let changed_position = self.db.latest(self.shard).shard().position;
        *self.activity.lock() = Activity { changed_index, changed_position, ticked: None };
        self.set_applied(applied);
        let in_effect = self.db.latest(self.shard).shard().machine_version;
        versions::check(in_effect).map_err(|error| self.stop_permanently(error.to_string()))
    }

    /// Installs a received snapshot. Waits while writes fail: after an error, Raft would shut the shard down.
    async fn install(&self, mut import: Import) -> io::Result<()> {
        loop {
            // This flushes twice, so it must not run on a thread that handles heartbeats.
            let attempt = tokio::task::spawn_blocking(move || {
                let installed = import.install();
                (import, installed)
            });
            let (returned, installed) = attempt.await.map_err(io::Error::other)?;
            import = returned;
            match installed {
                Ok(()) => break,
                Err(error) if error.is_io() => {
                    if self.failing.lock().replace(error.to_string()).is_none() {
                        tracing::error!(shard = %self.shard, %error, "cannot install snapshot; retrying");
                    }
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if self.failing.lock().take().is_some() {
            tracing::info!(shard = %self.shard, "finished installing snapshot after a retry");
        }
        Ok(())
    }

    pub(super) fn snapshot(&self, applied: Applied) -> Snapshot {
        Snapshot {
            meta: SnapshotMeta {
                last_log_id: applied.id,
                last_membership: Arc::unwrap_or_clone(applied.membership),
            },
            snapshot: SnapshotSource::Live { db: Arc::clone(&self.db), shard: self.shard },
        }
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let captured = self.captured.lock().take();
        if let Some(captured) = captured {
            return Ok(self.snapshot(captured));
        }
        let applied = self.applied();
        // After an error, Raft would shut the shard down.
        while let Err(error) = self.db.flush() {
            if !error.is_io() {
                return Err(error.into());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(self.snapshot(self.advance_flushed(applied)))
    }
}

/// Copies a shard from one database to another, where it is staged next to the current state.
pub(crate) fn copy(
    from: &StateDb,
    shard: ShardId,
    to: &Arc<StateDb>,
    as_shard: ShardId,
) -> Result<Import, storage::Error> {
    let mut import = None;
    from.export(shard, |part| {
        match (part, &mut import) {
            (Exported::Applied(applied), slot) => *slot = Some(to.import(as_shard, applied)?),
            (Exported::Rows(rows), Some(import)) => import.put(rows)?,
            (Exported::Rows(_), None) => {}
        }
        Ok::<_, storage::Error>(())
    })?;
    let empty = || storage::Error::Corrupt { place: format!("shard {shard}"), reason: "it is empty".into() };
    import.ok_or_else(empty)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use openraft::storage::RaftStateMachine as _;
    use record::raft;
    use storage::StateOptions;

    use super::*;
    use crate::raft::records;

    #[tokio::test]
    async fn a_flush_that_began_before_a_snapshot_does_not_hide_it() {
        let temp = tempfile::tempdir().unwrap();
        let options = StateOptions { block_cache_bytes: 1 << 20, cached_rows: 64 };
        let db = Arc::new(StateDb::open(temp.path(), options).unwrap());
        let mut machine = StateMachine::open(db, ShardId(0)).unwrap();
        let id = |index| Some(records::to_log_id(raft::LogId { term: 1, node: 1, index }));
        for index in [90, 10] {
            machine.flushed(Applied { id: id(index), membership: Arc::default() });
        }
        assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().meta.last_log_id, id(90));
        assert_eq!(machine.build_snapshot().await.unwrap().meta.last_log_id, id(90));
    }
}
