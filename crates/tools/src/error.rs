//! Why a call failed, and whether to try it again.

use std::time::Duration;

use reqwest::Response;

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The code of the step's failure.
    pub code: &'static str,
    /// What happened.
    pub message: String,
    /// Whether another attempt may succeed.
    pub is_transient: bool,
    /// The pause that the server asked for before another attempt.
    pub retry_after: Duration,
}

impl Error {
    pub(crate) fn permanent(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_transient: false, retry_after: Duration::ZERO }
    }

    pub(crate) fn transient(code: &'static str, message: impl Into<String>) -> Self {
        Self { is_transient: true, ..Self::permanent(code, message) }
    }

    pub(crate) fn policy_violation(reason: String) -> Self {
        Self::permanent("policy_violation", reason)
    }

    pub(crate) fn too_large(bytes_max: usize) -> Self {
        Self::permanent("output_too_large", format!("the response exceeds the limit of {bytes_max} bytes"))
    }

    /// The error of a response whose status is no success.
    pub(crate) fn from_status(code: &'static str, response: &Response, message: String) -> Self {
        Self {
            code,
            message,
            is_transient: is_transient_status(response.status().as_u16()),
            retry_after: providers::retry_after(response.headers()).unwrap_or_default(),
        }
    }

    /// The error of a connection. A refusal of the guard, which the HTTP client has wrapped, keeps its code.
    pub(crate) fn from_transport(code: &'static str, error: &reqwest::Error) -> Self {
        // The error's own text has the URL, whose query may be confidential.
        let mut causes = Vec::new();
        let mut next = std::error::Error::source(error);
        while let Some(cause) = next {
            if let Some(refusal) = cause.downcast_ref::<Self>() {
                return refusal.clone();
            }
            causes.push(cause.to_string());
            next = cause.source();
        }
        let host = error.url().and_then(|url| url.host_str()).unwrap_or("the server");
        Self::transient(code, format!("no complete response from {host}: {}", causes.join(": ")))
    }
}

/// Whether a later request may get another status.
pub(crate) fn is_transient_status(status: u16) -> bool {
    matches!(status, 408 | 425 | 429 | 500 | 502..=504 | 506..=599)
}
