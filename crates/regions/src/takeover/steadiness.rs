//! Which of two standbys takes over first. One that has just come back may well go again, and cause another takeover.

use std::time::Duration;

/// A standby that has been steady for this long is as good as any.
const SETTLED: Duration = Duration::from_secs(300);
/// Keeps standbys that started together from waiting for each other.
const MARGIN: Duration = Duration::from_secs(10);
/// The other standby has had some seconds to take over by then: the owner's lease ends after nine at the latest.
const OWNER_SILENCE_MAX: Duration = Duration::from_secs(13);

/// Whether a standby leaves the takeover to the other one for now, given for how long each has been steady.
pub(super) fn defers(steady: Duration, other: Option<Duration>, owner_silence: Duration) -> bool {
    steady < SETTLED
        && owner_silence < OWNER_SILENCE_MAX
        && other.is_some_and(|other| other > 2 * steady + MARGIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_that_has_just_come_back_waits_but_not_for_long() {
        let seconds = Duration::from_secs;
        for (steady, other, silence, expected) in [
            (20, Some(51), 9, true),
            (20, Some(50), 9, false),
            (51, Some(20), 9, false),
            (20, None, 9, false),
            (20, Some(3_600), 13, false),
            (299, Some(3_600), 12, true),
            (300, Some(3_600), 9, false),
        ] {
            let found = defers(seconds(steady), other.map(seconds), seconds(silence));
            assert_eq!(found, expected, "{steady} s beside {other:?}, after {silence} s");
        }
    }
}
