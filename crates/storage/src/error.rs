//! Storage errors.

use std::{io, path::PathBuf};

/// An error of the data directory or one of its databases.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O operation failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// Another process has locked the directory.
    #[error("{0} is in use by another process: stop it, or choose another data directory")]
    InUse(PathBuf),
    /// The directory is quarantined: its data must never be used again.
    #[error(
        "{path} is quarantined and must not be reused: {reason}; remove this node from the cluster and add \
         one with an empty directory"
    )]
    Quarantined {
        /// The directory.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// The directory is not a data directory.
    #[error("{path} is not an Orchestra data directory: {reason}")]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// How this was detected.
        reason: String,
    },
    /// The directory belongs to another node or cluster.
    #[error("{path} belongs to {found}, not to {expected}")]
    Identity {
        /// The directory.
        path: PathBuf,
        /// Actual owner.
        found: String,
        /// Expected owner.
        expected: String,
    },
    /// The data was written by a newer version.
    #[error("{path} has data format {found}, but this version supports at most {known}: upgrade this node")]
    Newer {
        /// The directory.
        path: PathBuf,
        /// Layout version found.
        found: u32,
        /// Newest supported layout version.
        known: u32,
    },
    /// A record is damaged or missing.
    #[error("corrupt data in {place}: {reason}")]
    Corrupt {
        /// Location of the record.
        place: String,
        /// What is wrong.
        reason: String,
    },
    /// The data keys cannot be read or stored.
    #[error(transparent)]
    Keys(#[from] keyring::Error),
    /// The directory is encrypted, and its ring is gone.
    #[error(
        "{0} is encrypted, but its data keys in state/keys.json and state/keys.copy.json are missing: put one of \
         them back, replace this node, or restore a backup"
    )]
    KeysLost(PathBuf),
    /// This node has no replica of a shard, and reaches none.
    #[error(
        "shard {shard}: this node reaches no replica; retry the request, or start the nodes that are down"
    )]
    Unreachable {
        /// The shard.
        shard: ids::ShardId,
    },
    /// A rewrite was told to stop.
    #[error("the rewrite was interrupted")]
    Interrupted,
    /// A file that may hold old values has outlasted its compaction.
    #[error("{0} has not been replaced: a reader may still hold it, or the disk may be full")]
    NotReplaced(PathBuf),
    /// A `RocksDB` operation failed.
    #[error("RocksDB: {0}")]
    Database(#[from] rocksdb::Error),
}

impl Error {
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { path, source }
    }

    pub(crate) fn corrupt(place: impl Into<String>, reason: impl ToString) -> Self {
        Self::Corrupt { place: place.into(), reason: reason.to_string() }
    }

    /// Whether the machine has failed an operation, as opposed to the data being wrong. It may succeed later.
    #[must_use]
    pub fn is_io(&self) -> bool {
        match self {
            Self::Io { .. } => true,
            Self::Database(error) => error.kind() == rocksdb::ErrorKind::IOError,
            _ => false,
        }
    }

    /// Whether the disk is full. `RocksDB` reports this only in its error text.
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.kind() == io::ErrorKind::StorageFull,
            Self::Database(error) => {
                let text = error.as_ref();
                text.contains("No space left on device") || text.contains("NoSpace")
            }
            _ => false,
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io { source, .. } => source,
            Error::Corrupt { .. } => Self::new(io::ErrorKind::InvalidData, error),
            other => Self::other(other),
        }
    }
}
