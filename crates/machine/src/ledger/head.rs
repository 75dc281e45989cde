//! The ledger's own row, and the outages that its ticks have revealed.

use alloc::{string::String, sync::Arc, vec::Vec};
use core::ops::Range;

use ids::Timestamp;

use super::CallCursor;
use crate::{Key, Read, Row, tables::rows};

/// The ledger's own row in a shard. Its cursors spare ticks and readers the tombstones of removed rows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Head {
    /// When the shard reached feature level 5.
    pub since: Timestamp,
    /// Time of the last tick; `since` before the first one.
    pub ticked_at: Timestamp,
    /// Period of the last tick, in milliseconds; 0 before the first one.
    pub tick_ms: u32,
    /// Names of the labels that new sessions are counted by.
    pub labels: Vec<String>,
    /// Whether nothing remains to be carried over from release 0.4.
    pub is_carried_over: bool,
    /// Number of calls of sessions so far, which numbers their rows.
    pub calls: u64,
    /// No earlier minute has open cells.
    pub first_open_minute: u64,
    /// For each of [`Span::ALL`](super::Span::ALL), a slot before which it has no cells.
    pub first_slots: [u64; 4],
    /// No outage is stored that ended earlier.
    pub first_outage: Timestamp,
    /// No call is stored in an earlier month, or before this one in its month.
    pub first_call: CallCursor,
}

impl Head {
    /// The outage that a tick at this time would end. Ticks are due twice per period.
    #[must_use]
    pub fn open_outage(&self, now: Timestamp) -> Option<Outage> {
        let period_ms = u64::from(self.tick_ms);
        (period_ms > 0 && now > self.ticked_at.plus_millis(period_ms)).then_some(Outage {
            from: self.ticked_at,
            until: now,
            counts: true,
        })
    }
}

/// The ledger's own row; `None` below feature level 5.
pub fn read_head(tables: &impl Read) -> Option<Arc<Head>> {
    match tables.get(&Key::LedgerHead) {
        Some(Row::LedgerHead(head)) => Some(head),
        _ => None,
    }
}

/// A time in which a shard committed no tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Outage {
    /// Time of the last tick before it. That one may itself have waited for the outage to end.
    pub from: Timestamp,
    /// Time of the tick that ended it.
    pub until: Timestamp,
    /// Whether it is downtime. If not, it is no uptime either: nobody knows what happened, as before a restore.
    pub counts: bool,
}

/// The recorded outages that overlap a period, whole and in order.
pub fn read_outages(tables: &impl Read, period: Range<Timestamp>) -> Vec<Outage> {
    let [from, to] = [period.start.0.saturating_add(1), u64::MAX].map(|until| Key::Outage(Timestamp(until)));
    let outages = rows(tables, from..to).filter_map(|row| match row {
        (Key::Outage(until), Row::Outage(from, counts)) => Some(Outage { from, until, counts }),
        _ => None,
    });
    outages.take_while(|outage| outage.from < period.end).collect()
}
