//! The errors of requests that a quota has no room for. Each takes the use and the limit.

use std::time::Duration;

use api::{ApiError, error};
use machine::Quota;

/// Retry delay at a quota that has room again when something ends.
const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) fn sessions(amounts: (u64, u64)) -> ApiError {
    exceeded(Quota::Sessions, amounts, "when a session ends", Some(RETRY_AFTER))
}

pub(super) fn starts(amounts: (u64, u64), wait: Duration) -> ApiError {
    let wait = wait.max(Duration::from_millis(1));
    exceeded(Quota::StartsPerMinute, amounts, &format!("in {:.1} s", wait.as_secs_f64()), Some(wait))
}

pub(super) fn storage(amounts: (u64, u64)) -> ApiError {
    let reset = "when sessions, records or conversations are deleted or expire";
    exceeded(Quota::StorageMib, amounts, reset, None)
}

pub(super) fn records(amounts: (u64, u64), more: u64) -> ApiError {
    let reset = format!("for {more} more when records are deleted or expire");
    exceeded(Quota::MemoryRecords, amounts, &reset, None)
}

pub(super) fn workers(amounts: (u64, u64)) -> ApiError {
    exceeded(Quota::Workers, amounts, "when a worker leaves", Some(RETRY_AFTER))
}

fn exceeded(quota: Quota, (used, limit): (u64, u64), reset: &str, retry_after: Option<Duration>) -> ApiError {
    let detail =
        format!("quota {}: the tenant uses {used} of {limit}; there is room again {reset}", quota.name());
    let retry_after_ms =
        retry_after.map(|wait| u64::try_from(wait.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX));
    ApiError { retry_after_ms, ..ApiError::new(error::QUOTA_EXCEEDED, detail) }
}
