//! The circuit breaker of a provider.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// How long other calls should wait while a probe is running.
const PROBE_PAUSE: Duration = Duration::from_secs(5);

/// How long a provider counts as down after its breaker is ready for a probe. Without calls, it would forever.
const DOWN_WITHOUT_CALLS: Duration = Duration::from_secs(600);

/// When a breaker opens, and for how long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerOptions {
    /// Number of failures that open the breaker.
    pub threshold: usize,
    /// Time within which these failures must happen.
    pub window: Duration,
    /// How long an open breaker refuses calls.
    pub rest: Duration,
}

impl Default for BreakerOptions {
    /// Five failures within a minute open it for a minute.
    fn default() -> Self {
        let minute = Duration::from_secs(60);
        Self { threshold: 5, window: minute, rest: minute }
    }
}

/// A circuit breaker.
///
/// It opens after a number of failures within a time window, and refuses calls for a while. Then it admits a
/// probe, whose result closes or reopens it.
#[derive(Debug)]
pub struct Breaker {
    options: BreakerOptions,
    state: State,
    /// Whether a caller is finding out if it has to open.
    is_suspected: bool,
    /// What any tenant may be told of the last failure.
    pub(crate) cause: String,
}

#[derive(Debug)]
enum State {
    Closed { failures: VecDeque<Instant> },
    Open { until: Instant },
    HalfOpen { probe_until: Instant },
}

/// The state of a circuit breaker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerState {
    /// Calls go through.
    Closed,
    /// Calls are refused.
    Open,
    /// The next call is a probe.
    HalfOpen,
}

impl BreakerState {
    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half_open",
        }
    }
}

impl Breaker {
    /// Creates a closed breaker.
    #[must_use]
    pub fn new(options: BreakerOptions) -> Self {
        Self {
            options,
            state: State::Closed { failures: VecDeque::new() },
            is_suspected: false,
            cause: String::new(),
        }
    }

    /// Decides whether a call may be made now. An admitted call must report its result.
    ///
    /// # Errors
    ///
    /// The call is refused. The error says how long to wait before trying again.
    pub fn admit(&mut self, now: Instant) -> Result<(), Duration> {
        match self.state {
            State::Closed { .. } => Ok(()),
            State::Open { until } if now < until => Err(until - now),
            // A probe that never reports back must not keep the breaker open forever.
            State::HalfOpen { probe_until } if now < probe_until => Err((probe_until - now).min(PROBE_PAUSE)),
            State::Open { .. } | State::HalfOpen { .. } => {
                self.state = State::HalfOpen { probe_until: now + self.options.rest };
                Ok(())
            }
        }
    }

    /// Records a successful call.
    pub fn succeeded(&mut self) {
        self.state = State::Closed { failures: VecDeque::new() };
        self.is_suspected = false;
    }

    /// Records that a probe has ended without a result, so that the next call is another one.
    pub fn probe_abandoned(&mut self, now: Instant) {
        if let State::HalfOpen { probe_until } = &mut self.state {
            *probe_until = now;
        }
    }

    /// Records a failed call that counts against the provider.
    pub fn failed(&mut self, now: Instant) {
        if self.count(now) {
            self.state = State::Open { until: now + self.options.rest };
        }
    }

    /// Records a failed call whose request may be the cause. Returns whether that would open the breaker, so that the
    /// caller has to find out whose fault it is. Only one caller at a time is asked to.
    pub(crate) fn suspect(&mut self, now: Instant) -> bool {
        self.count(now) && !std::mem::replace(&mut self.is_suspected, true)
    }

    /// Opens the breaker, unless a call has succeeded since the suspicion arose.
    pub(crate) fn confirm(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_suspected) {
            self.state = State::Open { until: now + self.options.rest };
        }
    }

    /// Leaves a suspicion to the next call that fails.
    pub(crate) fn suspicion_abandoned(&mut self, now: Instant) {
        self.is_suspected = false;
        self.probe_abandoned(now);
    }

    /// Counts a failure. Returns whether there are enough to open the breaker.
    fn count(&mut self, now: Instant) -> bool {
        match &mut self.state {
            State::Closed { failures } => {
                failures.push_back(now);
                while failures.front().is_some_and(|first| now - *first > self.options.window) {
                    failures.pop_front();
                }
                failures.len() >= self.options.threshold
            }
            State::HalfOpen { .. } => true,
            State::Open { .. } => false,
        }
    }

    /// Whether the breaker is not closed, and calls have been tried recently enough for that to say anything.
    #[must_use]
    pub fn is_down(&self, now: Instant) -> bool {
        match self.state {
            State::Closed { .. } => false,
            State::Open { until } | State::HalfOpen { probe_until: until } => {
                now.saturating_duration_since(until) < DOWN_WITHOUT_CALLS
            }
        }
    }

    /// The state at a given time.
    #[must_use]
    pub fn state(&self, now: Instant) -> BreakerState {
        match self.state {
            State::Closed { .. } => BreakerState::Closed,
            State::Open { until } if now < until => BreakerState::Open,
            State::Open { .. } | State::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn breaker_opens_probes_and_closes() {
        let start = Instant::now();
        let mut breaker = Breaker::new(BreakerOptions::default());
        for second in 0..4 {
            breaker.failed(start + second * SECOND);
        }
        assert!(breaker.admit(start + 4 * SECOND).is_ok());
        // The first failure has left the window.
        breaker.failed(start + 61 * SECOND);
        assert!(breaker.admit(start + 61 * SECOND).is_ok());
        breaker.failed(start + 61 * SECOND);
        assert_eq!(breaker.admit(start + 61 * SECOND), Err(60 * SECOND));
        assert_eq!(breaker.state(start + 62 * SECOND), BreakerState::Open);
        let later = start + 122 * SECOND;
        assert!(breaker.is_down(later) && !breaker.is_down(later + DOWN_WITHOUT_CALLS));
        assert!(breaker.admit(later).is_ok(), "one probe");
        assert_eq!(breaker.admit(later), Err(PROBE_PAUSE), "only one probe");
        breaker.failed(later);
        assert!(breaker.admit(later + SECOND).is_err());
        assert!(breaker.admit(later + 61 * SECOND).is_ok());
        breaker.succeeded();
        assert_eq!(breaker.state(later + 61 * SECOND), BreakerState::Closed);
    }
}
