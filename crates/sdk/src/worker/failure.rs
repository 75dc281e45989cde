//! Why a task, a part or a child has failed.

use std::any::Any;

use proto::api::{TaskFailure, outcome};
use serde_json::Value;

use super::connection::OUTPUT_BYTES_MAX;

/// Maximum size of a failure's code and message. The cluster keeps no more.
const CODE_BYTES_MAX: usize = 128;
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// Why a task failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// Machine-readable code, at most 128 bytes.
    pub code: String,
    /// Human-readable message, at most 4 KiB.
    pub message: String,
    /// Whether a retry would fail again. If not, the step's `retry` decides about the next attempt.
    pub permanent: bool,
}

impl Failure {
    /// The failure for an error, with all its causes in the message.
    ///
    /// If one of them is a permanent `Failure`, the result is permanent too, and has that code instead of `code`.
    ///
    /// ```
    /// # use sdk::worker::Failure;
    /// let failure = "x".parse::<u32>().map_err(|error| Failure::from_error("no_number", &error)).unwrap_err();
    /// assert_eq!((failure.message.as_str(), failure.permanent), ("invalid digit found in string", false));
    /// ```
    #[must_use]
    pub fn from_error(code: &str, error: &(dyn std::error::Error + 'static)) -> Self {
        let chain = || std::iter::successors(Some(error), |error| error.source());
        let permanent =
            chain().filter_map(|error| error.downcast_ref::<Self>()).find(|cause| cause.permanent);
        Self {
            code: permanent.map_or(code, |cause| &cause.code).to_owned(),
            message: chain().map(ToString::to_string).collect::<Vec<_>>().join(": "),
            permanent: permanent.is_some(),
        }
    }

    pub(super) fn permanent(code: &str, message: String) -> Self {
        Self { code: code.to_owned(), message, permanent: true }
    }

    /// The part that the cluster keeps.
    pub(super) fn truncated(mut self) -> Self {
        self.code.truncate(self.code.floor_char_boundary(CODE_BYTES_MAX));
        self.message.truncate(self.message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self
    }

    pub(super) fn into_outcome(self) -> outcome::Result {
        outcome::Result::Failure(self.truncated().into())
    }

    pub(super) fn too_large(what: &str, len: usize) -> Self {
        let message = format!("{what} has {len} bytes as JSON, the limit is {OUTPUT_BYTES_MAX}");
        Self::permanent("output_too_large", message)
    }

    pub(super) fn panicked(panic: &(dyn Any + Send)) -> Self {
        if let Some(failure) = panic.downcast_ref::<Self>() {
            return failure.clone();
        }
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let message = match text.or_else(|| panic.downcast_ref::<&str>().copied()) {
            Some(text) => format!("the handler panicked: {text}"),
            None => "the handler panicked".to_owned(),
        };
        Self { code: "panicked".into(), message, permanent: false }
    }
}

impl From<TaskFailure> for Failure {
    fn from(TaskFailure { code, message, permanent }: TaskFailure) -> Self {
        Self { code, message, permanent }
    }
}

impl From<Failure> for TaskFailure {
    fn from(Failure { code, message, permanent }: Failure) -> Self {
        Self { code, message, permanent }
    }
}

/// A failure with data, from which a handler can make its own kind of error again. `?` converts it to a [`Failure`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{failure}")]
pub struct DetailedFailure {
    /// The failure.
    pub failure: Failure,
    /// Saved with it, unless it has more than 64 KiB as JSON.
    pub data: Option<Value>,
}

impl From<Failure> for DetailedFailure {
    fn from(failure: Failure) -> Self {
        Self { failure, data: None }
    }
}

impl From<DetailedFailure> for Failure {
    fn from(detailed: DetailedFailure) -> Self {
        detailed.failure
    }
}
