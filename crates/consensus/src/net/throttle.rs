//! Limits the bytes that a node receives per second, over all senders, so that bulk transfers leave room for
//! urgent traffic.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// A rate limit in bytes per second.
#[derive(Debug)]
pub struct Throttle {
    bytes_per_second: u64,
    free_at: Mutex<Instant>,
}

impl Throttle {
    /// Allows the given number of bytes per second, at least one.
    #[must_use]
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), free_at: Mutex::new(Instant::now()) }
    }

    /// Changes whenever bytes are received.
    pub(crate) fn activity(&self) -> Instant {
        *self.free_at.lock()
    }

    /// Waits for its turn to receive `bytes`, after all earlier calls.
    pub async fn take(&self, bytes: usize) {
        let nanos = u128::from(bytes as u64) * 1_000_000_000 / u128::from(self.bytes_per_second);
        let turn = {
            let mut free_at = self.free_at.lock();
            let turn = (*free_at).max(Instant::now());
            *free_at = turn + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
            turn
        };
        sleep_until(turn).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_senders_share_the_rate() {
        let (throttle, began) = (Throttle::new(1_000), Instant::now());
        futures_util::future::join_all((0..4).map(|_| throttle.take(500))).await;
        assert_eq!(began.elapsed(), Duration::from_millis(1_500), "the fourth waits for the first three");
        tokio::time::sleep(Duration::from_secs(9)).await;
        let later = Instant::now();
        throttle.take(500).await;
        assert_eq!(later.elapsed(), Duration::ZERO, "unused capacity is not saved up, and causes no delay");
    }
}
