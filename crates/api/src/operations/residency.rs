//! What a tenant may do outside the regions that it is kept within. It may have data there from before that rule.

use super::{right::Right, table::Operation};

impl Operation {
    /// Whether it only reads, stops or deletes what a tenant has stored, so that every region accepts it.
    #[must_use]
    pub const fn ignores_residency(self) -> bool {
        match self.right() {
            Some(
                Right::SessionsRead
                | Right::SessionsExport
                | Right::SessionsCancel
                | Right::SessionsDelete
                | Right::SchedulesRead
                | Right::ConversationsRead
                | Right::ConversationsDelete
                | Right::MemoryRead,
            ) => true,
            _ => matches!(
                self,
                Self::PauseSchedule | Self::DeleteSchedule | Self::DeleteNamespace | Self::DeleteRecord
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::Retry;

    #[test]
    fn outside_its_regions_a_tenant_only_reads_stops_and_deletes() {
        let changes: Vec<&str> = Operation::routes()
            .filter(|(operation, route)| operation.ignores_residency() && route.policy.retry != Retry::Read)
            .map(|(operation, _)| operation.name())
            .filter(|name| !name.starts_with("Delete"))
            .collect();
        assert_eq!(changes, ["CancelSession", "PauseSchedule"]);
        assert!(Operation::StreamSession.ignores_residency() && !Operation::Work.ignores_residency());
    }
}
