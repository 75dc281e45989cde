//! Requests and responses about the records of a namespace.

use machine::limits::MEMORY_KEY_BYTES_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use workflow::MemoryReason;

use crate::sessions::default_limit;

/// Maximum number of records per page or search. A record has up to 64 KiB.
pub const RECORDS_MAX: usize = 100;

/// A record of agent memory.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    /// Identifies the record within its namespace.
    pub key: String,
    /// Grows whenever the record is written.
    pub version: u64,
    /// The text that searches find.
    pub content: String,
    /// Any JSON.
    pub metadata: Value,
    /// From 0 to 1.
    pub importance: f64,
    /// When it was last written.
    #[schemars(extend("format" = "date-time"))]
    pub written_at: String,
    /// When it expires; null for never.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
}

/// Selects a page of records.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordsQuery {
    /// Only records whose keys begin with this.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// Page size; values outside 1 to 100 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of records.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecordPage {
    /// The records, by key.
    pub records: Vec<Record>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// A request to write records, all or none.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WriteBody {
    /// At most 64.
    pub records: Vec<NewRecord>,
}

/// A record to be written.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecord {
    /// At most 256 bytes. A record with the same key is replaced; without one, the record gets a new key.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = MEMORY_KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The text that searches find, at most 64 KiB.
    pub content: String,
    /// Any JSON of at most 8 KiB; `{}` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    /// Prolongs the record's life by up to twice.
    #[serde(default)]
    #[schemars(range(min = 0, max = 1))]
    pub importance: f64,
    /// Multiplies the record's life: by 3, 2, 1.5 or 0.8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    #[schemars(extend("enum" = ["user_correction", "positive_feedback", "successful_answer", "routine_query", null]))]
    pub reason: Option<MemoryReason>,
    /// Whether its life begins from the namespace's long term; by default, if its importance is at least 0.7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_term: Option<bool>,
    /// Maximum life; 0 for no limit beyond the namespace's.
    #[serde(default)]
    pub ttl_ms: u64,
    /// When it expires, in RFC 3339, or `never`: an edit gives what the record had. Only the namespace's retention
    /// limits it. Excludes `reason`, `long_term` and `ttl_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// Version that the record with this key must have, or nothing is written; 0 if there must be none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

impl NewRecord {
    /// The `expires_at` of a record that is kept until it is deleted.
    pub const NEVER: &str = "never";
}

/// The records that were written.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WrittenRecords {
    /// Their keys, in the order of the records.
    pub keys: Vec<String>,
}

/// Selects a record.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KeyQuery {
    /// Key of the record, at most 256 bytes.
    #[schemars(length(min = 1, max = MEMORY_KEY_BYTES_MAX))]
    pub key: String,
}

/// Selects the record to delete.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteQuery {
    /// Key of the record, at most 256 bytes.
    #[schemars(length(min = 1, max = MEMORY_KEY_BYTES_MAX))]
    pub key: String,
    /// Version that the record must have, or it is not deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
}

/// A search for records.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SearchBody {
    /// The text to search for. Without words, all records match, the newest first.
    #[serde(default)]
    pub text: String,
    /// Only records whose keys begin with this.
    #[serde(default)]
    pub prefix: String,
    /// What the search is about, which decides between similar records.
    #[serde(default)]
    pub context: String,
    /// Values that the records have in their metadata. Of a list, they need one.
    #[serde(default)]
    pub metadata: Map<String, Value>,
    /// Maximum number of records. By default, as the namespace is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = RECORDS_MAX))]
    pub limit: Option<usize>,
    /// Minimum score. By default, as the namespace is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1))]
    pub min_score: Option<f64>,
    /// As for the namespace, whose setting is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub half_life_ms: Option<u64>,
}

/// The result of a search.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordMatches")]
pub struct FoundRecords {
    /// The matching records, the best first.
    pub records: Vec<RecordMatch>,
    /// Why all or some records were searched by words only, although the node is configured to search by meaning.
    pub degraded: Option<String>,
    /// Number of records of the namespace that have no vector of the embedding model, or none yet.
    #[serde(default)]
    pub without_vector: usize,
}

/// A record that a search has found.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct RecordMatch {
    /// The record.
    #[serde(flatten)]
    pub record: Record,
    /// From 0 to 1: the similarity of the texts, and the share of the text's words that the record contains, of which
    /// rare ones count more.
    pub score: f64,
}

/// Selects the changes of a namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangesQuery {
    /// `next` of the previous response; by default, only later changes are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// How long to wait if there are none, at most 20,000.
    #[serde(default)]
    pub wait_ms: u64,
}

/// Changes of a namespace.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordChanges")]
pub struct Changes {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// `after` for the next request.
    pub next: u64,
    /// Whether no removal is missing. Removals are remembered for an hour.
    pub complete: bool,
}

/// A record that was written or deleted.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RecordChange")]
pub struct Change {
    /// Key of the record.
    pub key: String,
    /// The record; null if it was deleted or has expired.
    pub record: Option<Record>,
}
