//! Announced maintenance. Outages do not count against the uptime during it.

use std::{fmt, ops::Range};

use ids::{Date, Timestamp};
use serde::{Deserialize, Serialize};
use toml::value::{Datetime, Offset};

use crate::Error;

const DAY: u64 = 86_400;
const WEEK: u64 = 7 * DAY;
/// Seconds from the start of a week, on Monday, to the start of 1970, a Thursday.
const EPOCH_OFFSET: u64 = 3 * DAY;

/// An announced period of maintenance, in UTC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Maintenance {
    reason: String,
    schedule: Schedule,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Schedule {
    Once {
        from: Timestamp,
        until: Timestamp,
    },
    /// Every week: the day, the start in seconds after midnight, and the length.
    Weekly {
        day: Weekday,
        at: u64,
        seconds: u64,
    },
}

/// A day of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Weekday {
    Monday,
    Tuesday,
    Wednesday,
    Thursday,
    Friday,
    Saturday,
    Sunday,
}

/// Maintenance as it is configured: `from` and `until` (dates with times and their offset from UTC), or `weekly`,
/// `at` (a time of day in UTC) and `minutes` (1 to 10,080).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MaintenanceConfig {
    /// The reason, which reports show.
    pub reason: String,
    /// The start, if it happens once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    pub from: Option<Datetime>,
    /// The end, if it happens once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    pub until: Option<Datetime>,
    /// The day, if it happens every week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weekly: Option<Weekday>,
    /// The time of day, if it happens every week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", extend("format" = "time"))]
    pub at: Option<Datetime>,
    /// The length, if it happens every week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minutes: Option<u64>,
}

impl MaintenanceConfig {
    /// Parses and checks it.
    ///
    /// # Errors
    ///
    /// It is invalid. The error says what is wrong and what was expected.
    pub fn parse(&self) -> Result<Maintenance, Error> {
        let fail = |problem: &str| Error::Form(format!("sla.maintenance {:?}: {problem}", self.reason));
        let schedule = match (self.from, self.until, self.weekly, self.at, self.minutes) {
            (Some(from), Some(until), None, None, None) => {
                let expected = "expected a time with its offset, such as 2026-12-01T02:00:00Z";
                let from = timestamp(from).ok_or_else(|| fail(&format!("from = {from}: {expected}")))?;
                let until = timestamp(until).ok_or_else(|| fail(&format!("until = {until}: {expected}")))?;
                if from >= until {
                    return Err(fail("until must be later than from"));
                }
                Schedule::Once { from, until }
            }
            (None, None, Some(day), Some(at), Some(minutes)) => {
                let time = at.time.filter(|_| at.date.is_none() && at.offset.is_none());
                let time = time.ok_or_else(|| {
                    fail(&format!("at = {at}: expected a time of day in UTC, such as 02:00:00"))
                })?;
                if !(1..=WEEK / 60).contains(&minutes) {
                    return Err(fail(&format!("minutes = {minutes}: expected 1 to {}", WEEK / 60)));
                }
                let at = u64::from(time.hour) * 3600 + u64::from(time.minute) * 60 + second(time);
                Schedule::Weekly { day, at, seconds: minutes * 60 }
            }
            _ => return Err(fail("expected from and until, or weekly, at and minutes")),
        };
        Ok(Maintenance { reason: self.reason.clone(), schedule })
    }
}

fn second(time: toml::value::Time) -> u64 {
    time.second.map_or(0, u64::from)
}

fn timestamp(of: Datetime) -> Option<Timestamp> {
    let (date, time) = (of.date?, of.time?);
    let day = Date { year: date.year.into(), month: date.month.into(), day: date.day.into() }.begin()?;
    let ahead_minutes = match of.offset? {
        Offset::Z => 0,
        Offset::Custom { minutes } => i64::from(minutes),
    };
    let seconds = u64::from(time.hour) * 3600 + u64::from(time.minute) * 60 + second(time);
    let local = day.0.checked_add(seconds * 1_000_000)?;
    local.checked_add_signed(-ahead_minutes * 60_000_000).map(Timestamp)
}

