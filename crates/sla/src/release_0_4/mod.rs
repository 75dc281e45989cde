//! The measurements of release 0.4, which a cluster uses until it reaches feature level 5.
//!
//! Each node keeps its own minutes, hours and days, with fewer labels than the ledger has. Uptime is counted in the
//! probes that nodes send each other.

mod presence;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ids::Timestamp;

pub use self::presence::{PROBE_MICROS, failed_probes, outages, resume};
pub use crate::wire::{seconds, span};
use crate::{
    Cell, Counts, Indicator, Measured, Series, SeriesRef, Span, indicator::is_per_tenant, message, wire,
};

/// Number of full days that a node keeps.
const DAYS_KEPT: u64 = 32;

/// The first slot that a node keeps at this time.
#[must_use]
pub fn oldest_slot(span: Span, now: Timestamp) -> u64 {
    match span {
        Span::Minute | Span::Hour => span.oldest_slot(now),
        Span::Day | Span::Month => span.slot(Span::Day.begin(Span::Day.slot(now).saturating_sub(DAYS_KEPT))),
    }
}

/// Cells as slots, with the labels that release 0.4 has. Months are left out.
pub fn slots<'a>(cells: impl IntoIterator<Item = &'a Cell>) -> Vec<message::Slot> {
    // A node takes the larger of two equal series, not their sum.
    let mut slots: BTreeMap<(u32, u64), BTreeMap<SeriesRef<'_>, Counts>> = BTreeMap::new();
    for Cell { span, slot, series, counts } in cells {
        let Some(seconds) = seconds(*span) else { continue };
        let series = SeriesRef { workflow: &series.workflow, node: &series.node, ..series.as_ref().totals() };
        *slots.entry((seconds, *slot)).or_default().entry(series).or_default() += counts;
    }
    let slots = slots.into_iter().map(|((seconds, number), cells)| {
        let series = cells.iter().map(|(series, counts)| wire::encode(*series, counts)).collect();
        message::Slot { seconds, number, series }
    });
    slots.collect()
}

/// The slots of one node as cells.
pub fn cells<'a>(slots: impl IntoIterator<Item = &'a message::Slot>) -> Vec<Cell> {
    summed(slots.into_iter().flat_map(|slot| slot.series.iter().map(move |series| (slot, series))))
}

/// Merges the slots of several nodes into one cell for each series and slot.
///
/// What only one node sees is summed. Of what every replica counts, a tenant's series of an indicator are all taken
/// from the node that has counted the most in the slot. A replica that was down has counted less, and nodes may count
/// the same session under its workflow or under `(other)`.
#[must_use]
pub fn merge(of_nodes: &[Vec<message::Slot>]) -> Vec<Cell> {
    let (mut chosen, mut fullest) = (Vec::new(), HashMap::new());
    for slots in of_nodes {
        let mut replicated: HashMap<_, Vec<_>> = HashMap::new();
        for slot in slots {
            for series in &slot.series {
                if Indicator::named(&series.indicator).is_some_and(is_replicated) {
                    let key = (slot.seconds, slot.number, &series.indicator, &series.tenant);
                    replicated.entry(key).or_default().push((slot, series));
                } else {
                    chosen.push((slot, series));
                }
            }
        }
        for (key, group) in replicated {
            let known: &mut Vec<_> = fullest.entry(key).or_default();
            if known.is_empty() || weight(known) < weight(&group) {
                *known = group;
            }
        }
    }
    summed(chosen.into_iter().chain(fullest.into_values().flatten()))
}

/// Adds merged cells to what a request has read.
pub fn add(measured: &mut Measured, cells: &[Cell]) {
    for cell in cells {
        measured.note_record(cell.span.begin(cell.slot));
        match cell.span {
            Span::Day => measured.add_cell(cell),
            span => measured.add(span, cell.slot, &cell.series, &cell.counts),
        }
    }
}

/// Merged cells as the ledger keeps them: probes become `node_availability`, and seconds of `uptime` before the ledger
/// began.
#[must_use]
pub fn carried(mut cells: Vec<Cell>, ledger_since: Timestamp) -> Vec<Cell> {
    let uptime = uptime_in_seconds(&cells, ledger_since);
    for cell in cells.iter_mut().filter(|cell| cell.series.indicator == Indicator::Uptime) {
        cell.series.indicator = Indicator::NodeAvailability;
    }
    cells.extend(uptime);
    cells
}

