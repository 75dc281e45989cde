//! Measurements that only one process can take.

use std::collections::BTreeMap;

use hashbrown::HashMap;
use ids::Timestamp;
use parking_lot::Mutex;

use crate::{Cell, Counts, Sample, Series, SeriesRef, Span, indicator::Key};

type Minutes = BTreeMap<u64, HashMap<Series, Counts>>;

/// Counts measurements per minute, in memory, until they are taken.
#[derive(Debug, Default)]
pub struct Collector(Mutex<Minutes>);

impl Collector {
    /// Counts a measurement.
    pub fn record(&self, series: SeriesRef<'_>, at: Timestamp, sample: &Sample) {
        let mut minutes = self.0.lock();
        let minute = minutes.entry(Span::Minute.slot(at)).or_default();
        match minute.get_mut(&Key(series)) {
            Some(counts) => counts.record(sample),
            None => minute.entry(series.to_series()).or_default().record(sample),
        }
    }

    /// Removes all that has been counted, and returns it as cells of minutes, oldest first.
    #[must_use]
    pub fn take(&self) -> Vec<Cell> {
        let minutes = std::mem::take(&mut *self.0.lock());
        into_cells(minutes)
    }

    /// A copy of all that has been counted and not yet taken.
    #[cfg(test)]
    pub(crate) fn cells(&self) -> Vec<Cell> {
        let minutes = self.0.lock().clone();
        into_cells(minutes)
    }
}

fn into_cells(minutes: Minutes) -> Vec<Cell> {
    let cells = minutes.into_iter().flat_map(|(slot, minute)| {
        minute.into_iter().map(move |(series, counts)| Cell { span: Span::Minute, slot, series, counts })
    });
    cells.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Indicator;

    #[test]
    fn measurements_are_counted_by_minute_and_taken_once() {
        let collector = Collector::default();
        let series = SeriesRef { tenant: "a", ..SeriesRef::new(Indicator::ApiLatency) };
        for (second, sample) in
            [(1, Sample::duration(7)), (59, Sample::outcome(false)), (60, Sample::duration(9))]
        {
            collector.record(series, Timestamp(second * 1_000_000), &sample);
        }
        let counted = |cells: Vec<Cell>| -> Vec<_> {
            cells
                .iter()
                .map(|Cell { slot, counts, .. }| (*slot, counts.good, counts.bad, counts.durations.sum))
                .collect()
        };
        assert_eq!(counted(collector.cells()), [(0, 1, 1, 7), (1, 1, 0, 9)]);
        assert_eq!(counted(collector.take()), [(0, 1, 1, 7), (1, 1, 0, 9)]);
        assert!(collector.take().is_empty());
    }
}
