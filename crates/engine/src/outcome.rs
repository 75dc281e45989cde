//! What becomes of a step, and the resolutions and failures that all kinds of steps build.

use std::time::Duration;

use bytes::Bytes;
use machine::{Failure, FailureClass, Pause, Report, Resolution, limits};
use workers::{Assignment, Rank};

/// What is left to do for a step once the leader has done its part.
pub(crate) enum Plan {
    /// The outcome is known.
    Resolved(Resolution),
    /// The outcome is known, and a model was paid for it.
    Billed(Resolution, Box<Report>),
    /// Assign it to a worker.
    Assign(Box<Assignment>, Rank),
    /// The work is no longer needed, or its rows could not be read.
    Gone,
    /// A budget holds the step back. The machine has it again, or no longer needs it.
    Withdrawn,
}

impl Plan {
    /// A known outcome, for which a model may have been paid.
    pub(crate) fn with_report(resolution: Resolution, report: Option<Box<Report>>) -> Self {
        match report {
            Some(report) => Self::Billed(resolution, report),
            None => Self::Resolved(resolution),
        }
    }
}

impl From<Option<Resolution>> for Plan {
    fn from(resolution: Option<Resolution>) -> Self {
        resolution.map_or(Self::Gone, Self::Resolved)
    }
}

/// The resolution with an output, which may be a manifest.
pub(crate) fn completed(bytes: Bytes) -> Result<Resolution, Failure> {
    check_value_len("the output", machine::value_len(&bytes))?;
    Ok(Resolution::Completed(bytes))
}

/// The resolution of a failed attempt.
pub(crate) fn failed(failure: Failure) -> Resolution {
    failed_with_pause(failure, Pause::default())
}

/// The resolution of a failed attempt, after which the next one has to wait.
pub(crate) fn failed_with_pause(failure: Failure, pause: Pause) -> Resolution {
    Resolution::Failed { failure, random: rand::random_range(0..=1000), pause }
}

/// The delay that another system has asked for, in the unit of a [`Pause`].
pub(crate) fn wait_ms(retry_after: Duration) -> u32 {
    u32::try_from(retry_after.as_millis()).unwrap_or(u32::MAX)
}

/// A failure that another attempt would repeat.
pub(crate) fn permanent(code: &str, message: String) -> Failure {
    Failure::new(FailureClass::Permanent, code, message)
}

/// Checks the size of a value, in bytes.
pub(crate) fn check_value_len(what: &str, len: usize) -> Result<(), Failure> {
    check_len(what, len, limits::LARGE_VALUE_BYTES_MAX)
}

pub(crate) fn check_len(what: &str, len: usize, limit: usize) -> Result<(), Failure> {
    if len <= limit {
        return Ok(());
    }
    Err(permanent("output_too_large", format!("{what} is too large: {len}, the limit is {limit}")))
}
