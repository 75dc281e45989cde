//! The timers of a shard: sleeps until the next one is due, then proposes to fire it.

use std::time::Duration;

use consensus::Group;
use ids::{NamespaceId, SessionId, Timestamp};
use machine::{Command, Key, MemoryTimerKind, Outcome, Read as _, TimerKind};
use tokio::time::Instant;

/// Maximum sleep, because the notice of an earlier timer may have been lost.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// Pause before a retry when timers could not be fired, for example while writes are stopped.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Timers {
    group: Group,
    next: Option<Timestamp>,
    /// Earliest time of the next attempt to fire timers.
    retry_at: Instant,
}

impl Timers {
    pub(crate) fn new(group: Group) -> Self {
        let mut timers = Self { group, next: None, retry_at: Instant::now() };
        timers.load_next();
        timers
    }

    /// Records a new timer.
    pub(crate) fn set(&mut self, at: Timestamp) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// Time until the next timer is due, by the shard's clock, which may be hours off the wall clock. If the
    /// shard's clock is not running yet, the timer counts as due: firing it starts the clock.
    fn remaining(&self) -> Option<Duration> {
        let next = self.next?;
        Some(self.group.now().map_or(Duration::ZERO, |now| next.since(now)))
    }

    /// Returns when the next timer is due, or when it is time to check the tables again.
    ///
    /// The caller restarts this wait after every effect, so the deadline must not depend on the time of the
    /// call: otherwise a busy shard would never fire a timer.
    pub(crate) async fn due(&self) {
        if let Some(at) = wake_at(Instant::now(), self.remaining(), self.retry_at) {
            tokio::time::sleep_until(at).await;
        }
    }

    /// Fires all timers that are due.
    pub(crate) async fn fire(&mut self) {
        if self.remaining().is_some_and(|remaining| remaining.is_zero()) {
            loop {
                match self.group.propose_here(Command::FireTimers).await {
                    Ok((Outcome::Fired { more: true }, _)) => {}
                    Ok((Outcome::Fired { more: false }, _)) => break,
                    Ok((outcome, _)) => {
                        tracing::debug!(?outcome, "cannot fire timers; retrying");
                        self.retry_at = Instant::now() + RETRY_PAUSE;
                        break;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "cannot fire timers; retrying");
                        self.retry_at = Instant::now() + RETRY_PAUSE;
                        break;
                    }
                }
            }
        }
        self.load_next();
    }

    fn load_next(&mut self) {
        let of_session = |at| Key::Timer(at, SessionId::default(), TimerKind::Deadline);
        let of_memory = |at| Key::MemoryTimer(at, NamespaceId(0), MemoryTimerKind::Change(0));
        let view = self.group.latest();
        let first = |key: &dyn Fn(Timestamp) -> Key| match view
            .scan(&key(Timestamp(0)), &key(Timestamp(u64::MAX)), 1)
            .first()
        {
            Some((Key::Timer(at, ..) | Key::MemoryTimer(at, ..), _)) => Some(*at),
            _ => None,
        };
        self.next = [first(&of_session), first(&of_memory)].into_iter().flatten().min();
    }
}

/// When the timers need attention, if that is not now.
fn wake_at(now: Instant, remaining: Option<Duration>, retry_at: Instant) -> Option<Instant> {
    let at = (now + remaining.unwrap_or(SLEEP_MAX).min(SLEEP_MAX)).max(retry_at);
    (at > now).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_again_does_not_extend_the_retry_pause() {
        let failed_at = Instant::now();
        let retry_at = failed_at + RETRY_PAUSE;
        let wake_after = |after_ms: u64| {
            wake_at(failed_at + Duration::from_millis(after_ms), Some(Duration::ZERO), retry_at)
        };
        assert!((0..50).step_by(5).all(|after_ms| wake_after(after_ms) == Some(retry_at)));
        assert_eq!(wake_after(50), None, "it is due");
    }
}
