//! Rows of agent memory.

use alloc::{string::String, vec::Vec};

use ids::Timestamp;

use crate::{MemoryPolicy, Value};

/// A namespace of agent memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceRow {
    /// Owning tenant.
    pub tenant: String,
    /// Name, unique within the tenant.
    pub name: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// How long records are kept, and how they are searched.
    pub policy: MemoryPolicy,
    /// Number of its last change.
    pub change: u64,
    /// The last change that removed a record and is itself forgotten. An index that has not seen it must be rebuilt.
    pub forgotten: u64,
    /// Number of records.
    pub records: u64,
    /// Total size of keys, contents and metadata.
    pub bytes: u64,
}

/// A record of agent memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryRow {
    /// Number of its last change.
    pub change: u64,
    /// Number of the change that wrote it. Later ones only add vectors.
    pub version: u64,
    /// When it was written.
    pub written_at: Timestamp,
    /// When it expires; `None` for never.
    pub expires_at: Option<Timestamp>,
    /// Its importance, in 1/1000.
    pub importance: u16,
    /// The text that searches find.
    pub content: String,
    /// Any JSON.
    pub metadata: Value,
    /// Its vectors, once searches have needed them: at most [`crate::limits::MEMORY_MODELS_MAX`], the latest last.
    pub embeddings: Vec<Embedding>,
}

/// The vector of a text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Embedding {
    /// The model that it is from. Only vectors of the same model are comparable.
    pub model: String,
    /// 32-bit floating-point numbers, little-endian.
    pub vector: Value,
}

/// The latest change of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryChangeRow {
    /// Key of the record.
    pub key: String,
    /// Whether the change removed it.
    pub removed: bool,
}

/// What happened in a namespace of agent memory within an hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUsageRow {
    /// Number of records written, including copies and new versions.
    pub written: u64,
    /// Number of records deleted.
    pub deleted: u64,
    /// Number of records that expired.
    pub expired: u64,
    /// Number of records after the last of these changes.
    pub records: u64,
    /// Their size, as in [`NamespaceRow::bytes`].
    pub bytes: u64,
}
