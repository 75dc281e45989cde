//! Tells the entries that an idle shard adds from those that change what users have stored.

use ::machine::{Command, ledger::LedgerUpdate};
use ids::Position;
use tokio::time::Instant;

/// What a replica has applied lately. Ticks, measurements of nodes and consistency checks are no changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Activity {
    /// No entry after this index of the log has changed the shard, its leader or its members.
    pub changed_index: u64,
    /// No entry after this position has changed the shard.
    pub changed_position: Position,
    /// When the latest tick was applied. `None` if the process has only replayed ticks since it started.
    pub ticked: Option<Instant>,
}

/// Whether an idle shard gets such a command, so that nothing of a user's is lost with it.
pub(crate) fn is_routine(command: &Command) -> bool {
    match command {
        Command::Ledger(update) => {
            matches!(**update, LedgerUpdate::Tick { .. } | LedgerUpdate::Measure { .. })
        }
        command => matches!(command, Command::CheckDigest { .. }),
    }
}

pub(super) fn is_tick(command: &Command) -> bool {
    matches!(command, Command::Ledger(update) if matches!(**update, LedgerUpdate::Tick { .. }))
}
