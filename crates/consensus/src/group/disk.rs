//! A replica's part in the disk maintenance of its node.

use ids::Position;
use machine::Read as _;

use crate::{Group, raft::Applied};

impl Group {
    /// Why the data directory must never be used again, even after a restart, if so.
    pub(crate) fn quarantine_reason(&self) -> Option<String> {
        self.machine.diverged().or_else(|| self.links.outdated())
    }

    /// Why the rows of this replica cannot be written, if so.
    pub(crate) fn write_error(&self) -> Option<String> {
        self.machine.failing()
    }

    /// The last entry that is applied and on disk. It is committed, so Raft never truncates it.
    pub(crate) fn durable_end(&self) -> Option<u64> {
        if let Some(damage) = self.damage() {
            // So that a release that knows nothing of repairs refuses to start with less than this.
            return damage.log_end;
        }
        let applied = self.machine.applied().id?;
        // 0 also means that the log is empty, as after a snapshot was installed.
        Some(applied.index().min(self.log.durable())).filter(|end| *end > 0)
    }

    /// How far this replica has applied its log.
    pub(crate) fn applied(&self) -> Applied {
        self.machine.applied()
    }

    /// Records that everything up to `applied` is flushed, which lets Raft purge the log.
    pub(crate) async fn flushed(&self, applied: Applied) {
        self.machine.flushed(applied);
        // The replica may have stopped.
        let _ = self.raft.trigger().snapshot().await;
    }

    /// How many of the last applied entries take about `bytes_max` bytes, but at most `entries_max`.
    pub(crate) fn entries_within(&self, entries_max: u64, bytes_max: u64) -> u64 {
        let last = self.latest().shard().position.0;
        let bytes = |entries: u64| {
            let mean = self.machine.mean_entry_bytes(Position(last.saturating_sub(entries)));
            mean.unwrap_or(0).saturating_mul(entries.min(last))
        };
        let mut entries = entries_max;
        while bytes(entries) > bytes_max {
            entries -= entries.div_ceil(8);
        }
        entries
    }

    /// Purges the log up to and including a flushed entry.
    pub(crate) async fn purge_log(&self, upto: u64) {
        // The replica may have stopped.
        let _ = self.raft.trigger().purge_log(upto).await;
    }
}
