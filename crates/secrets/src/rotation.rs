//! Rotation at an instant: from the time in `KEY_ROTATION_DATE` on, `KEY_NEW` stands for `KEY`.

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering},
};

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use crate::{
    Error,
    source::{Lookup, Source},
};

static CLOCK: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>> = OnceLock::new();

/// Lets rotations follow this clock instead of the machine's. It counts microseconds since 1970. The first call counts.
pub fn set_clock(clock: impl Fn() -> u64 + Send + Sync + 'static) {
    // A later clock would be that of another node in the same process, as in tests.
    let _ = CLOCK.set(Box::new(clock));
}

/// Microseconds since 1970.
fn now() -> i64 {
    match CLOCK.get() {
        Some(clock) => i64::try_from(clock()).unwrap_or(i64::MAX),
        None => Timestamp::now().as_microsecond(),
    }
}

/// The variables that plan the rotation of a variable: the one with the new value, and then those with the instant.
pub(crate) fn rotation_variables(name: &str) -> Vec<String> {
    // Deployments of agentexec have `OPENAI_KEY_ROTATION_DATE` for `OPENAI_API_KEY`.
    let short = name.strip_suffix("_API_KEY").map(|vendor| format!("{vendor}_KEY_ROTATION_DATE"));
    [format!("{name}_NEW"), format!("{name}_ROTATION_DATE")].into_iter().chain(short).collect()
}

/// The value that follows, and from when on. Both may be in files, which are empty while nothing is planned.
pub(crate) struct Rotation {
    pub(crate) next: Source,
    next_variable: String,
    date: Source,
    date_variable: String,
    /// Whether a mistake in the plan was logged, which would otherwise happen at each use.
    has_warned: AtomicBool,
}

impl Rotation {
    /// `None` unless a variable for the instant is set.
    pub(crate) fn of(name: &str, lookup: Lookup<'_>) -> Option<Self> {
        let mut variables = rotation_variables(name).into_iter();
        let next_variable = variables.next()?;
        let (date, date_variable) =
            variables.find_map(|variable| Some((Source::literal(&variable, lookup)?, variable)))?;
        let next = Source::of_variable(&next_variable, lookup).unwrap_or_else(|| {
            Source::Nowhere(format!(
                "{date_variable} is set, but neither {next_variable} nor {next_variable}_FILE"
            ))
        });
        Some(Self { next, next_variable, date, date_variable, has_warned: AtomicBool::new(false) })
    }

    /// The new value, once its time has come. A mistake in the plan leaves the old value in use, which may still work.
    pub(crate) fn due(&self) -> Option<String> {
        let due = self.instant().and_then(|instant| {
            instant.filter(|instant| instant.as_microsecond() <= now()).map(|_| self.value()).transpose()
        });
        let has_warned = self.has_warned.swap(due.is_err(), Ordering::Relaxed);
        due.unwrap_or_else(|error| {
            if !has_warned {
                tracing::warn!(%error, "cannot rotate a secret; using its old value");
            }
            None
        })
    }

    /// Checks that a planned rotation will work.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.instant()?.map_or(Ok(()), |_| self.value().map(drop))
    }

    fn value(&self) -> Result<String, Error> {
        let value = self.next.read()?;
        if value.is_empty() {
            return Err(Error::missing(format!("{} is empty", self.next_variable)));
        }
        Ok(value)
    }

    fn instant(&self) -> Result<Option<Timestamp>, Error> {
        let text = self.date.read()?;
        if text.trim().is_empty() {
            return Ok(None);
        }
        // The text is not repeated, because the key may have been put there by mistake.
        let expected = "expected a time such as 2027-03-01T12:00:00Z, or a date";
        parse(text.trim())
            .map(Some)
            .ok_or_else(|| Error::missing(format!("{}: {expected}", self.date_variable)))
    }
}

/// A time without an offset is in UTC.
fn parse(text: &str) -> Option<Timestamp> {
    let in_utc = || Some(text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp());
    text.parse().ok().or_else(in_utc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instant_has_an_offset_or_is_in_utc() {
        for text in ["1970-01-02", "1970-01-02T00:00:00", "1970-01-02 00:00:00Z", "1970-01-02T02:00:00+02:00"]
        {
            assert_eq!(parse(text).map(Timestamp::as_second), Some(86_400), "{text}");
        }
        assert_eq!(parse("tomorrow"), None);
    }
}
