//! Why a secret cannot be read, and whether waiting helps.

/// Why a secret cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What happened. It names the secret, and has no value.
    pub message: String,
    /// Whether a store has not said what the secret is: it is unreachable, or does not admit this node.
    pub is_unavailable: bool,
}

impl Error {
    /// The secret is not where it should be, or has the wrong form.
    pub(crate) fn missing(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_unavailable: false }
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self { message: message.into(), is_unavailable: true }
    }
}
