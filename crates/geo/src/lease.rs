//! Promises for a limited time, as both sides keep them.
//!
//! All times are readings of the local boot clock, which nobody sets. Readings of different machines are never
//! compared, only durations.

use std::{collections::BTreeMap, time::Duration};

/// For how long consent holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Terms {
    /// From the moment when the owner asked for it.
    pub length: Duration,
    /// By how much two clocks may differ over that time.
    pub margin: Duration,
}

/// The consent of others, as the owner has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    terms: Terms,
    /// When each probe was sent that has no answer yet.
    sent: BTreeMap<u64, Duration>,
    last: u64,
    until: Duration,
}

impl Lease {
    /// Starts without consent.
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        Self { terms, sent: BTreeMap::new(), last: 0, until: Duration::ZERO }
    }

    /// Records a probe that is about to be sent, and returns its number.
    pub fn probe(&mut self, now: Duration) -> u64 {
        self.last += 1;
        // An answer to older ones would be worth nothing.
        self.sent.retain(|_, sent| *sent + self.terms.length > now);
        self.sent.insert(self.last, now);
        self.last
    }

    /// Somebody has consented in answer to a probe. The promise counts from when the probe was sent: the answer may
    /// have been on its way for long.
    pub fn granted(&mut self, probe: u64) {
        if let Some(sent) = self.sent.remove(&probe) {
            self.until = self.until.max(sent + self.terms.length.saturating_sub(self.terms.margin));
            self.sent.retain(|number, _| *number > probe);
        }
    }

    /// Gives up the consent, including any that is still on its way.
    pub fn void(&mut self) {
        self.sent.clear();
        self.until = Duration::ZERO;
    }

    /// Whether the consent was asked for after a time.
    #[must_use]
    pub fn is_newer_than(&self, time: Duration) -> bool {
        self.until > time + self.terms.length.saturating_sub(self.terms.margin)
    }

    /// Whether anybody consents.
    #[must_use]
    pub fn is_held(&self, now: Duration) -> bool {
        now < self.until
    }

    /// Until when somebody consents.
    #[must_use]
    pub fn until(&self) -> Duration {
        self.until
    }
}

/// The consent to a cluster, as whoever gives it remembers it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    last: Duration,
}

impl Promise {
    /// Starts with a new leader, which has to assume that its predecessor has just consented.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Self { last: now }
    }

    /// How long ago consent was last given.
    #[must_use]
    pub fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last)
    }

    /// Whether no owner can still rely on the promise.
    #[must_use]
    pub fn has_expired(&self, now: Duration, terms: Terms) -> bool {
        now >= self.last + terms.length + terms.margin
    }
}
