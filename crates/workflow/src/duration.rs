//! The grammar of durations, in workflows, the configuration and the command line.

use std::time::Duration;

/// The units, with their microseconds. `ms` comes before `s`, with which it ends.
const UNITS: [(&str, f64); 5] = [("ms", 1e3), ("s", 1e6), ("m", 6e7), ("h", 3.6e9), ("d", 8.64e10)];
/// About 100 years. An `f64` holds every whole number up to here.
const MICROS_MAX: f64 = 100.0 * 366.0 * 8.64e10;

/// Parses a number with the unit `ms`, `s`, `m`, `h` or `d`, to the nearest microsecond and up to about 100 years.
///
/// ```
/// assert_eq!(workflow::duration("0.25ms"), Some(std::time::Duration::from_micros(250)));
/// assert_eq!(workflow::duration("5"), None);
/// ```
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "a whole number within the range that is checked")]
pub fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = UNITS.into_iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, unit)))?;
    let number: f64 = number.trim().parse().ok()?;
    // Zero often means "no limit", so only zero may become it.
    let micros = if number > 0.0 { (number * unit).round().max(1.0) } else { number };
    (micros.is_sign_positive() && micros <= MICROS_MAX).then(|| Duration::from_micros(micros as u64))
}

/// Parses a [`duration`] to milliseconds, rounded up.
///
/// ```
/// assert_eq!(workflow::duration_ms("90s"), Some(90_000));
/// assert_eq!(workflow::duration_ms("1.5m"), Some(90_000));
/// ```
#[must_use]
pub fn duration_ms(text: &str) -> Option<u64> {
    u64::try_from(duration(text)?.as_micros().div_ceil(1_000)).ok()
}

/// Whether a duration is only digits and a unit, which is all that release 0.4 reads.
pub(crate) fn is_whole(text: &str) -> bool {
    text.trim_end_matches(char::is_alphabetic).bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_takes_fractions() {
        let texts = ["0s", "0.0001ms", "1.1s", "1.5m", "0.5 h", "1.5d", "36600d"];
        let expected = [0, 1, 1_100, 90_000, 1_800_000, 129_600_000, 3_162_240_000_000];
        assert_eq!(texts.map(duration_ms), expected.map(Some));
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "s", "5", "5w", "-1s", "-0s", "infs", "nans", "1h30m", "36601d"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
