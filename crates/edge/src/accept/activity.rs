//! What a connection is doing, from which follows when it times out.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;

use super::gate::ConnectionLimits;

/// Tracks whether a connection is idle, receives a request head, has requests in flight, or waits for its reader.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) limits: ConnectionLimits,
    started_at: Instant,
    in_flight: AtomicUsize,
    /// The requests in flight whose responses cannot go on until the client reads.
    unread: AtomicUsize,
    /// Milliseconds since `started_at` plus one, like the following. 0 while no request head is arriving.
    head_since: AtomicU64,
    idle_since: AtomicU64,
    /// When any response last gave data to the connection.
    sent_at: AtomicU64,
}

impl Activity {
    pub(super) fn new(limits: ConnectionLimits) -> Self {
        Self {
            limits,
            started_at: Instant::now(),
            in_flight: AtomicUsize::new(0),
            unread: AtomicUsize::new(0),
            head_since: AtomicU64::new(0),
            idle_since: AtomicU64::new(1),
            sent_at: AtomicU64::new(1),
        }
    }

    fn stamp(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.started_at).as_millis()).unwrap_or(u64::MAX - 1) + 1
    }

    fn after(&self, stamp: u64, seconds: u64) -> Instant {
        self.started_at + Duration::from_millis(stamp) + Duration::from_secs(seconds)
    }

    pub(super) fn begin(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.head_since.store(0, Ordering::Relaxed);
        InFlight { activity: Arc::clone(self), is_unread: false }
    }

    pub(super) fn received(&self) {
        if self.in_flight.load(Ordering::Relaxed) == 0 && self.head_since.load(Ordering::Relaxed) == 0 {
            self.head_since.store(self.stamp(Instant::now()), Ordering::Relaxed);
        }
    }

    /// Whether bytes have arrived that have not become a request.
    pub(super) fn is_within_head(&self) -> bool {
        self.head_since.load(Ordering::Relaxed) != 0
    }

    /// When the connection times out unless something happens. `None` while a request is in flight.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.in_flight.load(Ordering::Relaxed) > 0 {
            return None;
        }
        Some(match self.head_since.load(Ordering::Relaxed) {
            0 => self.after(self.idle_since.load(Ordering::Relaxed), self.limits.idle_seconds),
            since => self.after(since, self.limits.head_seconds),
        })
    }

    /// Whether all its requests have waited too long for the client to read, so that closing it harms no other.
    pub(super) fn is_stalled(&self) -> bool {
        let unread = self.unread.load(Ordering::Acquire);
        unread > 0
            && unread == self.in_flight.load(Ordering::Relaxed)
            && self.after(self.sent_at.load(Ordering::Relaxed), self.limits.idle_seconds) <= Instant::now()
    }
}

/// Marks a request as in flight until its response is written.
#[derive(Debug)]
pub struct InFlight {
    activity: Arc<Activity>,
    is_unread: bool,
}

impl InFlight {
    /// The limits of its connection.
    #[must_use]
    pub fn limits(&self) -> &ConnectionLimits {
        &self.activity.limits
    }

    /// Its response has given data to the connection.
    pub(super) fn sent(&mut self, now: Instant) {
        self.activity.sent_at.store(self.activity.stamp(now), Ordering::Relaxed);
        if !std::mem::replace(&mut self.is_unread, true) {
            self.activity.unread.fetch_add(1, Ordering::Release);
        }
    }

    /// The connection has room for more of its response.
    pub(super) fn resumed(&mut self) {
        if std::mem::take(&mut self.is_unread) {
            self.activity.unread.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.resumed();
        self.activity.idle_since.store(self.activity.stamp(Instant::now()), Ordering::Relaxed);
        self.activity.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
