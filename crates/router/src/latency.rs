//! The service level `global latency` at a router. It includes the way to other regions, repeated requests and the
//! wait for a takeover.
//!
//! A router stores nothing, so the ledger gets these times from nodes: the first node that answers a request counts it,
//! with the time that the router tells it. A router's own figure also has the requests that no node has answered.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::http::HeaderValue;
use ids::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use sla::{Collector, Indicator, Measured, Sample, SeriesRef, report};
use tokio::time::Instant;

const TIDY_INTERVAL: Duration = Duration::from_secs(60);

/// Response times since the router started.
pub(super) struct Latency {
    collector: Collector,
    measured: Mutex<Measured>,
    clock: fn() -> Timestamp,
}

impl Latency {
    pub(super) fn new(clock: fn() -> Timestamp) -> Self {
        Self { collector: Collector::default(), measured: Mutex::default(), clock }
    }

    pub(super) fn record(&self, took: Duration, failed: bool) {
        let sample = if failed { Sample::outcome(false) } else { Sample::duration(micros(took)) };
        self.collector.record(SeriesRef::new(Indicator::ApiLatency), (self.clock)(), &sample);
    }

    /// Compares the response times with the documented target.
    pub(super) fn outcome(&self) -> Option<report::Outcome> {
        // All support tiers have the same one.
        let objective = sla::built_in(1).into_iter().find(|of| of.indicator == Indicator::ApiLatency)?;
        Some(report::evaluate(&objective, None, &self.measured(), (self.clock)()))
    }

    /// Removes old measurements until the router stops.
    pub(super) async fn tidy(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TIDY_INTERVAL).await;
            self.measured().expire((self.clock)());
        }
    }

    /// All that has been recorded.
    fn measured(&self) -> MutexGuard<'_, Measured> {
        let mut measured = self.measured.lock();
        self.collector.take().iter().for_each(|cell| measured.add_cell(cell));
        measured
    }
}

/// When a client's request arrived, and whether a node counts it. All attempts and copies of the request share it.
#[derive(Debug)]
pub(super) struct Timing {
    arrived: Instant,
    is_claimed: AtomicBool,
}

/// The right of one attempt to be counted. Unless it is kept, it passes to the next attempt.
pub(super) struct Claim<'a>(&'a Timing);

impl Timing {
    pub(super) fn new() -> Self {
        Self { arrived: Instant::now(), is_claimed: AtomicBool::new(false) }
    }

    /// Returns `None` if another attempt has been counted, or is under way.
    pub(super) fn claim(&self) -> Option<Claim<'_>> {
        (!self.is_claimed.swap(true, Ordering::Relaxed)).then(|| Claim(self))
    }
}

impl Claim<'_> {
    /// The value of [`api::headers::ELAPSED`] for a node that is this far away.
    pub(super) fn elapsed(&self, round_trip: Duration) -> HeaderValue {
        micros(self.0.arrived.elapsed().saturating_add(round_trip)).into()
    }

    /// Notes that a node has counted the request.
    pub(super) fn keep(self) {
        std::mem::forget(self);
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.is_claimed.store(false, Ordering::Relaxed);
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use api::headers::{UNCOUNTED, routed_latency};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_answered_attempt_counts_and_has_the_wait_before_it() {
        let timing = Timing::new();
        let unanswered = timing.claim().unwrap();
        assert!(timing.claim().is_none(), "a copy for another region");
        tokio::time::advance(Duration::from_secs(3)).await;
        drop(unanswered);
        let answered = timing.claim().unwrap();
        let elapsed = answered.elapsed(Duration::from_millis(80));
        assert_eq!(routed_latency(Some(elapsed.as_bytes())), Some(Duration::from_millis(3_080)));
        answered.keep();
        assert!(timing.claim().is_none());
        assert_eq!([Some(UNCOUNTED.as_bytes()), None].map(routed_latency), [None, Some(Duration::ZERO)]);
    }
}