/// The probes of each slot as seconds before `until`. The share of failures stays what release 0.4 has reported, and
/// the slot weighs as much as the time that was probed.
pub(crate) fn uptime_in_seconds(cells: &[Cell], until: Timestamp) -> Vec<Cell> {
    let mut slots: BTreeMap<(Span, u64), (BTreeSet<&str>, Counts)> = BTreeMap::new();
    for cell in cells.iter().filter(|cell| cell.series.indicator == Indicator::Uptime) {
        let (nodes, probes) = slots.entry((cell.span, cell.slot)).or_default();
        nodes.extend(Some(cell.series.node.as_str()).filter(|node| !node.is_empty()));
        *probes += &cell.counts;
    }
    let cells = slots.into_iter().filter_map(|((span, slot), (nodes, probes))| {
        let total = probes.good.saturating_add(probes.bad);
        let per_second = presence::probes(nodes.len() as u64) * (1_000_000 / PROBE_MICROS);
        let length = span.begin(slot.saturating_add(1)).min(until).since(span.begin(slot)).as_secs();
        let seconds = total.div_ceil(per_second).min(length);
        let bad = seconds.saturating_mul(probes.bad).saturating_add(total / 2).checked_div(total)?;
        let counts = Counts { good: seconds.saturating_sub(bad), bad, ..Counts::default() };
        (seconds > 0).then(|| Cell { span, slot, series: Series::new(Indicator::Uptime), counts })
    });
    cells.collect()
}

/// Whether every replica counts an indicator, because it comes from the log.
fn is_replicated(indicator: Indicator) -> bool {
    is_per_tenant(indicator) && indicator != Indicator::ApiLatency
}

/// The number of measurements in some series, and their cost.
fn weight(group: &[(&message::Slot, &message::Series)]) -> (u64, u64) {
    let sum = |amount: fn(&message::Series) -> u64| {
        group.iter().map(|(_, series)| amount(series)).fold(0, u64::saturating_add)
    };
    (sum(|series| series.good.saturating_add(series.bad)), sum(|series| series.cost_microusd))
}

/// One cell for each series and slot, in order.
fn summed<'a>(sent: impl Iterator<Item = (&'a message::Slot, &'a message::Series)>) -> Vec<Cell> {
    let mut sums: BTreeMap<(Span, u64, Series), Counts> = BTreeMap::new();
    for (slot, series) in sent {
        if let Some((span, (series, counts))) = span(slot.seconds).zip(wire::decode(series)) {
            *sums.entry((span, slot.number, series)).or_default() += &counts;
        }
    }
    sums.into_iter().map(|((span, slot, series), counts)| Cell { span, slot, series, counts }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Sample, Window,
        testing::{NOW, cell, time},
    };

    fn counted(cells: &[Cell]) -> Vec<(Indicator, &str, u64, u64)> {
        cells
            .iter()
            .map(|Cell { series, counts, .. }| (series.indicator, &*series.workflow, counts.good, counts.bad))
            .collect()
    }

    #[test]
    fn a_session_counts_once_whatever_each_node_calls_its_workflow() {
        let (sessions, requests) = (Indicator::SessionCompletion, Indicator::ApiLatency);
        let node = |workflow, versions: &[u32]| {
            let series = SeriesRef { workflow, ..SeriesRef::new(sessions) };
            let mut cells = vec![cell(SeriesRef::new(requests), NOW, 3, Sample::duration(5))];
            cells.extend(
                versions
                    .iter()
                    .map(|&version| cell(SeriesRef { version, ..series }, NOW, 2, Sample::duration(9))),
            );
            slots(&cells)
        };
        let merged = merge(&[node("(other)", &[0]), node("w", &[1, 2]), node("w", &[1, 2])]);
        assert_eq!(counted(&merged), [(sessions, "w", 4, 0), (requests, "", 9, 0)]);
        assert_eq!(cells(&slots(&merged)), merged);
    }

    #[test]
    fn probes_are_carried_over_as_the_seconds_that_they_took() {
        // For 1,000 seconds, each of three nodes was probed twice a second by two others.
        let probes = |node, bad| Cell {
            span: Span::Day,
            slot: Span::Day.slot(NOW),
            series: SeriesRef { node, ..SeriesRef::new(Indicator::Uptime) }.to_series(),
            counts: Counts { good: 4_000 - bad, bad, ..Counts::default() },
        };
        let day = vec![probes("1", 0), probes("2", 0), probes("3", 120)];
        let mut measured = Measured::default();
        add(&mut measured, &carried(day.clone(), NOW));
        let month = Window::CalendarMonth.period(NOW);
        let [uptime, nodes] = [Indicator::Uptime, Indicator::NodeAvailability]
            .map(|indicator| measured.total(indicator, month));
        assert_eq!((uptime.good, uptime.bad, nodes.good, nodes.bad), (990, 10, 11_880, 120));
        assert_eq!(measured.records_since, Some(time("2027-03-10")));
        let early = uptime_in_seconds(&day, time("2027-03-10").plus_millis(100_000));
        assert_eq!(counted(&early), [(Indicator::Uptime, "", 99, 1)], "the ledger has the rest of the day");
    }
}
