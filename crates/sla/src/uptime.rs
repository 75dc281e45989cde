//! Uptime: the time in which every shard committed ticks.
//!
//! All times are rounded to seconds first, so that the slots of any length and the list of outages add up alike.

use std::ops::Range;

use ids::Timestamp;
use machine::ledger;

use crate::{Counts, Maintenance, Period};

const SECOND_MICROS: u64 = 1_000_000;

/// What the ticks of one shard have recorded.
#[derive(Debug, Clone)]
pub struct Ticks {
    /// When its ledger began.
    pub since: Timestamp,
    /// The time of its last tick.
    pub ticked_at: Timestamp,
    /// The longest gap between two ticks that is no outage, in milliseconds.
    pub tick_ms: u32,
    /// The gaps that have ended.
    pub outages: Vec<ledger::Outage>,
}

/// A time outside maintenance in which at least one shard committed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// Its start.
    pub from: Timestamp,
    /// Its end; now if it is open.
    pub until: Timestamp,
    /// Whether it still lasts.
    pub is_open: bool,
}

impl Outage {
    /// The part of it that is within a period.
    #[must_use]
    pub fn within(&self, period: Period) -> Option<Self> {
        let (from, until) = (self.from.max(period.since), self.until.min(period.until));
        (from < until).then_some(Self { from, until, is_open: self.is_open && !period.is_past() })
    }
}

/// The time since the ledger began, in seconds since 1970.
pub(crate) struct Timeline {
    recorded: Range<u64>,
    /// When a shard was down. The ranges are disjoint and in order.
    gaps: Vec<Range<u64>>,
    /// The parts of the gaps that count, and are outside maintenance.
    outages: Vec<Range<u64>>,
    /// When the oldest open gap began.
    pub(crate) stalled_since: Option<Timestamp>,
}

impl Timeline {
    /// Returns `None` without a shard.
    pub(crate) fn new(shards: &[Ticks], maintenance: &[Maintenance], now: Timestamp) -> Option<Self> {
        let recorded = second(shards.iter().map(|shard| shard.since).min()?)..second(now);
        let stalled = shards.iter().filter(|shard| shard.ticked_at.plus_millis(shard.tick_ms.into()) < now);
        let stalled_since = stalled.map(|shard| shard.ticked_at).min();
        let ended = shards.iter().flat_map(|shard| &shard.outages).copied();
        let all = ended.chain(stalled_since.map(|from| ledger::Outage { from, until: now, counts: true }));
        let seconds = |gap: ledger::Outage| overlap(&(second(gap.from)..second(gap.until)), &recorded);
        let gaps = union(all.clone().map(seconds));
        let mut outages = Vec::new();
        for gap in &union(all.filter(|gap| gap.counts).map(seconds)) {
            let mut from = gap.start;
            for excused in union(maintenance.iter().flat_map(|period| period.occurrences(gap))) {
                outages.push(from..excused.start);
                from = excused.end;
            }
            outages.push(from..gap.end);
        }
        outages.retain(|outage| !outage.is_empty());
        Some(Self { recorded, gaps, outages, stalled_since })
    }

    /// The seconds of a slot in which all shards were up, and those of outages. Any other gap is neither.
    pub(crate) fn counts(&self, slot: Range<Timestamp>) -> Counts {
        let slot = overlap(&(second(slot.start)..second(slot.end)), &self.recorded);
        let within =
            |ranges: &[Range<u64>]| ranges.iter().map(|range| length(&overlap(range, &slot))).sum::<u64>();
        Counts { good: length(&slot) - within(&self.gaps), bad: within(&self.outages), ..Counts::default() }
    }

    pub(crate) fn outages(&self) -> Vec<Outage> {
        let outage = |range: &Range<u64>| Outage {
            from: Timestamp(range.start * SECOND_MICROS),
            until: Timestamp(range.end * SECOND_MICROS),
            is_open: self.stalled_since.is_some() && range.end == self.recorded.end,
        };
        self.outages.iter().map(outage).collect()
    }
}

fn second(at: Timestamp) -> u64 {
    at.0 / SECOND_MICROS
}

fn length(range: &Range<u64>) -> u64 {
    range.end.saturating_sub(range.start)
}

