//! The periods of cells, and how long each is kept.

use ids::Timestamp;

use crate::Month;

const MINUTE_MICROS: u64 = 60_000_000;
const HOUR_MICROS: u64 = 60 * MINUTE_MICROS;
const DAY_MICROS: u64 = 24 * HOUR_MICROS;

/// Number of full minutes that are kept.
const MINUTES_KEPT: u64 = 120;
/// Number of full hours that are kept.
const HOURS_KEPT: u64 = 48;
/// Number of full months that are kept, with their days.
const MONTHS_KEPT: u64 = 13;

/// The length of the period of a cell. A slot is the number of such a period since 1970, in UTC.
///
/// The order of the variants is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Span {
    /// A minute.
    Minute,
    /// An hour.
    Hour,
    /// A day.
    Day,
    /// A calendar month.
    Month,
}

impl Span {
    /// All spans, shortest first.
    pub const ALL: [Self; 4] = [Self::Minute, Self::Hour, Self::Day, Self::Month];

    /// The slot that contains a point in time.
    #[must_use]
    pub fn slot(self, at: Timestamp) -> u64 {
        self.micros().map_or_else(|| Month::containing(at).0, |micros| at.0 / micros)
    }

    /// When a slot begins; the last point in time for a slot beyond that.
    #[must_use]
    pub fn begin(self, slot: u64) -> Timestamp {
        match self.micros() {
            Some(micros) => Timestamp(slot.saturating_mul(micros)),
            None if slot == 0 => Timestamp(0),
            None => Month(slot.min(u32::MAX.into()) - 1).end(),
        }
    }

    /// The first slot that is kept at this time.
    #[must_use]
    pub fn oldest_slot(self, now: Timestamp) -> u64 {
        match self {
            Self::Minute => self.slot(now).saturating_sub(MINUTES_KEPT),
            Self::Hour => self.slot(now).saturating_sub(HOURS_KEPT),
            Self::Day => self.slot(Self::Month.begin(Self::Month.oldest_slot(now))),
            Self::Month => self.slot(now).saturating_sub(MONTHS_KEPT),
        }
    }

    fn micros(self) -> Option<u64> {
        match self {
            Self::Minute => Some(MINUTE_MICROS),
            Self::Hour => Some(HOUR_MICROS),
            Self::Day => Some(DAY_MICROS),
            Self::Month => None,
        }
    }
}

/// Which labels the series of cells have. The order of the variants is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Detail {
    /// Only tenant, role and provider, so that the number of cells does not grow with that of workflows.
    Totals,
    /// All labels.
    Full,
}

impl Detail {
    /// Both kinds of cell.
    pub const ALL: [Self; 2] = [Self::Totals, Self::Full];
}
