//! The slots of this node, in the format that release 0.4 reads after a rollback.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ids::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use proto::envelope::{self, Kind};
use sla::{Cell, Collector, Indicator, Sample, SeriesRef, Span, message, release_0_4};
use storage::MetadataEntry;

use super::{SPANS, attendance::Attendance};

/// What this node has measured below feature level 5.
#[derive(Debug, Default)]
pub(crate) struct NodeSlots {
    /// What is not in a slot yet.
    collector: Collector,
    state: Mutex<State>,
    attendance: Attendance,
    /// Whether the node keeps its downtime to itself, so that no outage of the whole cluster is counted.
    ignores_outages: bool,
}

#[derive(Debug, Default)]
struct State {
    slots: BTreeMap<(Span, u64), message::Slot>,
    /// The slots that have changed since they were last saved.
    changed: BTreeSet<(Span, u64)>,
    /// The keys that the node's metadata has.
    saved: BTreeSet<Bytes>,
    /// Whether the ledger has taken the place of the slots.
    is_retired: bool,
}

impl NodeSlots {
    pub(crate) fn new(ignores_outages: bool) -> Self {
        Self { ignores_outages, ..Self::default() }
    }

    pub(crate) fn record(&self, mut series: SeriesRef<'_>, at: Timestamp, sample: &Sample) {
        if series.indicator == Indicator::NodeAvailability {
            series.indicator = Indicator::Uptime;
        }
        self.collector.record(series, at, sample);
    }

    /// Records that the node is running, in a cluster of this size.
    pub(crate) fn attend(&self, now: Timestamp, members: usize) {
        self.attendance.attend(now, members);
    }

    /// Forgets all slots, now and from now on. The next [`NodeSlots::changes`] deletes them.
    pub(crate) fn retire(&self) {
        let mut state = self.state.lock();
        state.is_retired = true;
        state.slots.clear();
        state.changed.clear();
    }

    /// The slots, with everything that has been recorded.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let minutes = self.collector.take();
        if state.is_retired {
            return state;
        }
        let mut added: BTreeMap<(Span, u64), Vec<Cell>> = BTreeMap::new();
        for minute in minutes {
            for span in SPANS {
                let slot = span.slot(Span::Minute.begin(minute.slot));
                added.entry((span, slot)).or_default().push(Cell { span, slot, ..minute.clone() });
            }
        }
        for (id, mut cells) in added {
            cells.extend(release_0_4::cells(state.slots.get(&id)));
            if let Some(slot) = release_0_4::slots(&cells).pop() {
                state.slots.insert(id, slot);
                state.changed.insert(id);
            }
        }
        state
    }

    /// The slots that another node wants, and when this one was running.
    pub(crate) fn read(&self, wanted: &message::Wanted) -> message::Slots {
        let Some(span) = release_0_4::span(wanted.seconds) else { return message::Slots::default() };
        let state = self.state();
        let slots = state.slots.range((span, wanted.from)..=(span, u64::MAX)).map(|(_, slot)| slot.clone());
        let presence = self.attendance.presence().filter(|_| !self.ignores_outages);
        message::Slots { slots: slots.collect(), presence, ..message::Slots::default() }
    }

    /// The entries of the metadata to write or to delete since the last call.
    pub(crate) fn changes(&self, now: Timestamp) -> Vec<MetadataEntry> {
        let mut state = self.state();
        let State { slots, changed, saved, is_retired } = &mut *state;
        slots.retain(|(span, number), _| *number >= release_0_4::oldest_slot(*span, now));
        let changed = std::mem::take(changed);
        let entry =
            |slot| MetadataEntry { key: key(slot), value: Some(envelope::seal(Kind::Measured, slot)) };
        let mut entries: Vec<_> = changed.iter().filter_map(|id| slots.get(id)).map(entry).collect();
        entries.extend(self.attendance.entry(now).filter(|_| !*is_retired));
        let kept = slots.values().map(key).chain(entries.iter().map(|entry| entry.key.clone())).collect();
        let before = std::mem::replace(saved, kept);
        entries.extend(before.difference(saved).map(|key| MetadataEntry { key: key.clone(), value: None }));
        entries
    }

    /// Takes what an earlier process has saved. Must be called before anything is recorded.
    pub(crate) fn restore(&self, entries: Vec<MetadataEntry>) {
        let mut state = self.state.lock();
        for MetadataEntry { key, value } in entries {
            let Some(value) = value else { continue };
            if key == MetadataEntry::PRESENCE_KEY {
                self.attendance.restore(&value);
            } else {
                match envelope::unseal::<message::Slot>(Kind::Measured, &value) {
                    Ok(slot) => state
                        .slots
                        .extend(release_0_4::span(slot.seconds).map(|span| ((span, slot.number), slot))),
                    Err(error) => tracing::warn!(%error, ?key, "skipping an unreadable measurement"),
                }
            }
            state.saved.insert(key);
        }
    }
}

/// Key of a slot in the node's metadata.
fn key(slot: &message::Slot) -> Bytes {
    [&b"s"[..], &slot.seconds.to_be_bytes(), &slot.number.to_be_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe(slots: &NodeSlots, minute: u64) {
        let series = SeriesRef { node: "1", ..SeriesRef::new(Indicator::NodeAvailability) };
        slots.record(series, Span::Minute.begin(minute), &Sample::outcome(true));
    }

    fn deleted(entries: &[MetadataEntry]) -> Vec<&[u8]> {
        entries.iter().filter(|entry| entry.value.is_none()).map(|entry| &entry.key[..]).collect()
    }

    #[test]
    fn slots_survive_a_restart_under_the_keys_and_names_of_release_0_4() {
        let (first, second) = (NodeSlots::default(), NodeSlots::default());
        probe(&first, 1);
        let saved = first.changes(Span::Minute.begin(1));
        assert_eq!((saved.len(), first.changes(Span::Minute.begin(1)).len()), (3, 0));
        second.restore(saved);
        probe(&second, 200);
        let days = second.read(&message::Wanted { seconds: 86_400, from: 0, gauges: false }).slots;
        let series = &days[0].series[0];
        assert_eq!((series.indicator.as_str(), series.node.as_str(), series.good), ("uptime", "1", 2));
        let expired = b"s\0\0\0\x3c\0\0\0\0\0\0\0\x01";
        assert_eq!(deleted(&second.changes(Span::Minute.begin(200))), [expired]);
    }

    #[test]
    fn retired_slots_are_deleted_once_and_nothing_is_saved_afterwards() {
        let (slots, now) = (NodeSlots::default(), Span::Minute.begin(1));
        slots.attend(now, 1);
        probe(&slots, 1);
        assert_eq!(slots.changes(now).len(), 4);
        slots.retire();
        probe(&slots, 1);
        let last = slots.changes(now);
        assert_eq!((last.len(), deleted(&last).len()), (4, 4));
        assert!(slots.changes(now).is_empty());
    }
}
