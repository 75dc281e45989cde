//! Counts per minute, hour and day.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::RangeInclusive,
};

use ids::Timestamp;
use parking_lot::Mutex;
use proto::sla as message;

use crate::{
    Cell, Indicator, Labels, Series, aliases,
    indicator::Key,
    metrics::Snapshot,
    prometheus::{self, Totals},
    window::Level,
};

/// Maximum number of series of a recorder. Beyond it, the workflows and roles of a tenant are counted together.
const SERIES_MAX: usize = 4_096;
/// Maximum number of series per tenant, so that a tenant with many workflows does not use up the total.
const TENANT_SERIES_MAX: usize = 64;
/// Replaces the workflows and roles beyond these limits.
const OTHER: &str = "(other)";
/// Minutes without a measurement after which a series is dropped. Its slots are kept as usual.
const IDLE_MINUTES: u64 = 24 * 60;
/// A slot is packed this long after its end. Measurements rarely arrive later.
const LATE_SECONDS: u64 = 120;

/// Counts measurements.
///
/// Recording is cheap: one lock, one histogram. It only changes minutes; an hour or a day is the sum of its packed
/// minutes and its open ones.
#[derive(Debug, Default)]
pub struct Recorder {
    inner: Mutex<Inner>,
    /// The upper edges of the buckets for Prometheus, in microseconds.
    edges: Vec<u64>,
    /// The region label of all series for Prometheus; empty for none.
    region: String,
}

#[derive(Debug, Default)]
struct Inner {
    ids: hashbrown::HashMap<Series, u32>,
    series: Vec<Series>,
    /// Totals since the process started, by series.
    totals: Vec<Totals>,
    /// The last minute with a measurement, by series.
    last_minutes: Vec<u64>,
    /// Number of series per tenant.
    series_per_tenant: hashbrown::HashMap<String, usize>,
    /// The minutes that are still being counted, seldom more than three.
    open: BTreeMap<u64, OpenMinute>,
    /// The counts of minutes that are no longer open, by level and slot.
    packed: [BTreeMap<u64, Vec<message::Series>>; Level::ALL.len()],
}

/// The counts of a minute since it was opened.
#[derive(Debug, Default)]
struct OpenMinute {
    /// By series id.
    cells: Vec<Option<Cell>>,
    /// Whether it has changed since [`Recorder::changes`] last returned it.
    changed: bool,
}

impl Recorder {
    /// Creates a recorder with these bucket edges, in microseconds and in ascending order.
    #[must_use]
    pub fn with_edges(edges: Vec<u64>) -> Self {
        Self { inner: Mutex::default(), edges, region: String::new() }
    }

    /// Labels all series for Prometheus with this region.
    #[must_use]
    pub fn in_region(self, region: impl Into<String>) -> Self {
        Self { region: region.into(), ..self }
    }

    /// Records a success and its duration.
    pub fn record_duration(&self, indicator: Indicator, labels: Labels<'_>, at: Timestamp, micros: u64) {
        let cell = |cell: &mut Cell| cell.record(micros);
        let totals = |totals: &mut Totals| totals.record_duration(micros, &self.edges);
        self.record(indicator, labels, at, cell, totals);
    }

    /// Records a success or a failure, without a duration.
    pub fn record_outcome(&self, indicator: Indicator, labels: Labels<'_>, at: Timestamp, success: bool) {
        let cell = |cell: &mut Cell| {
            if success {
                cell.good += 1;
            } else {
                cell.bad += 1;
            }
        };
        self.record(indicator, labels, at, cell, |totals| totals.record_outcome(success));
    }

    /// Records what a model has used, whether or not its answer was of use.
    pub(crate) fn record_usage(&self, labels: Labels<'_>, at: Timestamp, usage: machine::Usage) {
        self.record(Indicator::AgentResponse, labels, at, |cell| cell.usage += usage, |_| ());
    }

    /// Creates a series before its first measurement.
    ///
    /// Otherwise, Prometheus' `rate` would miss a failure that is the first measurement of its series. Does
    /// nothing once half of the series allowed for the tenant, or for the recorder, exist.
    pub fn register(&self, indicator: Indicator, labels: Labels<'_>, at: Timestamp) {
        let inner = &mut *self.inner.lock();
        let key = Key(indicator, labels);
        let of_tenant = inner.series_per_tenant.get(labels.tenant).copied().unwrap_or(0);
        let has_room = of_tenant < TENANT_SERIES_MAX / 2 && inner.series.len() < SERIES_MAX / 2;
        if has_room || inner.ids.contains_key(&key) {
            let id = inner.id(key) as usize;
            inner.last_minutes[id] = inner.last_minutes[id].max(Level::Minute.slot(at));
        }
    }

