//! The time that a request is about, and the slots that make it up.

use std::{borrow::Cow, ops::RangeInclusive};

use ids::{Date, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Span, Window};

/// A period that consists of whole slots which the ledger keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    /// Its start.
    pub since: Timestamp,
    /// Its end, exclusive. It is in the future unless the period is past.
    pub until: Timestamp,
    now: Timestamp,
    name: Name,
    span: Span,
    /// The longest span in which it is read.
    longest: Span,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Name {
    Window(Window),
    Month,
    Range,
}

/// The time that figures are about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Period")]
pub struct PeriodBounds {
    /// A window such as `24h`, a month such as `2027-01`, or the start and the end with a slash between them.
    pub name: String,
    /// Its start.
    #[schemars(extend("format" = "date-time"))]
    pub since: String,
    /// Its end, exclusive; in the future if the period is under way.
    #[schemars(extend("format" = "date-time"))]
    pub until: String,
    /// Whether it has ended.
    pub past: bool,
}

/// Why there are no figures for what a request asks, and what is possible instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PeriodError(pub(crate) String);

impl Window {
    /// The period that it covers at this time.
    #[must_use]
    pub fn period(self, now: Timestamp) -> Period {
        let (span, count) = self.slots(now);
        let last = if self == Self::CalendarMonth { Span::Month } else { span };
        let since = span.begin(span.slot(now).saturating_sub(count));
        Period::new(Name::Window(self), span, since, last.begin(last.slot(now) + 1), now)
    }
}

impl Period {
    fn new(name: Name, span: Span, since: Timestamp, until: Timestamp, now: Timestamp) -> Self {
        let longest = if span == Span::Day { Span::Month } else { span };
        Self { since, until, now, name, span, longest }
    }

    /// The calendar month in UTC that contains a time.
    #[must_use]
    pub fn month(at: Timestamp, now: Timestamp) -> Self {
        let month = Span::Month.slot(at);
        Self::new(Name::Month, Span::Day, Span::Month.begin(month), Span::Month.begin(month + 1), now)
    }

    /// All months that the ledger keeps, including the current one.
    #[must_use]
    pub fn kept(now: Timestamp) -> Self {
        Self { name: Name::Range, since: kept_since(Span::Month, now), ..Self::month(now, now) }
    }

    /// Parses the parameters `window`, `since` and `until`. Returns `None` if there are none.
    ///
    /// # Errors
    ///
    /// They are malformed or contradict each other, or the ledger keeps no slots that make up the period.
    pub fn parse(
        window: Option<&str>,
        since: Option<&str>,
        until: Option<&str>,
        now: Timestamp,
    ) -> Result<Option<Self>, PeriodError> {
        match (window, since, until) {
            (None, None, None) => Ok(None),
            (Some(window), None, None) => Self::named(window, now).map(Some),
            (None, Some(since), until) => Self::range(since, until, now).map(Some),
            (None, None, Some(_)) => Err(PeriodError("until: expected `since` with it".into())),
            (Some(_), ..) => {
                Err(PeriodError("expected either `window`, or `since` and `until`; found both".into()))
            }
        }
    }

    fn named(name: &str, now: Timestamp) -> Result<Self, PeriodError> {
        if let Some(window) = Window::named(name) {
            return Ok(window.period(now));
        }
        let begin = parse_date(&format!("{name}-01")).ok_or_else(|| {
            let (known, month) = (Window::ALL.map(Window::name).join(", "), Self::month(now, now).name());
            PeriodError(format!(
                "window: expected one of {known}, or a month such as {month}; found {name:?}"
            ))
        })?;
        check_start("window", name, begin, now)?;
        Ok(Self::month(begin, now))
    }

    fn range(since: &str, until: Option<&str>, now: Timestamp) -> Result<Self, PeriodError> {
        let start = parse_time("since", since)?;
        let end = until.map(|until| parse_time("until", until)).transpose()?;
        check_start("since", since, start, now)?;
        let (until, end) = (
            until.unwrap_or_default(),
            end.unwrap_or_else(|| Span::Minute.begin(Span::Minute.slot(now) + 1)),
        );
        if end <= start {
            return Err(PeriodError(format!(
                "until: expected a time after `since` ({since}); found {until}"
            )));
        }
        let is_kept = |span: Span, slot| slot >= span.oldest_slot(now);
        let span = [Span::Day, Span::Hour, Span::Minute].into_iter().find(|span| begins_slot(*span, start));
        let span = span.filter(|span| is_kept(*span, span.slot(start)));
        let span = span.ok_or_else(|| too_fine("since", since, now))?;
        let period = Self::new(Name::Range, span, start, end, now);
        let is_whole = !period.is_past() || begins_slot(Span::Minute, end);
        if is_whole && period.slots().all(|(span, slot)| is_kept(span, slot)) {
            Ok(period)
        } else {
            Err(too_fine("until", until, now))
        }
    }

