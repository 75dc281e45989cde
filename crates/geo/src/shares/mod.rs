//! One limit for all regions, without a round trip for each use: the escrow method.
//!
//! The witness gives each region a **share** of the limit, below which the region's nodes act by themselves. Each node
//! [reports](Report) what it uses and wants, and [holds](Holding) the region's share as a lease. The witness's
//! [`Escrow`] grants only what no other region may still use.
//!
//! - **Invariant:** the shares on which regions act never add up to more than the limit.
//! - **Invariant:** a share goes to another region only after its holders have reported a smaller one, or their leases
//!   have ended.

mod division;
mod escrow;

use std::time::Duration;

pub use self::escrow::Escrow;
use crate::Terms;

/// For how long a share holds.
pub const SHARE_TERMS: Terms = Terms { length: Duration::from_secs(4), margin: Duration::from_millis(250) };

/// What a node says about a limited resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Report {
    /// The limit, as its region knows it.
    pub limit: u64,
    /// The use that every node of the region sees, because it is in their rows.
    pub used: u64,
    /// The further use that only this node sees, such as the tasks of its workers.
    pub own: u64,
    /// `own`, and what the node has reserved. The witness adds this up for the nodes of a region.
    pub claimed: u64,
    /// By how much the share must exceed `used` to be of any help to what waits; 0 if nothing waits.
    pub need: u64,
    /// How much the node would like to claim.
    pub demand: u64,
    /// How much of the demand of the region's nodes this one could serve.
    pub capacity: u64,
    /// The share that it holds. It must read its use after this, and act on no larger one until it has the answer.
    pub held: u64,
    /// Whether it had a demand lately, so that a spare share is likely to save it a round trip.
    pub is_active: bool,
}

/// The witness's answer to a [`Report`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Grant {
    /// How much the region may use, including what it uses already.
    pub share: u64,
    /// What the other regions use.
    pub elsewhere: u64,
    /// Whether `elsewhere` is recent enough to refuse a request.
    pub is_complete: bool,
    /// Whether the witness cannot tell what is free, and only extends a share that has not lapsed.
    pub is_renewal: bool,
    /// Whether another region waits for the node to report that its share has shrunk.
    pub is_recall: bool,
}

/// The share of a region, as one of its nodes has it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Holding {
    share: u64,
    /// The limit of which it is a share.
    limit: u64,
    until: Duration,
}

impl Holding {
    /// The share on which the node may act. A lower limit voids it.
    pub fn share(&mut self, now: Duration, limit: u64) -> u64 {
        if now >= self.until || limit < self.limit {
            self.share = 0;
        }
        self.share
    }

    /// Takes the answer to the latest report, which named `limit`. The lease counts from when that was `sent`.
    pub fn accept(&mut self, (sent, now): (Duration, Duration), limit: u64, grant: Grant) {
        // A former leader of the witness may have given a lapsed share to another region.
        let share = if grant.is_renewal { self.share(now, limit).min(grant.share) } else { grant.share };
        *self = Self { share, limit, until: sent + SHARE_TERMS.length - SHARE_TERMS.margin };
    }
}