    /// Adds the totals since the process started. Tenants are summed unless `by_tenant` is set.
    pub fn collect(&self, snapshot: &mut Snapshot, by_tenant: bool) {
        let inner = self.inner.lock();
        let mut summed: BTreeMap<Series, Totals> = BTreeMap::new();
        for (series, totals) in inner.series.iter().zip(&inner.totals) {
            let mut series = series.clone();
            if !by_tenant {
                series.tenant.clear();
            }
            summed.entry(series).or_default().add(totals);
        }
        drop(inner);
        prometheus::indicators(snapshot, &summed, &self.edges, &self.region);
        prometheus::failures(snapshot, &summed, &self.region);
    }

    /// Adds the same totals under the metric names of the systems that this one replaces. `tokens` is the number of
    /// tokens used.
    pub fn collect_aliases(&self, snapshot: &mut Snapshot, tokens: u64) {
        let inner = self.inner.lock();
        aliases::collect(snapshot, inner.series.iter().zip(&inner.totals), tokens, &self.edges);
    }

    fn record(
        &self,
        indicator: Indicator,
        labels: Labels<'_>,
        at: Timestamp,
        count: impl FnOnce(&mut Cell),
        total: impl FnOnce(&mut Totals),
    ) {
        let mut inner = self.inner.lock();
        let id = inner.id(Key(indicator, labels)) as usize;
        total(&mut inner.totals[id]);
        let minute = Level::Minute.slot(at);
        inner.last_minutes[id] = inner.last_minutes[id].max(minute);
        let open = inner.open.entry(minute).or_default();
        open.changed = true;
        if open.cells.len() <= id {
            open.cells.resize(id + 1, None);
        }
        count(open.cells[id].get_or_insert_with(|| Cell::new(indicator.kind())));
    }

    /// Packs completed minutes, and removes expired slots. Returns the removed slots.
    pub fn tidy(&self, now: Timestamp) -> Vec<(Level, u64)> {
        let inner = &mut *self.inner.lock();
        let late = Timestamp(now.0.saturating_sub(LATE_SECONDS * 1_000_000));
        let first_open = Level::Minute.slot(late);
        // A minute with unsaved changes stays open.
        let is_completed = |minute: &u64, open: &OpenMinute| *minute < first_open && !open.changed;
        let completed = inner.open.iter().filter(|of| is_completed(of.0, of.1));
        let completed: Vec<u64> = completed.map(|of| *of.0).collect();
        for minute in completed {
            for level in Level::ALL {
                let slot = level.of_minute(minute);
                let added = inner.value(level, slot, minute..=minute);
                inner.packed[level as usize].insert(slot, added);
            }
            inner.open.remove(&minute);
        }
        inner.forget_idle(Level::Minute.slot(now).saturating_sub(IDLE_MINUTES));
        let mut removed = Vec::new();
        for (level, packed) in Level::ALL.into_iter().zip(&mut inner.packed) {
            let oldest = level.slot(now).saturating_sub(level.retained_slots());
            // A slot stays as long as one of its minutes is open.
            let is_open = |slot: u64| inner.open.range(level.minutes(slot)).next().is_some();
            let old = packed.extract_if(..oldest, |slot, _| !is_open(*slot));
            removed.extend(old.map(|(slot, _)| (level, slot)));
        }
        removed
    }

    /// Returns the slots that have changed since the last call.
    pub fn changes(&self) -> Vec<message::Slot> {
        let inner = &mut *self.inner.lock();
        let mut changed = BTreeSet::new();
        for (minute, open) in inner.open.iter_mut().filter(|(_, open)| open.changed) {
            open.changed = false;
            changed.extend(Level::ALL.map(|level| (level, level.of_minute(*minute))));
        }
        changed.into_iter().map(|(level, slot)| inner.slot(level, slot)).collect()
    }

    /// Restores counts from before this process started. Must be called before anything is counted.
    pub fn restore(&self, slots: impl IntoIterator<Item = message::Slot>) {
        let mut inner = self.inner.lock();
        for slot in slots {
            let Some(level) = Level::of_seconds(slot.seconds) else { continue };
            inner.packed[level as usize].insert(slot.number, slot.series);
        }
    }