fn overlap(first: &Range<u64>, second: &Range<u64>) -> Range<u64> {
    first.start.max(second.start)..first.end.min(second.end)
}

/// Disjoint ranges in order that cover what these do.
fn union(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges: Vec<_> = ranges.filter(|range| !range.is_empty()).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, before| {
        let touches = next.start <= before.end;
        if touches {
            before.end = before.end.max(next.end);
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Detail, Indicator, Measured, Plan, Window,
        health::{Condition, Verdict},
        maintenance::MaintenanceConfig,
        report::{State, evaluate},
        testing::{NOW, ago, objective},
    };

    /// A shard whose times are given in seconds before now.
    fn shard(since: u64, ticked: u64, outages: &[(u64, u64)]) -> Ticks {
        let outages = outages.iter().map(|&(from, until)| ledger::Outage {
            from: ago(from),
            until: ago(until),
            counts: true,
        });
        Ticks { since: ago(since), ticked_at: ago(ticked), tick_ms: 2_000, outages: outages.collect() }
    }

    fn measured(shards: &[Ticks], maintenance: &[Maintenance]) -> Measured {
        let mut measured = Measured::default();
        let plan = Plan::new(&Window::ALL.map(|window| window.period(NOW)), Detail::Totals);
        measured.add_uptime(&plan, shards, maintenance, NOW);
        measured
    }

    fn seconds(measured: &Measured, window: Window) -> (u64, u64) {
        let counts = measured.total(Indicator::Uptime, window.period(NOW));
        (counts.good, counts.bad)
    }

    fn health(measured: &Measured) -> Condition {
        Verdict::new(&[objective("uptime")], measured, NOW).state
    }

    #[test]
    fn the_time_before_a_restore_is_neither_up_nor_down() {
        let mut restored = shard(1_000, 1, &[(900, 890), (500, 100)]);
        restored.outages[1].counts = false;
        let measured = measured(&[restored], &[]);
        assert_eq!((seconds(&measured, Window::Hour), measured.outages.len()), ((590, 10), 1));
    }

    #[test]
    fn downtime_is_the_union_of_all_gaps_in_slots_of_every_length() {
        let measured = measured(&[shard(1_000, 1, &[(500, 400)]), shard(1_000, 20, &[(450, 380)])], &[]);
        let expected = [(500, 380, false), (20, 0, true)].map(|(from, until, is_open)| Outage {
            from: ago(from),
            until: ago(until),
            is_open,
        });
        assert_eq!(measured.outages, expected);
        for window in [Window::Hour, Window::Day, Window::ThreeDays, Window::CalendarMonth] {
            assert_eq!(seconds(&measured, window), (860, 140), "{window:?}");
        }
        assert_eq!(seconds(&measured, Window::Minute), (70, 20));
        assert_eq!(measured.downtime_minutes(Window::Hour.period(NOW)), Some(140.0 / 60.0));
        assert_eq!(expected[0].within(Window::FiveMinutes.period(NOW)), None);
        assert_eq!(health(&measured), Condition::Failing);
    }

    #[test]
    fn a_gap_does_not_count_during_maintenance() {
        let text = "reason = 'r'\nfrom = 2027-03-10T12:20:30Z\nuntil = 2027-03-10T12:25:30Z";
        let maintenance = toml::from_str::<MaintenanceConfig>(text).unwrap().parse().unwrap();
        let measured = measured(&[shard(1_000, 0, &[(610, 280)])], &[maintenance]);
        let outages: Vec<_> = measured.outages.iter().map(|outage| (outage.from, outage.until)).collect();
        assert_eq!(outages, [(ago(610), ago(600)), (ago(300), ago(280))]);
        assert_eq!(seconds(&measured, Window::Hour), (670, 30));
    }

    #[test]
    fn a_young_cluster_has_an_uptime_and_a_past_outage_matters_only_if_it_breaches() {
        let young = measured(&[shard(3, 1, &[])], &[]);
        assert_eq!(evaluate(&objective("uptime"), None, &young, NOW).state, State::Met);
        assert_eq!(health(&measured(&[shard(9_000, 1, &[(100, 90)])], &[])), Condition::Healthy);
        assert_eq!(health(&measured(&[shard(9_000, 1, &[(200, 90)])], &[])), Condition::Degraded);
    }
}
