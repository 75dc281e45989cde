//! Requests and responses about whole namespaces.

use ids::Timestamp;
use machine::{MemoryPolicy, MemoryUsageRow, NamespaceRow};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{preset::Preset, records::RECORDS_MAX};
use crate::{Text, sessions::default_limit};

/// Selects a page of namespaces.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespacesQuery {
    /// Page size; values outside 1 to 500 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of namespaces.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "NamespaceList")]
pub struct NamespacePage {
    /// The namespaces, by name.
    pub namespaces: Vec<NamespaceInfo>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A namespace and its settings.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Namespace")]
pub struct NamespaceInfo {
    /// Name of the namespace.
    pub name: String,
    /// Number of records.
    pub records: u64,
    /// Total size of keys, contents and metadata.
    pub bytes: u64,
    /// When it was created.
    pub created_at: Text<Timestamp>,
    /// Basic life of short-term records; 0 for no limit.
    pub short_term_ms: u64,
    /// Basic life of long-term records; 0 for no limit.
    pub long_term_ms: u64,
    /// Maximum life of all records; 0 for no limit.
    pub retention_ms: u64,
    /// Time in which a record loses half of what its youth adds to its score; 0 if age does not matter in searches.
    pub half_life_ms: u64,
    /// Maximum number of records that a search finds; 0 for the usual limit.
    pub limit: u16,
    /// Minimum score of the records that a search finds.
    pub min_score: f64,
    /// In a list of a router: the name of the region that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl From<&NamespaceRow> for NamespaceInfo {
    fn from(row: &NamespaceRow) -> Self {
        let MemoryPolicy { short_term_ms, long_term_ms, retention_ms, half_life_ms, limit, min_score } =
            row.policy;
        Self {
            name: row.name.clone(),
            region: None,
            records: row.records,
            bytes: row.bytes,
            created_at: Text(row.created_at),
            short_term_ms,
            long_term_ms,
            retention_ms,
            half_life_ms,
            limit,
            min_score: f64::from(min_score) / 1_000.0,
        }
    }
}

// Clients may use a string for `P`, because a newer node may know more presets.
/// Settings of a namespace. What is absent is as in the preset, or stays as it is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Settings<P = Preset> {
    /// Sets both terms, `half_life_ms` and `limit` for a kind of memory; other fields replace single ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preset: Option<P>,
    /// Basic life of short-term records; 0 for no limit, as by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub short_term_ms: Option<u64>,
    /// Basic life of long-term records; 0 for no limit, as by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_term_ms: Option<u64>,
    /// Maximum life of all records; 0 for no limit, as by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention_ms: Option<u64>,
    /// Time in which a record loses half of what its youth adds to its score; 0 if age does not matter, as by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half_life_ms: Option<u64>,
    /// Maximum number of records that a search finds; 10 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = RECORDS_MAX))]
    pub limit: Option<usize>,
    /// Minimum score of the records that a search finds; 0 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1))]
    pub min_score: Option<f64>,
}

/// A request to copy a namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyBody {
    /// Name of the new namespace.
    pub to: String,
}

/// A copied namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CopiedNamespace")]
pub struct Copied {
    /// Number of records that were copied.
    pub records: u64,
    /// Last change of the original that the copy contains.
    pub change: u64,
}

/// How the vectors of a namespace in Redis compare with its records.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct VerifiedMemory {
    /// Number of records.
    pub records: u64,
    /// Number of vectors in Redis. It has those of replaced and removed records for a while, which searches ignore.
    pub in_redis: u64,
    /// Number of records whose vectors should be in Redis, but are missing or differ.
    pub wrong: u64,
    /// Keys of up to 100 of them.
    pub wrong_keys: Vec<String>,
    /// Number of records that were compared. Searches have not yet written the vectors of the others to Redis. If
    /// vectors belong in Redis and none can be compared, the request fails.
    pub compared: u64,
    /// Why no vectors of the namespace belong in Redis, so that there was nothing to compare.
    pub skipped: Option<String>,
}

/// Selects how changes are counted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// Length of the periods; days are in UTC.
    #[serde(default)]
    pub by: Period,
}

/// Length of the periods in which changes are counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    /// An hour.
    Hour,
    /// A day in UTC.
    #[default]
    Day,
}

impl Period {
    /// The length in hours.
    #[must_use]
    pub fn hours(self) -> u64 {
        match self {
            Self::Hour => 1,
            Self::Day => 24,
        }
    }
}

/// What happened in a namespace in the last 90 days.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemoryUsage {
    /// The periods in which something changed, in order.
    pub usage: Vec<Usage>,
}

/// What happened in a namespace within an hour or a day.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MemoryUsagePeriod")]
pub struct Usage {
    /// When the period began.
    pub from: Text<Timestamp>,
    /// Number of records written, including new versions and copies.
    pub written: u64,
    /// Number of records deleted.
    pub deleted: u64,
    /// Number of records that expired.
    pub expired: u64,
    /// Number of records after the last of these changes.
    pub records: u64,
    /// Their size: keys, contents and metadata.
    pub bytes: u64,
}

impl Usage {
    /// Describes the period that began at `from`.
    #[must_use]
    pub fn new(from: Timestamp, row: &MemoryUsageRow) -> Self {
        let MemoryUsageRow { written, deleted, expired, records, bytes } = *row;
        Self { from: Text(from), written, deleted, expired, records, bytes }
    }
}