    /// Returns the counts of a slot and all later ones.
    #[must_use]
    pub fn read(&self, level: Level, from: u64) -> Vec<message::Slot> {
        let inner = self.inner.lock();
        let packed = inner.packed[level as usize].range(from..).map(|of| *of.0);
        let open = inner.open.keys().map(|minute| level.of_minute(*minute)).filter(|slot| *slot >= from);
        let numbers: BTreeSet<u64> = packed.chain(open).collect();
        numbers.into_iter().map(|number| inner.slot(level, number)).collect()
    }
}

impl Inner {
    fn id(&mut self, key: Key<'_>) -> u32 {
        if let Some(id) = self.ids.get(&key) {
            return *id;
        }
        let mut series = Series::of(key);
        let of_tenant = self.series_per_tenant.get(&series.tenant).copied().unwrap_or(0);
        let is_named = !series.workflow.is_empty() || !series.role.is_empty();
        if is_named && (of_tenant >= TENANT_SERIES_MAX || self.series.len() >= SERIES_MAX) {
            for name in [&mut series.workflow, &mut series.role] {
                if !name.is_empty() {
                    OTHER.clone_into(name);
                }
            }
            if let Some(id) = self.ids.get(&series) {
                return *id;
            }
        }
        let id = u32::try_from(self.series.len()).unwrap_or(u32::MAX);
        *self.series_per_tenant.entry(series.tenant.clone()).or_default() += 1;
        self.series.push(series.clone());
        self.totals.push(Totals::default());
        self.last_minutes.push(0);
        self.ids.insert(series, id);
        id
    }

    /// Drops series without a measurement since a given minute or in an open one.
    fn forget_idle(&mut self, since: u64) {
        let is_open = |id: usize| self.open.values().any(|open| matches!(open.cells.get(id), Some(Some(_))));
        let kept: Vec<usize> =
            (0..self.series.len()).filter(|id| self.last_minutes[*id] >= since || is_open(*id)).collect();
        if kept.len() == self.series.len() {
            return;
        }
        let mut next = Self { open: std::mem::take(&mut self.open), ..Self::default() };
        std::mem::swap(&mut next.packed, &mut self.packed);
        for open in next.open.values_mut() {
            let mut cells = std::mem::take(&mut open.cells).into_iter().map(Some).collect::<Vec<_>>();
            let moved = kept.iter().map(|id| cells.get_mut(*id).and_then(Option::take).flatten());
            open.cells = moved.collect();
        }
        for id in kept {
            let series = self.series[id].clone();
            *next.series_per_tenant.entry(series.tenant.clone()).or_default() += 1;
            next.ids.insert(series.clone(), u32::try_from(next.series.len()).unwrap_or(u32::MAX));
            next.series.push(series);
            next.totals.push(std::mem::take(&mut self.totals[id]));
            next.last_minutes.push(self.last_minutes[id]);
        }
        *self = next;
    }

    fn slot(&self, level: Level, number: u64) -> message::Slot {
        let series = self.value(level, number, level.minutes(number));
        message::Slot { seconds: level.seconds(), number, series }
    }

