//! The timers of a shard: sleeps until the next one is due, then proposes to fire it.

use std::time::Duration;

use consensus::{Group, ProposeError};
use futures_util::future::BoxFuture;
use ids::{Digest, NamespaceId, SessionId, Timestamp};
use machine::{Command, Key, MemoryTimerKind, Outcome, Read, TimerKind};
use tokio::time::Instant;

/// How far ahead the tables are read, and so how often. A longer scan would step over the deleted time limits of all
/// sessions that ended early.
const LOOKAHEAD_MS: u64 = 1_000;
/// How long an expired session may wait for others, so that one commit removes them all. Much longer would make
/// that commit slow where sessions are large.
const REMOVAL_DELAY_MS: u64 = 100;
/// Number of expired sessions that are removed without further delay.
const REMOVAL_BATCH: usize = 64;
/// Pause before a retry when timers could not be fired, for example while writes are stopped.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct Timers {
    group: Group,
    /// When to fire timers, by the shard's clock.
    next: Option<Timestamp>,
    /// When to read the tables again.
    reload_at: Instant,
    /// Earliest time of the next attempt to fire timers.
    retry_at: Instant,
    /// The proposal in flight.
    firing: Option<BoxFuture<'static, Result<(Outcome, u64), ProposeError>>>,
}

impl Timers {
    pub(crate) fn new(group: Group) -> Self {
        let now = Instant::now();
        Self { group, next: None, reload_at: now, retry_at: now, firing: None }
    }

    /// Records a new timer.
    pub(crate) fn set(&mut self, at: Timestamp) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// Waits until timers are due and fires them, or until it is time to read the tables again.
    ///
    /// Cancel safe. The engine cancels it for every effect, so that work never waits for the commit of timers.
    pub(crate) async fn tick(&mut self) {
        if self.firing.is_none() {
            if let Some(at) = wake_at(Instant::now(), self.remaining(), self.reload_at, self.retry_at) {
                tokio::time::sleep_until(at).await;
            }
            if self.remaining().is_some_and(|remaining| remaining.is_zero()) {
                self.firing = Some(Box::pin(self.group.propose_here(Command::FireTimers)));
            }
        }
        if let Some(firing) = &mut self.firing {
            let result = firing.await;
            self.firing = None;
            match result {
                // `next` stays due.
                Ok((Outcome::Fired { more: true }, _)) => return,
                Ok((Outcome::Fired { more: false }, _)) => {}
                result => {
                    tracing::debug!(?result, "cannot fire timers; retrying");
                    self.retry_at = Instant::now() + RETRY_PAUSE;
                }
            }
        }
        self.reload();
    }

    fn reload(&mut self) {
        self.reload_at = Instant::now() + Duration::from_millis(LOOKAHEAD_MS);
        let horizon = self.group.now().map_or(Timestamp(u64::MAX), |now| now.plus_millis(LOOKAHEAD_MS));
        let tables = self.group.latest();
        self.next = next_firing(&tables, horizon);
        if let Err(error) = tables.check() {
            tracing::error!(shard = %self.group.shard(), %error, "cannot read timers; retrying");
        }
    }

    /// Time until the next timer is due, by the shard's clock, which may be hours off the wall clock. If the
    /// shard's clock is not running yet, the timer counts as due: firing it starts the clock.
    fn remaining(&self) -> Option<Duration> {
        let next = self.next?;
        Some(self.group.now().map_or(Duration::ZERO, |now| next.since(now)))
    }
}