    /// The period read in slots of at most [`Period::span`], so that it can be shown slot by slot.
    #[must_use]
    pub fn by_slot(self) -> Self {
        Self { longest: self.span, ..self }
    }

    /// The length of the slots in which it is shown: a minute, an hour or a day.
    #[must_use]
    pub fn span(self) -> Span {
        self.span
    }

    /// The length of [`Period::span`] in seconds.
    #[must_use]
    pub fn slot_seconds(self) -> u32 {
        crate::wire::seconds(self.span).unwrap_or(0)
    }

    /// The time of the request.
    #[must_use]
    pub fn now(self) -> Timestamp {
        self.now
    }

    /// Whether it has ended.
    #[must_use]
    pub fn is_past(self) -> bool {
        self.until <= self.now
    }

    /// Whether a time is within it.
    #[must_use]
    pub fn contains(self, at: Timestamp) -> bool {
        (self.since..self.until).contains(&at)
    }

    /// Its name in reports: `24h`, `2027-01`, or its start and its end with a slash between them.
    #[must_use]
    pub fn name(self) -> Cow<'static, str> {
        match self.name {
            Name::Window(window) => window.name().into(),
            Name::Month => {
                let Date { year, month, .. } = Date::of(self.since);
                format!("{year:04}-{month:02}").into()
            }
            Name::Range => format!("{}/{}", short(self.since), short(self.until)).into(),
        }
    }

    /// Its name and its bounds, for a response.
    #[must_use]
    pub fn bounds(self) -> PeriodBounds {
        let (since, until) = (self.since.to_string(), self.until.to_string());
        PeriodBounds { name: self.name().into_owned(), since, until, past: self.is_past() }
    }

    /// The slots that make it up until now, oldest first, each as long as possible.
    pub(crate) fn slots(self) -> impl Iterator<Item = (Span, u64)> {
        let mut at = self.since;
        std::iter::from_fn(move || {
            if at >= self.until || at > self.now {
                return None;
            }
            // Nothing is counted after now, so a slot may reach beyond an end that is in the future.
            let fits = |span: &Span| {
                *span <= self.longest
                    && begins_slot(*span, at)
                    && (!self.is_past() || span.begin(span.slot(at) + 1) <= self.until)
            };
            let span = Span::ALL.into_iter().rev().find(fits)?;
            let slot = span.slot(at);
            at = span.begin(slot + 1);
            Some((span, slot))
        })
    }

    /// The slots of [`Period::span`] in which it is shown. Only a part of the last one may be within it.
    pub(crate) fn points(self) -> RangeInclusive<u64> {
        self.span.slot(self.since)..=self.span.slot(self.now.min(Timestamp(self.until.0.saturating_sub(1))))
    }
}

fn begins_slot(span: Span, at: Timestamp) -> bool {
    span.begin(span.slot(at)) == at
}

fn kept_since(span: Span, now: Timestamp) -> Timestamp {
    span.begin(span.oldest_slot(now))
}

/// A time as a request may name it: without the fraction of its second, and midnight as a date.
pub(crate) fn short(at: Timestamp) -> String {
    let text = at.to_string();
    let seconds = text.split_once('.').map_or(text.as_str(), |(seconds, _)| seconds);
    seconds.strip_suffix("T00:00:00").map_or_else(|| format!("{seconds}Z"), str::to_owned)
}

fn parse_date(text: &str) -> Option<Timestamp> {
    let is_date = text.len() == "2027-01-31".len();
    let at = is_date.then(|| Timestamp::parse(&format!("{text}T00:00:00.000000Z")))?;
    // `Timestamp::parse` also takes signs, and numbers of any length.
    at.filter(|at| short(*at) == text)
}

fn parse_time(parameter: &str, text: &str) -> Result<Timestamp, PeriodError> {
    let time = || u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_microsecond()).ok().map(Timestamp);
    parse_date(text).or_else(time).ok_or_else(|| {
        PeriodError(format!(
            "{parameter}: expected a date such as 2027-01-31, or a time with its offset such as \
             2027-01-31T12:00:00Z (in a URL, + is %2B); found {text:?}"
        ))
    })
}

