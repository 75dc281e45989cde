//! The audit log: administrative actions and denials.

use std::{fmt, str::FromStr};

use ids::{Digest, Timestamp};
use machine::AuditLink;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    text::Text,
};

/// Maximum number of entries in a page.
pub const PAGE_MAX: usize = 1_000;
/// Maximum number of findings in a verification.
pub const FINDINGS_MAX: usize = 100;

/// Lists entries.
pub const LIST: Endpoint<AuditQuery, (), AuditPage> = Endpoint::new(Operation::ListAuditLog, |doc| {
    doc.summary("List the administrative actions and denials of all tenants, by default oldest first")
        .problem(404, "The node has no `[audit]`");
});

/// Verifies the chain.
pub const VERIFY: Endpoint<VerifyAuditQuery, (), AuditVerdict> =
    Endpoint::new(Operation::VerifyAuditLog, |doc| {
        doc.summary("Verify the audit log in the replica of the node that answers")
            .problem(404, "The node has no `[audit]`");
    });

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &VERIFY];

/// How a recorded request ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditOutcome {
    /// It was carried out.
    Done,
    /// The caller is unknown, or lacks a right.
    Denied,
    /// It was refused for another reason.
    Failed,
    /// It may have been carried out: the node failed or stopped, or the caller went away.
    #[default]
    Unknown,
}

/// Something that was done or denied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AuditEntry {
    /// The number of its row; absent while it waits to be chained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// Its id, in 32 hexadecimal digits. A sink may get an entry more than once.
    pub id: String,
    /// When the request arrived.
    pub at: Text<Timestamp>,
    /// The name of the operation, such as `RemoveNode`.
    pub action: String,
    /// The session, workflow or other thing that the request names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The query or body, of operations that change settings. For a count: how often each action was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// How it ended.
    pub outcome: AuditOutcome,
    /// The code of its error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of requests that it stands for: more than 1 if a flood was counted.
    pub count: u64,
    /// Who has asked; absent without a valid credential.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The tenant of the subject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The roles of the subject.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// The id of the token or certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// The address of the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// `http` or `grpc`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The header `X-Request-Id`, as the client or a proxy has sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The name of the node that was asked.
    pub node: String,
    /// The number of its region.
    pub region: u16,
    /// The authentication code of its row; absent while it waits to be chained.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mac: Option<Text<Digest>>,
    /// Whether none of the node's keys has written its row.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub suspect: bool,
}

/// Which entries to list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditQuery {
    /// Only rows with a higher number: the `next` of the page before.
    pub after: Option<u64>,
    /// Lists from the end of the log backwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub newest_first: bool,
    /// Only rows with a lower number: with `newest_first`, the `next` of the page before.
    pub before: Option<u64>,
    /// Only entries from this time on, in UTC.
    pub since: Option<Text<Timestamp>>,
    /// Only those of this subject.
    pub subject: Option<String>,
    /// Only those of the subjects of this tenant.
    pub tenant: Option<String>,
    /// Only those of this action.
    pub action: Option<String>,
    /// Only those that name this session, workflow or other thing.
    pub object: Option<String>,
    /// Only those that were denied.
    #[serde(default)]
    pub denied: bool,
    /// The maximum number of entries; 100 by default.
    #[schemars(range(min = 1, max = PAGE_MAX))]
    pub limit: Option<usize>,
}

impl AuditQuery {
    /// Whether an entry passes the filters.
    #[must_use]
    pub fn matches(&self, entry: &AuditEntry) -> bool {
        self.since.is_none_or(|since| entry.at >= since)
            && (self.subject.is_none() || self.subject == entry.subject)
            && (self.tenant.is_none() || self.tenant == entry.tenant)
            && self.action.as_ref().is_none_or(|action| *action == entry.action)
            && (self.object.is_none() || self.object == entry.object)
            && (!self.denied || entry.outcome == AuditOutcome::Denied)
    }
}

/// A page of the audit log.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AuditPage {
    /// Chained entries, in the order of their rows. With filters, a page may be empty although more follow.
    pub entries: Vec<AuditEntry>,
    /// The `after` of the next page, also for rows that do not exist yet. With `newest_first`, its `before`.
    pub next: u64,
    /// Whether more rows exist already.
    pub more: bool,
    /// On the page with the newest row: the latest of the entries that wait at this node to be chained.
    pub waiting: Vec<AuditEntry>,
    /// Whether more than `limit` entries wait. The earlier ones are listed once they are chained.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more_waiting: bool,
    /// Whether the node may lack rows, because it has no quorum or belongs to a standby.
    pub stale: bool,
}

/// What to verify beyond the chain itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifyAuditQuery {
    /// A row that the log must have, as `SEQ:MAC`: the `head` of an earlier verification, or from a sink.
    #[schemars(regex(pattern = "^[1-9][0-9]{0,18}:[0-9a-f]{64}$"))]
    pub head: Option<String>,
}

/// A row with its authentication code, written as `SEQ:MAC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Anchor(pub AuditLink);

impl fmt::Display for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0.seq, self.0.mac)
    }
}

impl FromStr for Anchor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let link = text.split_once(':').and_then(|(seq, mac)| {
            Some(AuditLink { seq: seq.parse().ok().filter(|seq| *seq > 0)?, mac: mac.parse().ok()? })
        });
        link.map(Self).ok_or("expected SEQ:MAC, the number of a row and its 64 hexadecimal digits")
    }
}

/// The result of a verification.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AuditVerdict {
    /// Whether nothing was found.
    pub intact: bool,
    /// The name of the node whose replica was verified.
    pub node: String,
    /// The number of stored rows.
    pub rows: u64,
    /// The last row as `SEQ:MAC`; null if there has never been one.
    pub head: Option<String>,
    /// The first 100 findings.
    pub findings: Vec<AuditFinding>,
    /// Whether there are further findings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more_findings: bool,
    /// Whether the node may lack rows, because it has no quorum or belongs to a standby.
    pub stale: bool,
}

/// Consecutive rows with the same fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditFinding {
    /// What is wrong with them.
    pub fault: AuditFault,
    /// The number of the first.
    pub from: u64,
    /// The number of the last.
    pub to: u64,
}

/// What is wrong with a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditFault {
    /// It is not what was written.
    Changed,
    /// It is missing.
    Removed,
    /// It is not part of the chain.
    Added,
    /// It names a key that the node does not have.
    UnknownKey,
    /// The head of the log was missing or not authentic while this row was the last, so later ones may be missing.
    Unsealed,
}
