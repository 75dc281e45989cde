//! What the scheduled jobs of a node share: where they report, and how their intervals are written.

mod scrub;

use std::time::Duration;

use api::upkeep::UpkeepStatus;
use parking_lot::Mutex;

pub use self::scrub::scrub_on_schedule;

const DAY: Duration = Duration::from_secs(86_400);
const INTERVAL_DEFAULT: Duration = Duration::from_secs(7 * 86_400);
/// A check that has found damage is repeated after this time at the latest, so that a repair is noticed.
const RECHECK_AFTER: Duration = Duration::from_secs(3_600);

/// The latest reports of the verification of backups, the scrub and the archive.
#[derive(Debug, Default)]
pub struct Upkeep(Mutex<UpkeepStatus>);

impl Upkeep {
    /// A copy of the reports.
    pub fn status(&self) -> UpkeepStatus {
        self.0.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut UpkeepStatus)) {
        change(&mut self.0.lock());
    }
}

/// Parses the interval of a check, which is a week if it is not set. `None` means that the check is off.
///
/// # Errors
///
/// The text is neither `off` nor a duration from a second to a year. The message begins with `setting`.
pub fn parse_interval(setting: &str, text: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(text) = text else { return Ok(Some(INTERVAL_DEFAULT)) };
    match workflow::duration_ms(text).map(Duration::from_millis) {
        Some(every) if (Duration::from_secs(1)..=366 * DAY).contains(&every) => Ok(Some(every)),
        _ if text == "off" => Ok(None),
        _ => Err(format!(
            "{setting}: expected \"off\" or 1s to 366d, such as \"12h\" or \"7d\"; found {text:?}"
        )),
    }
}

/// How often a job looks whether its check is due.
pub(crate) fn poll_interval(every: Duration) -> Duration {
    (every / 10).clamp(Duration::from_secs(1), Duration::from_secs(60))
}

/// The time from the result of a check to the next check.
pub(crate) fn pause(every: Duration, is_damaged: bool) -> Duration {
    if is_damaged { every.min(RECHECK_AFTER) } else { every }
}

/// How late a result may be before its check is overdue.
pub(crate) fn grace(every: Duration) -> Duration {
    every.min(DAY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_have_a_unit_or_are_off() {
        let parse = |text| parse_interval("scrub.every", text);
        assert_eq!([None, Some("1d"), Some("off")].map(parse), [Ok(Some(7 * DAY)), Ok(Some(DAY)), Ok(None)]);
        for wrong in ["", "7", "0s", "367d", "weekly"] {
            assert!(parse(Some(wrong)).unwrap_err().starts_with("scrub.every: expected"), "{wrong}");
        }
    }
}
