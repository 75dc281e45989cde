//! Named periods that end now.

use ids::{Date, Timestamp};

use crate::Span;

/// A period up to now. It consists of whole slots, including the current one, so it may be longer by one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Window {
    /// 1 minute.
    Minute,
    /// 5 minutes.
    FiveMinutes,
    /// 30 minutes.
    HalfHour,
    /// 1 hour.
    Hour,
    /// 6 hours, in slots of an hour.
    SixHours,
    /// 24 hours, in slots of an hour.
    Day,
    /// 3 days, in slots of a day.
    ThreeDays,
    /// 30 days, in slots of a day.
    Month,
    /// The current calendar month, in UTC.
    CalendarMonth,
}

impl Window {
    /// All windows.
    pub const ALL: [Self; 9] = [
        Self::Minute,
        Self::FiveMinutes,
        Self::HalfHour,
        Self::Hour,
        Self::SixHours,
        Self::Day,
        Self::ThreeDays,
        Self::Month,
        Self::CalendarMonth,
    ];

    /// The name in configuration and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Minute => "1m",
            Self::FiveMinutes => "5m",
            Self::HalfHour => "30m",
            Self::Hour => "1h",
            Self::SixHours => "6h",
            Self::Day => "24h",
            Self::ThreeDays => "3d",
            Self::Month => "30d",
            Self::CalendarMonth => "month",
        }
    }

    /// The window with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|window| window.name() == name)
    }

    /// The length of its slots, and their number besides the current one.
    pub(crate) fn slots(self, now: Timestamp) -> (Span, u64) {
        match self {
            Self::Minute => (Span::Minute, 1),
            Self::FiveMinutes => (Span::Minute, 5),
            Self::HalfHour => (Span::Minute, 30),
            Self::Hour => (Span::Minute, 60),
            Self::SixHours => (Span::Hour, 6),
            Self::Day => (Span::Hour, 24),
            Self::ThreeDays => (Span::Day, 3),
            Self::Month => (Span::Day, 30),
            Self::CalendarMonth => (Span::Day, Date::of(now).day - 1),
        }
    }
}
