//! Why keys cannot be used, and why values cannot be opened.

use std::{io, path::PathBuf};

use crate::KeyId;

/// Why keys cannot be read, made or stored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// None of the master keys that were given is the right one.
    #[error("the master key {needed} is needed, but {reason}")]
    Missing {
        /// Id of the master key.
        needed: String,
        /// What was tried instead.
        reason: String,
    },
    /// A master key is invalid, out of reach, or refuses.
    #[error("master key {name}: {reason}")]
    Master {
        /// The master key, as it is configured.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// Keys have to be wrapped, and there is nothing to wrap them with.
    #[error("no master key is given: set encryption.master")]
    NoMaster,
    /// A stored ring is not what was written.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The ring has no room for another key.
    #[error("{0} data keys are in use already: wait until the values of the old ones are rewritten")]
    Full(usize),
    /// An I/O operation failed.
    #[error("{path}: {cause}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What went wrong.
        cause: io::Error,
    },
}

impl Error {
    pub(crate) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |cause| Self::Io { path, cause }
    }
}

/// Why a value cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// It does not have the form of a sealed value.
    #[error("the value is not encrypted, but has to be")]
    NotSealed,
    /// Another key has sealed it.
    #[error("the value names data key {0}, which is unknown")]
    UnknownKey(KeyId),
    /// It is not what was sealed in this context.
    #[error("the value fails authentication under data key {0}: it was changed, or belongs elsewhere")]
    Forged(KeyId),
}
