//! The witness records who owns the shards of other clusters.

use std::time::Duration;

use ids::Epoch;
use machine::OwnershipRow;

use crate::{Promise, SHORT_TERMS, Span, Terms};

/// For how much longer the owner may have gone on than the cluster that takes over has followed it. What was
/// acknowledged meanwhile is missing.
const LOSS_MAX: Duration = Duration::from_secs(60);

/// What a cluster asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    /// To go on as owner.
    Own(Standbys, Span),
    /// To take over, because the owner is lost.
    TakeOver {
        /// How long ago the cluster last heard from the owner, and had nearly everything. Zero if the owner has waited
        /// for a standby.
        silent: Duration,
        /// What must have passed since the owner's last consent. [`Span::Short`] only if the owner does not answer the
        /// cluster either: it may just be waiting for a new leader of the witness.
        after: Span,
    },
    /// To replace a lost owner with a backup, however old that is.
    Restore,
    /// To give the shards to another cluster.
    HandOver {
        /// The other cluster.
        to: u128,
    },
}

/// What an owner says about its standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standbys {
    /// Nothing new.
    #[default]
    AsBefore,
    /// It asks to acknowledge what none of them has. Then none may take over.
    Lacking,
    /// One has everything that the owner had when the witness told it this.
    CaughtUp {
        /// See [`Witness::quiet`].
        quiet: u64,
    },
}

/// What the leader of the witness remembers about some clusters, beside their [`OwnershipRow`].
#[derive(Debug, Clone)]
pub struct Witness {
    terms: Terms,
    /// The last consent of any kind.
    promise: Promise,
    /// The last one for [`Span::Full`].
    full: Promise,
    /// The last consent to go on alone, and a number that no other has.
    alone: (Promise, u64),
}

impl Witness {
    /// Starts with a new leader, whose predecessors may have consented until `predecessors_until`. It still waits for a
    /// whole lease before it replaces an owner that answers, which has had nobody to ask since then.
    #[must_use]
    pub fn new(now: Duration, predecessors_until: Duration, terms: Terms, term: u64) -> Self {
        let (promise, full) = (Promise::new(predecessors_until), Promise::new(now));
        Self { terms, promise, full, alone: (Promise::new(now), term << 32) }
    }

    /// A number for the present time in which no node has consent to go on alone; `None` while one may have it.
    #[must_use]
    pub fn quiet(&self, now: Duration) -> Option<u64> {
        self.alone.0.has_expired(now, self.terms).then_some(self.alone.1)
    }

    /// Decides about a claim of a cluster. `epoch` is the latest that has begun as far as the cluster knows. If the
    /// witness consents, returns what has to be recorded before anybody learns of it.
    ///
    /// The caller must have confirmed with a quorum that it still leads, and that `known` is current.
    pub fn decide(
        &mut self,
        now: Duration,
        known: Option<OwnershipRow>,
        (cluster, epoch): (u128, Epoch),
        claim: Claim,
    ) -> Option<OwnershipRow> {
        let is_free = self.promise.has_expired(now, self.terms) && self.full.has_expired(now, self.terms);
        let was_short = known.is_some_and(|known| known.is_short);
        let is_free_early = was_short && self.promise.has_expired(now, SHORT_TERMS);
        let span = if let Claim::Own(_, span) = claim { span } else { Span::Full };
        let is_short = span == Span::Short && (was_short || self.full.has_expired(now, self.terms));
        let is_owner = known.is_some_and(|known| known.owner == cluster);
        let last = known.map_or(epoch, |known| known.epoch.max(epoch));
        let (next, begun) = (Epoch(last.0 + 1), known.map_or(epoch, |known| known.begun));
        let alone = known.and_then(|known| known.alone);
        let (age, quiet_now) = (self.promise.age(now), self.quiet(now));
        let mut own = |standbys| {
            let alone = match standbys {
                Standbys::Lacking => {
                    self.alone = (Promise::new(now), self.alone.1 + 1);
                    Some(cluster)
                }
                Standbys::CaughtUp { quiet } if quiet_now == Some(quiet) => None,
                // A successor has got all entries, or an operator has given up on them.
                _ => alone.filter(|alone| *alone == cluster),
            };
            OwnershipRow { owner: cluster, epoch, begun: epoch, alone, is_short }
        };
        let decided = match (claim, known) {
            (Claim::Own(standbys, _), None) => own(standbys),
            // Until it has begun the epoch, others may take over as if it were lost.
            (Claim::Own(standbys, _), Some(known))
                if is_owner
                    && (epoch == known.epoch || epoch > known.epoch && known.begun == known.epoch) =>
            {
                own(standbys)
            }
            // An operator has made it the owner.
            (Claim::Own(standbys, _), Some(known)) if is_free && epoch > known.epoch => own(standbys),
            (Claim::TakeOver { silent, after }, Some(_))
                if (is_free || is_free_early && after == Span::Short)
                    && epoch >= begun
                    && alone.is_none_or(|alone| alone == cluster)
                    && silent <= age + LOSS_MAX =>
            {
                OwnershipRow { owner: cluster, epoch: next, begun, alone, is_short }
            }
            (Claim::Restore, Some(_)) if is_free => {
                OwnershipRow { owner: cluster, epoch: next, begun, alone, is_short }
            }
            (Claim::HandOver { to }, Some(known)) if is_owner && epoch >= known.epoch => {
                OwnershipRow { owner: to, epoch: next, begun, alone, is_short }
            }
            // Repeated, as the other cluster has not begun yet.
            (Claim::HandOver { to }, Some(known))
                if known.owner == to && known.begun < known.epoch && epoch >= known.begun =>
            {
                known
            }
            _ => return None,
        };
        self.promise = Promise::new(now);
        if span == Span::Full {
            self.full = Promise::new(now);
        }
        Some(decided)
    }
}