impl Maintenance {
    /// Whether a time is within it.
    #[must_use]
    pub fn covers(&self, at: Timestamp) -> bool {
        match self.schedule {
            Schedule::Once { from, until } => (from..until).contains(&at),
            Schedule::Weekly { day, at: begin, seconds } => {
                let of_week = (at.0 / 1_000_000 + EPOCH_OFFSET) % WEEK;
                let begin = day as u64 * DAY + begin;
                // It may continue into the next week.
                (of_week + WEEK - begin) % WEEK < seconds
            }
        }
    }

    /// Whether any of it falls into a period.
    #[must_use]
    pub fn overlaps(&self, period: Range<Timestamp>) -> bool {
        !self.occurrences(&(period.start.0 / 1_000_000..period.end.0 / 1_000_000)).is_empty()
    }

    /// Its occurrences that overlap a period. Times are seconds since 1970.
    pub(crate) fn occurrences(&self, period: &Range<u64>) -> Vec<Range<u64>> {
        let mut all = Vec::new();
        match self.schedule {
            Schedule::Once { from, until } => all.push(from.0 / 1_000_000..until.0 / 1_000_000),
            Schedule::Weekly { day, at, seconds } => {
                // That of the week before may continue into the period.
                let first = ((period.start + EPOCH_OFFSET) / WEEK).saturating_sub(1);
                all.extend((first..=(period.end + EPOCH_OFFSET) / WEEK).map(|week| {
                    let begin = week * WEEK + day as u64 * DAY + at;
                    begin.saturating_sub(EPOCH_OFFSET)..(begin + seconds).saturating_sub(EPOCH_OFFSET)
                }));
            }
        }
        all.retain(|occurrence| occurrence.start < period.end && period.start < occurrence.end);
        all
    }
}

impl fmt::Display for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.schedule {
            Schedule::Once { from, until } => write!(f, "{}: {from} to {until}", self.reason),
            Schedule::Weekly { day, at, seconds } => {
                let (hour, minute) = (at / 3600, at / 60 % 60);
                write!(f, "{}: {day:?}, {hour:02}:{minute:02} UTC, {} min", self.reason, seconds / 60)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    fn parse(text: &str) -> Result<Maintenance, Error> {
        toml::from_str::<MaintenanceConfig>(&format!("reason = \"r\"\n{text}")).unwrap().parse()
    }

    /// Sunday, 22 November 2026, this many seconds after midnight.
    fn sunday(seconds: u64) -> Timestamp {
        Timestamp(Date { year: 2026, month: 11, day: 22 }.begin().unwrap().0 + seconds * 1_000_000)
    }

    #[test]
    fn maintenance_covers_single_and_weekly_periods() {
        let once = parse("from = 2026-11-22T02:00:00+01:00\nuntil = 2026-11-22T02:00:00Z").unwrap();
        let seconds = [3_599, 3_600, 7_199, 7_200];
        assert_eq!(seconds.map(|of| once.covers(sunday(of))), [false, true, true, false]);
        // Two hours, one of them on Monday.
        let weekly = parse("weekly = \"sunday\"\nat = 23:00:00\nminutes = 120").unwrap();
        let seconds = [82_799, 82_800, 89_999, 90_000];
        assert_eq!(seconds.map(|of| weekly.covers(sunday(of))), [false, true, true, false]);
        assert!(weekly.covers(sunday(82_800 + 52 * 604_800)));
        let second = |seconds| sunday(seconds).0 / 1_000_000;
        assert_eq!(
            weekly.occurrences(&(second(87_000)..second(83_000 + WEEK))),
            [second(82_800)..second(90_000), second(82_800 + WEEK)..second(90_000 + WEEK)]
        );
        assert_eq!(weekly.to_string(), "r: Sunday, 23:00 UTC, 120 min");
    }

    #[test]
    fn invalid_maintenance_is_rejected_with_what_was_expected() {
        for (text, part) in [
            ("", "expected from and until, or weekly"),
            ("from = 2026-11-22T02:00:00Z", "expected from and until, or weekly"),
            ("from = 2026-11-22T02:00:00\nuntil = 2026-11-22T03:00:00Z", "with its offset"),
            ("from = 2026-11-22T03:00:00Z\nuntil = 2026-11-22T03:00:00Z", "until must be later than from"),
            ("weekly = \"sunday\"\nat = 2026-11-22\nminutes = 1", "a time of day in UTC"),
            ("weekly = \"sunday\"\nat = 01:00:00\nminutes = 0", "1 to 10080"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
