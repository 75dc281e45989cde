//! Manifest of a backup.

use serde::{Deserialize, Serialize};

use crate::Signature;

/// The newest format version of manifests, which encrypted backups have. Newer ones are rejected.
pub const FORMAT: u32 = 2;
/// Format version of backups that are not encrypted.
pub const PLAIN_FORMAT: u32 = 1;

/// Contents of a backup. Later versions may add fields within the same format; unknown ones are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Format version of this manifest.
    pub format: u32,
    /// Id of the backup. Later backups have greater ids.
    pub id: String,
    /// Start time in RFC 3339. The backup contains everything acknowledged before it.
    pub created_at: String,
    /// Version of the node that was backed up.
    pub version: String,
    /// Id of the cluster.
    pub cluster: String,
    /// Region of the node.
    pub region: u16,
    /// Id of the database that the shared files belong to.
    pub database: String,
    /// All shards.
    pub shards: Vec<Shard>,
    /// All files.
    pub files: Vec<File>,
    /// Configuration of the node. It contains no secrets: no configuration does.
    pub config: serde_json::Value,
    /// What the signature said when the manifest was read from a store.
    #[serde(skip)]
    pub signature: Signature,
}

/// A shard in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// Shard number.
    pub shard: u16,
    /// Position of the last applied entry.
    pub position: u64,
    /// Digest of its rows in hexadecimal.
    pub digest: String,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// File name in the directory of the database.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// Whether other backups may share the file.
    pub shared: bool,
    /// Path in the store.
    #[serde(default)]
    pub path: String,
    /// SHA-256 checksum in hexadecimal.
    #[serde(default)]
    pub sha256: String,
}

impl Manifest {
    /// Total size of all files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}
