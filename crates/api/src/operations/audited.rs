//! What the audit log records of each operation.
//!
//! This follows from the table, so a new operation that changes something is recorded unless it is exempted here.

use super::{Operation, Retry};

/// The operations below these paths repair or examine a cluster.
const ESSENTIAL: [&str; 5] = ["/v1/cluster", "/v1/standby", "/v1/backups", "/v1/log", "/v1/audit"];
/// The requests below these paths hold settings, and neither secrets nor the data of sessions.
const SETTINGS: [&str; 9] = [
    "/v1/cluster",
    "/v1/standby",
    "/v1/log",
    "/v1/audit",
    "/v1/budgets",
    "/v1/queues",
    "/v1/cache",
    "/v1/tokens",
    "/v1/tenants",
];

/// Which requests of an operation the audit log records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audited {
    /// Only those that are denied.
    Denials,
    /// Each one.
    Action,
    /// The first of a caller in each minute, and how many followed: its clients repeat it by design.
    Reading,
}

impl Operation {
    /// Which of its requests the audit log records.
    #[must_use]
    pub fn audited(self) -> Audited {
        let policy = self.http().map(|route| route.policy).or_else(|| self.grpc().map(|rpc| rpc.policy));
        match self {
            // The daily work of programs, which has a history of its own.
            Self::StartSession
            | Self::StartSessions
            | Self::CreateChatCompletion
            | Self::CreateResponse
            | Self::CreateEmbeddings
            | Self::ServeMcp
            | Self::ServeA2a
            | Self::ServeA2aWithSlash
            | Self::SignalSession
            | Self::UpdateSession
            | Self::ScoreSession
            | Self::ContinueImport
            | Self::SendMessage
            | Self::WriteRecords
            | Self::ImportDocument
            | Self::DeleteRecord
            | Self::CallHttp
            | Self::Work => Audited::Denials,
            Self::ExportSession | Self::ExportSessionParts | Self::ListOrphans | Self::VerifyAuditLog => {
                Audited::Action
            }
            Self::ListAuditLog | Self::GetCheckpointFile => Audited::Reading,
            _ if policy.is_some_and(|policy| policy.retry == Retry::Read) => Audited::Denials,
            _ => Audited::Action,
        }
    }

    /// Whether it must work even if the audit log is full, because it may be what lets the log go on.
    #[must_use]
    pub fn is_essential(self) -> bool {
        self.is_below(&ESSENTIAL)
    }

    /// Whether the audit log records the query or body of its requests.
    #[must_use]
    pub fn has_audited_request(self) -> bool {
        self.is_below(&SETTINGS)
    }

    fn is_below(self, paths: &[&str]) -> bool {
        self.http().is_some_and(|route| paths.iter().any(|path| route.path.starts_with(path)))
    }
}
