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

/// The terms after which an owner that has asked for [`Span::Short`] may be replaced.
pub const SHORT_TERMS: Terms =
    Terms { length: Duration::from_millis(2_750), margin: Duration::from_millis(250) };

/// For how long consent keeps other clusters from taking over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Span {
    /// For the whole lease.
    Full,
    /// For [`SHORT_TERMS`]. For the rest of the lease, the owner keeps its calls in flight, but begins none and answers
    /// nobody. So an election at the witness delays healthy owners without making them repeat a call.
    Short,
}

/// The consent of others, as the owner has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Lease {
    terms: Terms,
    /// When each probe was sent that has no answer yet.
    sent: BTreeMap<u64, Duration>,
    last: u64,
    until: Duration,
    certain_until: Duration,
}

impl Lease {
    /// Starts without consent.
    #[must_use]
    pub fn new(terms: Terms) -> Self {
        Self { terms, sent: BTreeMap::new(), last: 0, until: Duration::ZERO, certain_until: Duration::ZERO }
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
    pub fn granted(&mut self, probe: u64, span: Span) {
        if let Some(sent) = self.sent.remove(&probe) {
            let end = |terms: Terms| sent + terms.length.saturating_sub(terms.margin);
            let certain = if span == Span::Short { SHORT_TERMS } else { self.terms };
            self.until = self.until.max(end(self.terms));
            self.certain_until = self.certain_until.max(end(certain));
            self.sent.retain(|number, _| *number > probe);
        }
    }

    /// Gives up the consent, including any that is still on its way.
    pub fn void(&mut self) {
        self.sent.clear();
        (self.until, self.certain_until) = (Duration::ZERO, Duration::ZERO);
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

    /// Until when no other cluster can take over.
    #[must_use]
    pub fn certain_until(&self) -> Duration {
        self.certain_until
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
