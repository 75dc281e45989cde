//! Times and measurements for tests.

use ids::Timestamp;

use crate::{Cell, Counts, Measured, Objective, Sample, SeriesRef, Span, built_in};

/// 2027-03-10T12:30:30Z.
pub(crate) const NOW: Timestamp = Timestamp(1_804_681_830_000_000);

/// Midnight of a date.
pub(crate) fn time(date: &str) -> Timestamp {
    Timestamp::parse(&format!("{date}T00:00:00.000000Z")).unwrap()
}

/// A time before [`NOW`].
pub(crate) fn ago(seconds: u64) -> Timestamp {
    Timestamp(NOW.0 - seconds * 1_000_000)
}

/// The built-in objective with this name.
pub(crate) fn objective(name: &str) -> Objective {
    built_in(3).into_iter().find(|objective| objective.name == name).unwrap()
}

/// A cell of a minute with `count` equal measurements.
pub(crate) fn cell(series: SeriesRef<'_>, at: Timestamp, count: u64, sample: Sample) -> Cell {
    let mut counts = Counts::default();
    (0..count).for_each(|_| counts.record(&sample));
    Cell { span: Span::Minute, slot: Span::Minute.slot(at), series: series.to_series(), counts }
}

/// The sum of cells, for all tenants.
pub(crate) fn measured(cells: &[Cell]) -> Measured {
    let mut measured = Measured::default();
    cells.iter().for_each(|cell| measured.add_cell(cell));
    measured
}

/// A sample that only adds cost.
pub(crate) fn spent(microusd: u64) -> Sample {
    let mut sample = Sample::default();
    (sample.spending.usage.cost_microusd, sample.spending.calls) = (microusd, 1);
    sample
}