    /// The packed counts of a slot, plus those of its open minutes.
    fn value(&self, level: Level, slot: u64, minutes: RangeInclusive<u64>) -> Vec<message::Series> {
        let mut new: BTreeMap<u32, Cow<'_, Cell>> = BTreeMap::new();
        for (_, open) in self.open.range(minutes) {
            for (id, cell) in (0u32..).zip(&open.cells) {
                let Some(cell) = cell else { continue };
                match new.entry(id) {
                    Entry::Occupied(mut entry) => entry.get_mut().to_mut().add(cell),
                    Entry::Vacant(entry) => {
                        entry.insert(Cow::Borrowed(cell));
                    }
                }
            }
        }
        let packed = self.packed[level as usize].get(&slot).into_iter().flatten();
        let mut all: Vec<message::Series> = packed
            .map(|of| {
                let known = Series::decode(of).and_then(|series| self.ids.get(&series).copied());
                let added = known.and_then(|id| {
                    new.get_mut(&id)?.to_mut().add_packed(of)?;
                    Some(new.remove(&id)?.encode(&self.series[id as usize]))
                });
                added.unwrap_or_else(|| of.clone())
            })
            .collect();
        all.extend(new.iter().map(|(id, cell)| cell.encode(&self.series[*id as usize])));
        all
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;
    use crate::merge;

    fn at(seconds: u64) -> Timestamp {
        Timestamp(seconds * 1_000_000)
    }

    fn count(recorder: &Recorder, level: Level) -> u64 {
        merge(vec![recorder.read(level, 0)]).all(..).count()
    }

    #[test]
    fn series_limit_applies_to_each_tenant() {
        let recorder = Recorder::default();
        let count = |tenant: &str, workflow: &str| {
            let labels = Labels { tenant, workflow, ..Labels::default() };
            recorder.record_duration(Indicator::SessionInit, labels, at(30), 1_000);
        };
        for number in 0..3_000 {
            count("greedy", &format!("w{number}"));
        }
        for _ in 0..50 {
            count("modest", "w");
        }
        let series = |tenant: &str| {
            let inner = recorder.inner.lock();
            let of: Vec<_> = inner.series.iter().filter(|series| series.tenant == tenant).cloned().collect();
            of
        };
        assert_eq!((series("greedy").len(), series("modest").len()), (TENANT_SERIES_MAX + 1, 1));
        let text = Snapshot::text(|snapshot| recorder.collect(snapshot, true));
        assert!(
            text.contains("orchestra_session_init_seconds_count{tenant=\"modest\",workflow=\"w\"} 50"),
            "{text}"
        );
        assert!(text.contains("{tenant=\"greedy\",workflow=\"(other)\"} 2936"), "{text}");
        assert!(!Snapshot::text(|snapshot| recorder.collect(snapshot, false)).contains("modest"));
    }

    #[test]
    fn idle_series_are_dropped_without_losing_counts() {
        let recorder = Recorder::default();
        let record = |workflow: &str, seconds| {
            let labels = Labels { tenant: "t", workflow, ..Labels::default() };
            recorder.record_duration(Indicator::SessionInit, labels, at(seconds), 1_000);
        };
        record("idle", 30);
        record("busy", 30);
        let day = 24 * 3_600;
        record("busy", day);
        recorder.changes();
        recorder.tidy(at(day + 200));
        let text = Snapshot::text(|snapshot| recorder.collect(snapshot, true));
        assert!(!text.contains("idle") && text.contains("workflow=\"busy\"} 2"), "{text}");
        // Its earlier counts are still there, and it is counted again when it returns.
        assert_eq!(count(&recorder, Level::Day), 3);
        record("idle", day + 300);
        record("busy", day + 300);
        assert_eq!(count(&recorder, Level::Day), 5);
        assert!(Snapshot::text(|snapshot| recorder.collect(snapshot, true)).contains("workflow=\"busy\"} 3"));
    }

    #[test]
    fn counts_survive_packing_restarts_and_late_measurements() {
        let recorder = Recorder::default();
        let labels = Labels { tenant: "t", ..Labels::default() };
        recorder.record_duration(Indicator::SessionInit, labels, at(30), 1_000);
        recorder.tidy(at(1_000));
        recorder.record_duration(Indicator::SessionInit, labels, at(31), 3_000);
        recorder.record_duration(Indicator::SessionInit, labels, at(1_001), 5_000);
        let kept = recorder.changes();
        assert!(recorder.changes().is_empty(), "nothing has changed since then");
        let again = Recorder::default();
        again.restore(kept);
        again.record_outcome(Indicator::SessionInit, labels, at(32), false);
        for level in Level::ALL {
            assert_eq!(count(&recorder, level), 3);
            assert_eq!(count(&again, level), 4);
        }
        let minute = merge(vec![again.read(Level::Minute, 0)]);
        let first = minute.all(0..=0);
        assert_eq!((first.good, first.bad, first.sum), (2, 1, 4_000));
        // Exact to 0.1 %.
        assert!(first.max().is_some_and(|max| (3_000..=3_003).contains(&max)), "{first:?}");
        // Minutes are forgotten after 2 hours and hours after 2 days, but not before they were saved.
        assert_eq!(again.tidy(at(3 * 3_600)), [(Level::Minute, 16)]);
        assert_eq!(again.changes().len(), Level::ALL.len());
        assert_eq!(again.tidy(at(3 * 3_600)), [(Level::Minute, 0)]);
        assert_eq!((count(&again, Level::Minute), count(&again, Level::Hour)), (0, 4));
    }
}
