//! Memory for a result whose size is learnt while it arrives, and a time limit that a wait for it does not use up.

use std::{pin::pin, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::{FREE_BYTES, Lease, Pool};

/// A result is in memory this many times until it is committed: as it arrives, as JSON, and in the log.
const COPIES: usize = 3;
/// The size that a result of unknown length is taken to have while memory is scarce. In smaller steps, many halves of
/// results would fill the pool, and only one at a time could end.
const ASSUMED_BYTES: usize = 8 << 20;
/// How often a time limit that stands still is looked at, at most.
const RECHECK: Duration = Duration::from_millis(50);

/// The memory of one result. It counts until this is dropped.
#[derive(Debug)]
pub struct Intake {
    pool: Pool,
    lease: tokio::sync::Mutex<Lease>,
    waits: Mutex<Waits>,
}

#[derive(Debug, Default, Clone, Copy)]
struct Waits {
    ended: Duration,
    /// When the present one began.
    since: Option<Instant>,
}

/// Counts time as waited, until it is dropped.
struct Wait<'a>(&'a Mutex<Waits>);

impl Intake {
    /// One that holds nothing yet.
    #[must_use]
    pub fn new(pool: Pool, tenant: &str) -> Self {
        Self { lease: pool.lease(tenant).into(), pool, waits: Mutex::default() }
    }

    /// Waits for room for a result of which `bytes` have arrived, and of which more may come.
    pub async fn arriving(&self, bytes: usize) {
        if bytes <= FREE_BYTES || bytes.saturating_mul(COPIES) <= self.lease.lock().await.bytes() {
            return;
        }
        let usage = self.pool.usage();
        let at_least = if usage.held < usage.limit / 4 { 0 } else { ASSUMED_BYTES };
        self.expect(bytes.saturating_add(bytes / 2).max(at_least), 0).await;
    }

    /// Waits for room for a result of this size, which takes `parsed` further bytes while it is parsed.
    pub async fn expect(&self, bytes: usize, parsed: usize) {
        if bytes <= FREE_BYTES && parsed == 0 {
            return;
        }
        let mut lease = self.lease.lock().await;
        self.waits.lock().since = Some(Instant::now());
        let _wait = Wait(&self.waits);
        lease.grow_to(bytes.saturating_mul(COPIES).saturating_add(parsed)).await;
    }

    /// Returns what a result of this size does not need. It does nothing during a wait.
    pub fn settle(&self, bytes: usize) {
        if let Ok(mut lease) = self.lease.try_lock() {
            lease.shrink_to(bytes.saturating_mul(COPIES));
        }
    }

    /// How long it has waited for memory so far.
    #[must_use]
    pub fn waited(&self) -> Duration {
        let Waits { ended, since } = *self.waits.lock();
        ended + since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits for `work`, unless that takes longer than `limit` apart from its waits for this memory.
    pub async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (began, before, mut work) = (Instant::now(), self.waited(), pin!(work));
        loop {
            let used = began.elapsed().saturating_sub(self.waited().saturating_sub(before));
            let left = limit.checked_sub(used).filter(|left| !left.is_zero())?;
            let is_waiting = self.waits.lock().since.is_some();
            let pause = if is_waiting { left.max(RECHECK) } else { left };
            if let Ok(result) = timeout(pause, work.as_mut()).await {
                return Some(result);
            }
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut waits = self.0.lock();
        if let Some(since) = waits.since.take() {
            waits.ended += since.elapsed();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::{Headroom, Use};

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_memory_uses_up_no_time_limit() {
        let pool = Headroom::new(1 << 20).pool(Use::Results);
        for (seconds, result) in [(2, Some(())), (4, None)] {
            let (held, intake) = (pool.reserve("a", 1 << 20).await, Intake::new(pool.clone(), "a"));
            let work = async {
                intake.expect(1 << 20, 0).await;
                sleep(seconds * SECOND).await;
            };
            let release = async {
                sleep(60 * SECOND).await;
                drop(held);
            };
            assert_eq!(tokio::join!(intake.within(3 * SECOND, work), release).0, result);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_results_of_unknown_length_do_not_end_one_at_a_time() {
        let (pool, began) = (&Headroom::new(1 << 30).pool(Use::Results), Instant::now());
        let download = |_| async move {
            let intake = Intake::new(pool.clone(), "a");
            for bytes in (0..6 << 20).step_by(128 << 10) {
                intake.arriving(bytes).await;
                tokio::task::yield_now().await;
            }
            sleep(SECOND).await;
        };
        join_all((0..160).map(download)).await;
        assert!(began.elapsed() < 16 * SECOND, "{:?}", began.elapsed());
    }
}
