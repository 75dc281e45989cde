//! Skips time on a node for tests, so that a session's sleep of a day takes none.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use api::{
    ApiError, Result, Text,
    clock::{SKIP_MS_MAX, SkipRequest, Skipped},
    sessions::parse_id,
};
use consensus::{Clock, SystemClock};
use ids::{SessionId, StepId, Timestamp};
use machine::{Command, Key, OpenWait, Outcome, Read, Row, SessionStatus};

use crate::{errors, session_store::SessionStore, shards::Shards};

/// The clocks of this machine, both ahead by the time that was skipped. A shard takes that for time that has passed,
/// where it would follow a jump of the wall clock alone only slowly.
#[derive(Debug, Default)]
pub struct SkippingClock {
    skipped_us: AtomicU64,
    /// Held during a skip, so that two clients that see the same timer skip to it once.
    turn: tokio::sync::Mutex<()>,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Timestamp {
        Timestamp(SystemClock.wall().0 + self.skipped_us.load(Ordering::SeqCst))
    }

    fn boot(&self) -> Duration {
        SystemClock.boot() + Duration::from_micros(self.skipped_us.load(Ordering::SeqCst))
    }

    fn boot_id(&self) -> String {
        SystemClock.boot_id()
    }
}

/// Moves a [`SkippingClock`] forward.
#[derive(Debug)]
pub struct TimeSkips {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
}

impl TimeSkips {
    /// Skips time, and fires the timers that are due then.
    pub async fn skip(&self, tenant: &str, clock: &SkippingClock, request: SkipRequest) -> Result<Skipped> {
        let _turn = clock.turn.lock().await;
        let skipped_ms = match (request.by_ms, request.session) {
            (Some(by_ms), None) => by_ms,
            (None, Some(session)) => self.until_next_timer(tenant, parse_id(&session)?).await?,
            _ => return Err(ApiError::invalid("expected either `by_ms` or `session`")),
        };
        if skipped_ms.saturating_add(clock.skipped_us.load(Ordering::SeqCst) / 1_000) > SKIP_MS_MAX {
            return Err(ApiError::invalid("a node can skip at most 100 years in all"));
        }
        if skipped_ms == 0 {
            return Ok(Skipped { now: Text(clock.wall()), skipped_ms });
        }
        clock.skipped_us.fetch_add(skipped_ms * 1_000, Ordering::SeqCst);
        for group in self.shards.node().groups().values() {
            while self.shards.propose(group, Command::FireTimers).await? == (Outcome::Fired { more: true }) {}
        }
        Ok(Skipped { now: Text(clock.wall()), skipped_ms })
    }

    /// Milliseconds until the next timer of a session or its descendants; 0 if there is none, or if they have work.
    async fn until_next_timer(&self, tenant: &str, id: SessionId) -> Result<u64> {
        let group = self.store.check_owner(tenant, id).await?;
        let view = group.view();
        let next = next_timer(&view, id);
        view.check().map_err(errors::storage)?;
        let remaining = next.zip(group.now()).map(|(at, now)| at.since(now)).unwrap_or_default();
        Ok(u64::try_from(remaining.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX))
    }
}

fn next_timer(view: &impl Read, root: SessionId) -> Option<Timestamp> {
    let (mut sessions, mut timers) = (vec![root], Vec::new());
    while let Some(id) = sessions.pop() {
        let Some(session) = view.session(id).filter(|row| !row.status.is_ended()) else { continue };
        match (session.status, session.paused(), session.limits.duration_ms) {
            (SessionStatus::Queued, ..) => timers.extend(session.admission.not_before),
            // Only a person ends a pause.
            (_, Some(_), _) | (_, _, 0) => {}
            (_, None, limit_ms) => timers.push(session.began_at().plus_millis(limit_ms)),
        }
        let [from, to] = [id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
        for row in view.scan(&from, &to, usize::MAX) {
            let (Key::Pending(_, step), Row::Pending(pending)) = row else { continue };
            let step = view.step(id, step).filter(|_| !pending.work)?;
            timers.extend(step.timer);
            sessions.extend(step.waits.iter().filter_map(OpenWait::awaited_child).chain(step.detail.child()));
        }
    }
    timers.into_iter().min()
}