/// When to fire the first timers before `horizon`.
fn next_firing(tables: &impl Read, horizon: Timestamp) -> Option<Timestamp> {
    let scan = |key: fn(Timestamp) -> Key, limit| tables.scan(&key(Timestamp(0)), &key(horizon), limit);
    let of_sessions = scan(|at| Key::Timer(at, SessionId::default(), TimerKind::Deadline), REMOVAL_BATCH);
    let of_memory = scan(|at| Key::MemoryTimer(at, NamespaceId(0), MemoryTimerKind::Change(0)), 1);
    let of_chunks = scan(|at| Key::ChunkTimer(at, Digest::default()), 1);
    let of_conversations = scan(|at| Key::ConversationTimer(at, 0, 0, String::new(), String::new()), 1);
    let start_keys = scan(|at| Key::IdempotencyTimer(at, Box::default()), 1);
    let budget_keys = scan(|at| Key::KeySpendTimer(at, String::new(), String::new()), 1);
    let times = (1..)
        .zip(
            of_sessions
                .into_iter()
                .chain(of_memory)
                .chain(of_chunks)
                .chain(of_conversations)
                .chain(start_keys)
                .chain(budget_keys),
        )
        .filter_map(|(count, (key, _))| match key {
            // The last of a full batch must not wait: any kind of timer may follow it.
            Key::Timer(at, _, TimerKind::Retention) if count < REMOVAL_BATCH => {
                Some(at.plus_millis(REMOVAL_DELAY_MS))
            }
            Key::IdempotencyTimer(at, ..) | Key::KeySpendTimer(at, ..) => {
                Some(at.plus_millis(REMOVAL_DELAY_MS))
            }
            Key::Timer(at, ..)
            | Key::MemoryTimer(at, ..)
            | Key::ChunkTimer(at, _)
            | Key::ConversationTimer(at, ..) => Some(at),
            _ => None,
        });
    times.min()
}

/// When the timers need attention, if that is not now.
fn wake_at(
    now: Instant,
    remaining: Option<Duration>,
    reload_at: Instant,
    retry_at: Instant,
) -> Option<Instant> {
    let until_reload = reload_at.saturating_duration_since(now);
    let at = (now + remaining.unwrap_or(until_reload).min(until_reload)).max(retry_at);
    (at > now).then_some(at)
}

#[cfg(test)]
mod tests {
    use machine::{MemoryTables, Row, Tables as _};

    use super::*;

    /// When these timers, in milliseconds, are first fired.
    fn fired_at(retentions: impl IntoIterator<Item = u64>, deadline: Option<u64>) -> Option<u64> {
        let mut tables = MemoryTables::default();
        let retentions = retentions.into_iter().map(|ms| (ms, TimerKind::Retention));
        for (ms, kind) in retentions.chain(deadline.map(|ms| (ms, TimerKind::Deadline))) {
            tables.put(Key::Timer(Timestamp::from_millis(ms), SessionId::default(), kind), Row::Present);
        }
        next_firing(&tables, Timestamp::from_millis(5_000)).map(Timestamp::as_millis)
    }

    #[test]
    fn expired_sessions_wait_for_a_full_batch_or_100_ms() {
        assert_eq!(fired_at(1..=63, None), Some(101));
        assert_eq!(fired_at(1..=200, None), Some(64));
    }

    #[test]
    fn expired_sessions_delay_no_other_timer() {
        assert_eq!(fired_at(1..=10, Some(20)), Some(20));
        assert_eq!(fired_at(1..=200, Some(70)), Some(64));
    }

    #[test]
    fn the_timers_of_chunks_are_fired() {
        let (mut tables, at) = (MemoryTables::default(), Timestamp::from_millis(7));
        tables.put(Key::ChunkTimer(at, Digest([1; 32])), Row::Present);
        assert_eq!(next_firing(&tables, Timestamp::from_millis(5_000)), Some(at));
    }

    #[test]
    fn timers_beyond_the_horizon_are_not_read() {
        assert_eq!([4_999, 5_000].map(|ms| fired_at([], Some(ms))), [Some(4_999), None]);
    }

    #[test]
    fn polling_again_does_not_postpone_the_reload() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        for remaining in [None, Some(Duration::MAX)] {
            let wake_after = |after| wake_at(start + ms(after), remaining, start + ms(1_000), start);
            assert_eq!([0, 999].map(wake_after), [Some(start + ms(1_000)); 2]);
            assert_eq!(wake_after(1_000), None, "it is due");
        }
    }

    #[test]
    fn polling_again_does_not_extend_the_retry_pause() {
        let failed_at = Instant::now();
        let retry_at = failed_at + RETRY_PAUSE;
        let wake_after = |after_ms: u64| {
            wake_at(failed_at + Duration::from_millis(after_ms), Some(Duration::ZERO), failed_at, retry_at)
        };
        assert!((0..50).step_by(5).all(|after_ms| wake_after(after_ms) == Some(retry_at)));
        assert_eq!(wake_after(50), None, "it is due");
    }
}
