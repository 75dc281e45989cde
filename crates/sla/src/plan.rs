//! Which cells of the ledger a request needs.

use std::{collections::BTreeMap, ops::Range};

use ids::Timestamp;

use crate::{Detail, Objective, Period, Span};

/// The slots to read, each in the least detail that suffices for all its uses.
#[derive(Debug, Clone, Default)]
pub struct Plan(BTreeMap<(Span, u64), Detail>);

impl Plan {
    /// The plan for some periods in one detail.
    #[must_use]
    pub fn new(periods: &[Period], detail: Detail) -> Self {
        let mut plan = Self::default();
        periods.iter().for_each(|period| plan.add(*period, detail));
        plan
    }

    /// Adds the slots of a period.
    pub fn add(&mut self, period: Period, detail: Detail) {
        period.slots().for_each(|slot| self.add_slot(slot, detail));
    }

    /// Adds what an objective covers in a period.
    pub fn add_objective(&mut self, objective: &Objective, period: Period) {
        self.add(period, objective.detail());
    }

    /// Adds what another plan needs.
    pub fn add_plan(&mut self, other: &Self) {
        other.0.iter().for_each(|(slot, detail)| self.add_slot(*slot, *detail));
    }

    fn add_slot(&mut self, slot: (Span, u64), detail: Detail) {
        let known = self.0.entry(slot).or_insert(detail);
        *known = detail.max(*known);
    }

    /// The ranges of slots to read. No slot is in two of them.
    #[must_use]
    pub fn reads(&self) -> Vec<(Span, Detail, Range<u64>)> {
        let mut reads: Vec<(Span, Detail, Range<u64>)> = Vec::new();
        for (span, slot, detail) in self.slots() {
            match reads.last_mut() {
                Some(last) if (last.0, last.1, last.2.end) == (span, detail, slot) => last.2.end += 1,
                _ => reads.push((span, detail, slot..slot + 1)),
            }
        }
        reads
    }

    /// From the start of its first slot to the end of its last one.
    #[must_use]
    pub fn bounds(&self) -> Range<Timestamp> {
        let edges = |offset| self.slots().map(move |(span, slot, _)| span.begin(slot + offset));
        edges(0).min().unwrap_or_default()..edges(1).max().unwrap_or_default()
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = (Span, u64, Detail)> {
        self.0.iter().map(|(&(span, slot), &detail)| (span, slot, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Window, testing::NOW};

    #[test]
    fn each_slot_is_read_once_and_in_full_only_where_that_is_needed() {
        let mut plan = Plan::new(&[Window::FiveMinutes.period(NOW)], Detail::Full);
        plan.add(Window::Hour.period(NOW), Detail::Totals);
        plan.add(Window::CalendarMonth.period(NOW), Detail::Totals);
        let (minute, month) = (Span::Minute.slot(NOW), Span::Month.slot(NOW));
        let expected = [
            (Span::Minute, Detail::Totals, minute - 60..minute - 5),
            (Span::Minute, Detail::Full, minute - 5..minute + 1),
            (Span::Month, Detail::Totals, month..month + 1),
        ];
        assert_eq!(plan.reads(), expected);
        assert_eq!(plan.bounds(), Span::Month.begin(month)..Span::Month.begin(month + 1));
    }
}
