//! Updates of agent memory: what [`crate::Command::Memory`] does.

use alloc::{string::String, vec::Vec};

use ids::{NamespaceId, Timestamp};

use crate::{MemoryRow, Value};

/// An update of a namespace of agent memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemoryUpdate {
    /// Replaces the settings of the namespace. How long records are kept concerns those written from now on. Creates
    /// the namespace if necessary.
    Configure(MemoryPolicy),
    /// Writes records, all or none. Each replaces the one with its key. Creates the namespace if necessary.
    Write {
        /// The request that this is part of.
        request: MemoryRequest,
        /// The records: at most [`crate::limits::MEMORIES_PER_COMMAND`].
        records: Vec<NewMemory>,
    },
    /// Removes records, if they exist.
    Remove {
        /// The request that this is part of.
        request: MemoryRequest,
        /// Their keys: at most [`crate::limits::MEMORIES_PER_COMMAND`].
        keys: Vec<String>,
        /// The version that each of them must have, or nothing is removed.
        if_version: Option<u64>,
    },
    /// Adds records of another namespace as they were there, with their ages and vectors, unless there is one with
    /// their key. Those that have expired are left out. Creates the namespace if necessary.
    Copy {
        /// The records by their keys: at most [`crate::limits::MEMORIES_PER_COMMAND`].
        records: Vec<(String, MemoryRow)>,
    },
    /// Stores the vectors of records that have not changed since they were read.
    Embed {
        /// The namespace in which they were read: another one may have the same name now.
        id: NamespaceId,
        /// The model that the vectors are from.
        model: String,
        /// At most [`crate::limits::MEMORIES_PER_COMMAND`].
        vectors: Vec<NewVector>,
    },
    /// Deletes the namespace with its records, if it exists.
    Delete,
}

/// A request that its sender may repeat. The repetition succeeds without further effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryRequest {
    /// Its id, the same for every repetition.
    pub id: u128,
    /// How long it may be repeated, in milliseconds; at most [`crate::limits::MEMORY_REQUEST_MS`].
    pub repeatable_ms: u64,
}

/// The vector of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVector {
    /// Key of the record.
    pub key: String,
    /// Number of the change that the record had when it was read.
    pub change: u64,
    /// The vector: 32-bit floating-point numbers, little-endian.
    pub vector: Value,
}

/// A record to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMemory {
    /// Identifies it within its namespace.
    pub key: String,
    /// The text that searches find.
    pub content: String,
    /// Any JSON.
    pub metadata: Value,
    /// Its importance, in 1/1000; `0..=1000`. Prolongs its life by up to twice.
    pub importance: u16,
    /// Multiplier of its life, in 1/1000.
    pub weight: u16,
    /// Whether its life begins from the namespace's long term instead of the short one.
    pub long_term: bool,
    /// Maximum life in milliseconds; 0 for no limit beyond the namespace's.
    pub ttl_ms: u64,
    /// When it expires, or [`NewMemory::NEVER`], instead of after a life that the fields above decide. The namespace's
    /// retention still limits it. Since feature level 5.
    pub expires_at: Option<Timestamp>,
    /// The version that the record with this key must have, or nothing is written; 0 if there must be none.
    pub if_version: Option<u64>,
}

impl NewMemory {
    /// The expiry of a record that is kept until it is deleted.
    pub const NEVER: Timestamp = Timestamp(u64::MAX);
}

/// How long the records of a namespace are kept, and how it is searched unless a search says otherwise. 0 means no
/// limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryPolicy {
    /// Basic life of short-term records in milliseconds.
    pub short_term_ms: u64,
    /// Basic life of long-term records in milliseconds.
    pub long_term_ms: u64,
    /// Maximum life of all records in milliseconds.
    pub retention_ms: u64,
    /// Time in which a record loses half of what its youth adds to its score, in milliseconds; 0 if age does not
    /// matter.
    pub half_life_ms: u64,
    /// Maximum number of records that a search finds; 0 for the usual one.
    pub limit: u16,
    /// Minimum score, in 1/1000.
    pub min_score: u16,
}
