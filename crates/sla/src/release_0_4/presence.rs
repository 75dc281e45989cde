//! Outages of a whole cluster, in which no node was left to probe the others.
//!
//! Each node remembers when it was down. Whoever evaluates the uptime intersects those periods, and adds the probes
//! that would have failed. The sum is never stored, so no node can count what another one has counted.

use std::collections::BTreeMap;

use ids::Timestamp;
use proto::sla::{self as message, Downtime, Presence};

use super::oldest_slot;
use crate::{Indicator, Maintenance, Span, wire::seconds};

/// Microseconds between two probes of a node by another one.
pub const PROBE_MICROS: u64 = 500_000;
const MINUTE_MICROS: u64 = 60_000_000;
/// Maximum number of periods that a node remembers. One that keeps crashing forgets the oldest.
const DOWNTIMES_MAX: usize = 1_000;

/// The presence of a node that starts now, after a run that has left `before`. It was down in between.
#[must_use]
pub fn resume(before: Option<Presence>, now: Timestamp) -> Presence {
    let Some(mut presence) = before else {
        return Presence { since: now.0, until: now.0, members: 1, downtimes: Vec::new() };
    };
    if presence.until < now.0 {
        presence.downtimes.push(Downtime { from: presence.until, until: now.0, members: presence.members });
    }
    presence.until = now.0;
    let oldest = oldest_slot(Span::Day, now);
    presence.downtimes.retain(|downtime| Span::Day.slot(Timestamp(downtime.until)) >= oldest);
    let excess = presence.downtimes.len().saturating_sub(DOWNTIMES_MAX);
    presence.downtimes.drain(..excess);
    presence
}

/// The periods in which none of these nodes was up. A node without a presence counts as up.
///
/// A majority of the members at the time must have been among them. Otherwise the rest, which do not answer now or
/// have been replaced, may have kept the cluster running.
#[must_use]
pub fn outages(nodes: &[Option<Presence>]) -> Vec<Downtime> {
    let Some(nodes) = nodes.iter().map(Option::as_ref).collect::<Option<Vec<&Presence>>>() else {
        return Vec::new();
    };
    let downtimes = nodes.iter().flat_map(|node| &node.downtimes);
    let mut edges: Vec<u64> = downtimes.flat_map(|downtime| [downtime.from, downtime.until]).collect();
    edges.extend(nodes.iter().map(|node| node.since));
    edges.sort_unstable();
    edges.dedup();
    let outage = |pair: &[u64]| {
        let (from, until) = (pair[0], pair[1]);
        let (mut down, mut members) = (0_u32, 1_u32);
        for node in nodes.iter().filter(|node| node.since <= from) {
            let downtime =
                node.downtimes.iter().find(|downtime| (downtime.from..downtime.until).contains(&from))?;
            (down, members) = (down + 1, members.max(downtime.members));
        }
        (2 * down > members).then_some(Downtime { from, until, members })
    };
    edges.windows(2).filter_map(outage).collect()
}

/// Number of probes in each round: every node probes every other one, and a single node itself.
pub(super) fn probes(members: u64) -> u64 {
    (members * members.saturating_sub(1)).max(1)
}

/// The probes that would have failed during outages, in the slots from number `first` on. Maintenance does not count.
#[must_use]
pub fn failed_probes(
    outages: &[Downtime],
    maintenance: &[Maintenance],
    span: Span,
    first: u64,
) -> Vec<message::Slot> {
    let begin = span.begin(first).0;
    let mut micros: BTreeMap<u64, u64> = BTreeMap::new();
    for outage in outages {
        let probes = probes(outage.members.into());
        let mut at = outage.from.max(begin);
        while at < outage.until {
            let next = ((at / MINUTE_MICROS + 1) * MINUTE_MICROS).min(outage.until);
            if !maintenance.iter().any(|period| period.covers(Timestamp(at))) {
                *micros.entry(span.slot(Timestamp(at))).or_default() += (next - at) * probes;
            }
            at = next;
        }
    }
    let slot = |(number, micros): (u64, u64)| {
        let (indicator, bad) = (Indicator::Uptime.name().to_owned(), micros / PROBE_MICROS);
        let series = vec![message::Series { indicator, bad, ..message::Series::default() }];
        message::Slot { seconds: seconds(span).unwrap_or(0), number, series }
    };
    micros.into_iter().map(slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::MaintenanceConfig;

    fn minute(number: u64) -> Timestamp {
        Timestamp(number * MINUTE_MICROS)
    }

    /// A node in a cluster of `members` that has run since minute 0, except between two minutes.
    fn down(from: u64, until: u64, members: u32) -> Option<Presence> {
        let before = Presence { until: minute(from).0, members, ..resume(None, minute(0)) };
        Some(resume(Some(before), minute(until)))
    }

    fn minutes(nodes: &[Option<Presence>]) -> u64 {
        outages(nodes).iter().map(|outage| outage.until - outage.from).sum::<u64>() / MINUTE_MICROS
    }

    #[test]
    fn an_outage_is_the_time_in_which_no_node_was_up() {
        assert_eq!(minutes(&[down(10, 75, 3), down(15, 90, 3), down(12, 80, 3)]), 60);
        assert_eq!(minutes(&[down(10, 20, 3), down(20, 30, 3), down(30, 40, 3)]), 0, "a rolling restart");
        assert_eq!(
            minutes(&[down(10, 70, 3), down(10, 70, 3), down(0, 0, 3)]),
            0,
            "one has probed the others"
        );
        assert_eq!(minutes(&[down(10, 70, 3), down(10, 70, 3), None]), 0, "one does not tell");
        assert_eq!(minutes(&[down(10, 70, 3)]), 0, "the others may have been up");
        let added = Some(resume(None, minute(100)));
        assert_eq!(minutes(&[down(10, 70, 3), down(10, 70, 3), added.clone()]), 60);
        assert_eq!(minutes(&[down(10, 70, 1), added.clone(), added]), 60);
        assert_eq!(minutes(&[down(70, 10, 1)]), 0, "the clock was set back");
    }

    #[test]
    fn outages_count_as_failed_probes_except_during_maintenance() {
        let outages = outages(&[down(30, 90, 3), down(30, 90, 3), down(30, 90, 3)]);
        let failed = |maintenance: &[Maintenance], span, first| -> Vec<(u64, u64)> {
            let slots = failed_probes(&outages, maintenance, span, first);
            slots.iter().map(|slot| (slot.number, slot.series[0].bad)).collect()
        };
        let per_minute = 3 * 2 * 120;
        assert_eq!(failed(&[], Span::Day, 0), [(0, 60 * per_minute)]);
        assert_eq!(failed(&[], Span::Hour, 0), [(0, 30 * per_minute), (1, 30 * per_minute)]);
        assert_eq!(failed(&[], Span::Minute, 89), [(89, per_minute)]);
        let text = "reason = 'r'\nfrom = 1970-01-01T00:20:00Z\nuntil = 1970-01-01T01:20:00Z";
        let maintenance = toml::from_str::<MaintenanceConfig>(text).unwrap().parse().unwrap();
        assert_eq!(failed(&[maintenance], Span::Day, 0), [(0, 10 * per_minute)]);
    }

    #[test]
    fn downtimes_are_forgotten_with_their_days() {
        let month = 33 * 24 * 60;
        let before = down(10, 70, 1).map(|before| Presence { until: minute(month).0, ..before });
        assert_eq!(minutes(&[Some(resume(before, minute(month + 5)))]), 5);
    }
}
