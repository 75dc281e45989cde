//! Detects that this machine's clock has stood still.
//!
//! The clocks of a virtual machine may not count the time for which its hypervisor pauses it. Afterwards its lease
//! looks valid, although another cluster may have taken over. Only a comparison with other machines shows that.
//!
//! A reading that was asked for at `sent` and arrives at `now` puts the offset of the other clock between
//! `reading - now` and `reading - sent` (F. Cristian, "Probabilistic clock synchronization", 1989). If a lower bound
//! exceeds an earlier upper bound, this clock has lost time. No delay of a message can cause that.

use std::time::Duration;

/// Shorter stalls are ignored, in seconds. The margin of the lease covers them.
const STALL_MIN: f64 = 0.25;
/// Maximum difference between the rates of two working clocks. NTP slews each by at most 500 ppm.
const DRIFT_MAX: f64 = 0.001;
/// After this time without a comparison, drift could hide a stall.
const AGE_MAX: Duration = Duration::from_secs(60);

/// The boot clock of another machine, relative to this one's.
#[derive(Debug, Clone, Copy)]
pub struct PeerClock {
    /// Upper bound of its offset, in seconds.
    ahead_max: f64,
    /// When that bound was measured.
    at: Duration,
}

impl PeerClock {
    /// Starts from the reading in the response to a request that was sent at `sent`.
    #[must_use]
    pub fn new(sent: Duration, reading: Duration) -> Self {
        Self { ahead_max: reading.as_secs_f64() - sent.as_secs_f64(), at: sent }
    }

    /// Adds another such reading, after [`Self::stall`] has checked it. Keeps the tighter bound, so that many short
    /// stalls add up.
    pub fn refine(&mut self, sent: Duration, reading: Duration) {
        let latest = Self::new(sent, reading);
        *self = Self { ahead_max: latest.ahead_max.min(self.ahead_max(sent)), at: sent };
    }

    /// Whether the last comparison is recent enough to reveal a stall.
    #[must_use]
    pub fn is_fresh(&self, now: Duration) -> bool {
        now < self.at + AGE_MAX
    }

    fn ahead_max(&self, now: Duration) -> f64 {
        self.ahead_max + now.saturating_sub(self.at).as_secs_f64() * DRIFT_MAX
    }

    /// Checks a reading that has arrived by `now`. If this machine's clock has stalled, returns for how long at least.
    /// Later readings are then compared with this one.
    pub fn stall(&mut self, now: Duration, reading: Duration) -> Option<Duration> {
        let latest = Self::new(now, reading);
        let lost = latest.ahead_max - self.ahead_max(now);
        (lost > STALL_MIN).then(|| {
            *self = latest;
            Duration::try_from_secs_f64(lost).unwrap_or(Duration::MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_are_told_from_delays_and_drift() {
        let seconds = Duration::from_secs;
        let mut clock = PeerClock::new(seconds(100), seconds(7));
        assert_eq!(clock.stall(seconds(130), seconds(8)), None, "a late message");
        assert_eq!(clock.stall(seconds(3_100), seconds(3_009)), None, "drift");
        assert_eq!(clock.stall(seconds(100), seconds(19)), Some(seconds(12)));
        assert_eq!(clock.stall(seconds(101), seconds(20)), None, "the same stall");
    }

    #[test]
    fn short_stalls_add_up() {
        let ms = Duration::from_millis;
        let mut clock = PeerClock::new(ms(0), ms(0));
        assert_eq!(clock.stall(ms(1_000), ms(1_200)), None);
        clock.refine(ms(1_000), ms(1_200));
        assert!(clock.stall(ms(2_000), ms(2_400)).is_some());
    }
}