fn check_start(parameter: &str, text: &str, start: Timestamp, now: Timestamp) -> Result<(), PeriodError> {
    let oldest = kept_since(Span::Month, now);
    if start > now {
        Err(PeriodError(format!("{parameter}: {text} is in the future; it is now {}", short(now))))
    } else if start < oldest {
        Err(PeriodError(format!(
            "{parameter}: {text} is no longer kept; figures are kept from {}",
            short(oldest)
        )))
    } else {
        Ok(())
    }
}

fn too_fine(parameter: &str, text: &str, now: Timestamp) -> PeriodError {
    let [hours, minutes] = [Span::Hour, Span::Minute].map(|span| short(kept_since(span, now)));
    PeriodError(format!(
        "{parameter}: {text} is finer than the figures that are kept; expected midnight in UTC, a full hour from \
         {hours} on, or a full minute from {minutes} on"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{NOW, time};

    fn range(since: &str, until: Option<&str>) -> Period {
        Period::parse(None, Some(since), until, NOW).unwrap().unwrap()
    }

    /// The number of minutes, hours, days and months in which a period is read.
    fn cut(period: Period) -> [usize; 4] {
        Span::ALL.map(|wanted| period.slots().filter(|(span, _)| *span == wanted).count())
    }

    #[test]
    fn a_period_is_cut_into_the_fewest_slots() {
        let february = Period::parse(Some("2027-02"), None, None, NOW).unwrap().unwrap();
        assert_eq!((february.since, february.until), (time("2027-02-01"), time("2027-03-01")));
        assert_eq!((cut(february), cut(february.by_slot())), ([0, 0, 0, 1], [0, 0, 28, 0]));
        assert_eq!((&*february.name(), february.is_past(), february.points().count()), ("2027-02", true, 28));
        assert_eq!(cut(Window::CalendarMonth.period(NOW)), [0, 0, 0, 1]);
        assert_eq!(cut(Window::CalendarMonth.period(NOW).by_slot()), [0, 0, 10, 0]);
        assert_eq!(cut(Window::Month.period(NOW)), [0, 0, 21, 1]);
        assert_eq!(cut(Window::Hour.period(NOW)), [61, 0, 0, 0]);
        assert_eq!(cut(Period::kept(NOW)), [0, 0, 0, 14]);
        assert_eq!(cut(range("2026-12-30", Some("2027-03-10T12:05:00Z"))), [5, 12, 11, 2]);
        assert_eq!(cut(range("2027-03-10T11:00:00+01:00", None)), [0, 3, 0, 0]);
        assert_eq!(cut(range("2027-03-01", Some("2027-04-01"))), [0, 0, 0, 1]);
        assert_eq!(
            range("2027-03-01T00:00:00Z", Some("2027-03-10T01:00:00Z")).name(),
            "2027-03-01/2027-03-10T01:00:00Z"
        );
    }

    #[test]
    fn a_period_that_cannot_be_read_is_refused_with_what_is_possible() {
        for (window, since, until, expected) in [
            (Some("2h"), None, None, "30d, month, or a month such as 2027-03"),
            (Some("2027-13"), None, None, "a month such as"),
            (Some("2027-1"), None, None, "a month such as"),
            (Some("9999999999999999999-01"), None, None, "a month such as"),
            (Some("2027-04"), None, None, "window: 2027-04 is in the future"),
            (Some("2026-01"), None, None, "kept from 2026-02-01"),
            (Some("1h"), Some("2027-03-01"), None, "found both"),
            (None, None, Some("2027-03-01"), "expected `since`"),
            (None, Some("2027-02-30"), None, "since: expected a date"),
            (None, Some("2027-03-01"), Some("2027-03-02T00:00:00"), "until: expected a date"),
            (None, Some("2027-03-02"), Some("2027-03-02"), "after `since`"),
            (None, Some("2027-03-11"), None, "in the future"),
            (None, Some("2026-01-31"), None, "no longer kept"),
            (None, Some("2027-03-08T11:00:00Z"), None, "a full hour from 2027-03-08T12:00:00Z"),
            (None, Some("2027-03-10T10:29:00Z"), None, "a full minute from 2027-03-10T10:30:00Z"),
            (None, Some("2027-03-10T12:00:01Z"), None, "since: 2027-03-10T12:00:01Z is finer"),
            (None, Some("2027-03-01"), Some("2027-03-05T10:00:00Z"), "until: 2027-03-05T10:00:00Z is finer"),
            (None, Some("2027-03-01"), Some("2027-03-10T12:10:01Z"), "is finer"),
        ] {
            let error = Period::parse(window, since, until, NOW).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
