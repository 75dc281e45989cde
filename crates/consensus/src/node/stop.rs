//! Why a node has stopped writes, and which it still takes.

use machine::{Command, MemoryUpdate, ScheduleUpdate, TenantStatus, TenantUpdate};

/// How much a node has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// The disk is down to its reserve, which is for the writes that free space.
    Full,
    /// Nothing can be written.
    Halted,
    /// The cause is gone, but only a restart clears the error that it has left.
    Stuck,
}

/// What a node that lacks disk space can do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// It can flush, and so purge its logs and compact.
    Relievable,
    /// A flush would fail. Something else has to free space.
    Exhausted,
}

/// A stop of writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stop {
    pub(crate) reason: String,
    pub(crate) severity: Severity,
    /// `None` if the disk has enough space.
    pub(crate) shortage: Option<Shortage>,
}

impl Stop {
    /// Whether even the reserve is closed. Until then, a replica takes all that its leader or owner sends, because the
    /// removals are among it.
    pub(crate) fn is_total(&self) -> bool {
        self.severity > Severity::Full
    }

    pub(crate) fn refuses(&self, command: &Command) -> bool {
        self.is_total() || !frees_space(command)
    }
}

/// Whether a command removes data, or has to precede one that does.
fn frees_space(command: &Command) -> bool {
    match command {
        Command::Named { command, .. } | Command::Once { command: Some(command), .. } => frees_space(command),
        Command::Delete { .. }
        | Command::Archived(_)
        | Command::DeleteConversation { .. }
        | Command::Memory { update: MemoryUpdate::Remove { .. } | MemoryUpdate::Delete, .. }
        | Command::Schedule { update: ScheduleUpdate::Remove, .. }
        | Command::LimitQueue { limit: None, .. }
        | Command::Tenant { update: TenantUpdate::SetStatus(TenantStatus::Deleting) | TenantUpdate::Forget, .. }
        | Command::Tenant { update: TenantUpdate::ResetBudgetKey(_), .. }
        // Expiry.
        | Command::FireTimers
        // Only a session that has ended can be deleted.
        | Command::Cancel { .. }
        // A new leader fires no timer before this.
        | Command::Redispatch(_) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use ids::SessionId;

    use super::*;

    #[test]
    fn the_reserve_is_only_for_what_frees_space() {
        let session = SessionId::default();
        let once = |command| Command::Once { session, id: 1, command: Some(Box::new(command)) };
        let commands = [
            Command::FireTimers,
            Command::Delete { session },
            once(Command::Cancel { session, reason: String::new() }),
            once(Command::Retry { session }),
            Command::Tally,
        ];
        let refused = |severity| {
            let stop = Stop { reason: String::new(), severity, shortage: None };
            commands.each_ref().map(|command| stop.refuses(command))
        };
        assert_eq!(refused(Severity::Full), [false, false, false, true, true]);
        assert_eq!(refused(Severity::Halted), [true; 5]);
    }
}
