//! The cells that a request has read, added up by series and slot.

use hashbrown::HashMap;
use ids::Timestamp;
use machine::{Read, ledger};

use crate::{
    Cell, Cost, Counts, Detail, Indicator, Maintenance, Objective, Outage, Period, PeriodError, Plan, Series,
    SeriesRef, Span, Ticks,
    indicator::{Key, concerns},
    period::short,
    release_0_4,
    report::to_f64,
    uptime::Timeline,
};

/// A takeover by a standby that may have lacked the last entries of the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Takeover {
    /// When it happened.
    pub at: Timestamp,
    /// The epoch that it began.
    pub epoch: u64,
    /// Number of acknowledged sessions that it lost; `None` until that is known.
    pub lost_sessions: Option<u64>,
}

/// What was measured in the slots of a [`Plan`].
#[derive(Debug, Default)]
pub struct Measured {
    /// The time before which nothing was recorded, if it is known.
    pub records_since: Option<Timestamp>,
    /// The labels of sessions that are declared for the ledger.
    pub labels: Vec<String>,
    /// The forced takeovers.
    pub takeovers: Vec<Takeover>,
    /// The outages outside maintenance, oldest first.
    pub outages: Vec<Outage>,
    /// Since when a shard has been missing its ticks, also during maintenance.
    pub stalled_since: Option<Timestamp>,
    /// Whether `uptime` counts seconds. Below feature level 5 it counts probes.
    pub(crate) is_uptime_in_seconds: bool,
    tenant: Option<String>,
    ids: HashMap<Series, usize>,
    /// By id: a series, and the id of its totals.
    series: Vec<(Series, usize)>,
    /// Counts by the id of their series. All that was added is under both details, as fine as it was read.
    slots: HashMap<(Indicator, Detail, Span, u64), HashMap<usize, Counts>>,
}

impl Measured {
    /// Creates it for a tenant, whom it shows nothing of others, or for a caller who sees all tenants.
    #[must_use]
    pub fn new(tenant: Option<&str>) -> Self {
        Self { tenant: tenant.map(str::to_owned), ..Self::default() }
    }

    /// Adds the cells of a shard that a plan needs, and returns its ticks; `None` below feature level 5. The tables
    /// must be a consistent view.
    pub fn read_shard(&mut self, tables: &impl Read, plan: &Plan) -> Option<Ticks> {
        let head = ledger::read_head(tables)?;
        let tenant = self.tenant.clone();
        for (span, detail, slots) in plan.reads() {
            let mut add = |slot, series: &Series, counts: &Counts| self.add(span, slot, series, counts);
            ledger::read_cells(tables, span, detail, slots, tenant.as_deref(), &mut add);
        }
        self.note_record(head.since);
        let carried = release_0_4::oldest_slot(Span::Day, head.since)..Span::Day.slot(head.since);
        let mut note = |day, _: &Series, _: &Counts| self.note_record(Span::Day.begin(day));
        ledger::read_cells(tables, Span::Day, Detail::Totals, carried, tenant.as_deref(), &mut note);
        self.declare(&head.labels);
        let outages = ledger::read_outages(tables, plan.bounds());
        Some(Ticks { since: head.since, ticked_at: head.ticked_at, tick_ms: head.tick_ms, outages })
    }

    /// Adds counts to a slot. Each session that was started also counts as a success of `data_persistence`.
    pub fn add(&mut self, span: Span, slot: u64, series: &Series, counts: &Counts) {
        self.insert(span, slot, series.as_ref(), counts);
        if series.indicator == Indicator::SessionStart {
            let persisted =
                SeriesRef { tenant: &series.tenant, ..SeriesRef::new(Indicator::DataPersistence) };
            self.insert(span, slot, persisted, &Counts { good: counts.good, ..Counts::default() });
        }
    }

    /// Adds a cell to its own slot and to the longer ones that contain it.
    pub fn add_cell(&mut self, cell: &Cell) {
        for span in Span::ALL.into_iter().filter(|span| *span >= cell.span) {
            self.add(span, span.slot(cell.span.begin(cell.slot)), &cell.series, &cell.counts);
        }
    }

    /// Adds the outages of all shards, and the seconds of `uptime` in the slots of a plan.
    pub fn add_uptime(&mut self, plan: &Plan, shards: &[Ticks], maintenance: &[Maintenance], now: Timestamp) {
        let Some(timeline) = Timeline::new(shards, maintenance, now) else { return };
        for (span, slot, _) in plan.slots() {
            let counts = timeline.counts(span.begin(slot)..span.begin(slot + 1));
            if counts != Counts::default() {
                self.insert(span, slot, SeriesRef::new(Indicator::Uptime), &counts);
            }
        }
        (self.outages, self.stalled_since) = (timeline.outages(), timeline.stalled_since);
        self.is_uptime_in_seconds = true;
    }

    /// Adds the figures of another shard or region, except for its outages. Uptime is thereby weighted by time.
    pub fn merge(&mut self, other: &Self) {
        for (&(_, _, span, slot), cells) in other.slots.iter().filter(|(key, _)| key.1 == Detail::Full) {
            for (id, counts) in cells {
                self.insert(span, slot, other.series[*id].0.as_ref(), counts);
            }
        }
        if let Some(since) = other.records_since {
            self.note_record(since);
        }
        self.declare(&other.labels);
        self.takeovers.extend(&other.takeovers);
        self.is_uptime_in_seconds |= other.is_uptime_in_seconds;
    }

    /// Removes the slots that the ledger would no longer keep.
    pub fn expire(&mut self, now: Timestamp) {
        self.slots.retain(|&(_, _, span, slot), _| slot >= span.oldest_slot(now));
    }

    /// Notes that there are records of a time.
    pub(crate) fn note_record(&mut self, at: Timestamp) {
        self.records_since = Some(self.records_since.map_or(at, |since| since.min(at)));
    }

    fn declare(&mut self, labels: &[String]) {
        self.labels.extend_from_slice(labels);
        self.labels.sort_unstable();
        self.labels.dedup();
    }

    /// Adds counts to a slot, and derives nothing from them.
    pub(crate) fn insert(&mut self, span: Span, slot: u64, series: SeriesRef<'_>, counts: &Counts) {
        if self.tenant.as_deref().is_some_and(|tenant| !concerns(&series, tenant)) {
            return;
        }
        let id = self.id(series);
        for (detail, id) in [(Detail::Full, id), (Detail::Totals, self.series[id].1)] {
            *self.slots.entry((series.indicator, detail, span, slot)).or_default().entry(id).or_default() +=
                counts;
        }
    }

    fn id(&mut self, series: SeriesRef<'_>) -> usize {
        if let Some(id) = self.ids.get(&Key(series)) {
            return *id;
        }
        let totals = (series.totals() != series).then(|| self.id(series.totals()));
        let id = self.series.len();
        self.series.push((series.to_series(), totals.unwrap_or(id)));
        self.ids.insert(series.to_series(), id);
        id
    }

    /// Checks that a period does not end before the records begin.
    ///
    /// # Errors
    ///
    /// It does. The error says when they begin.
    pub fn check(&self, period: Period) -> Result<(), PeriodError> {
        // Release 0.4 may have recorded the hours before the ledger began on the same day.
        let has_cells = |indicator| self.cells(indicator, period, Detail::Totals).next().is_some();
        match self.records_since {
            Some(since) if period.until <= since && !Indicator::ALL.into_iter().any(has_cells) => {
                let (name, since) = (period.name(), short(since));
                Err(PeriodError(format!("nothing was recorded in {name}: the records begin at {since}")))
            }
            _ => Ok(()),
        }
    }

    /// Whether a label of sessions is declared, or a series has it from a time when it was.
    pub(crate) fn knows_label(&self, name: &str) -> bool {
        let recorded = self.series.iter().flat_map(|(series, _)| &series.labels).map(|(name, _)| name);
        self.labels.iter().chain(recorded).any(|known| known == name)
    }

    /// Whether a series is that of a workflow, or of one of its descendants.
    #[must_use]
    pub fn knows_workflow(&self, name: &str) -> bool {
        self.series.iter().any(|(series, _)| series.workflow == name || series.root_workflow == name)
    }

    /// The series of an indicator in one slot, in no order.
    pub(crate) fn slot(
        &self,
        indicator: Indicator,
        detail: Detail,
        span: Span,
        slot: u64,
    ) -> impl Iterator<Item = (&Series, &Counts)> {
        let cells = self.slots.get(&(indicator, detail, span, slot)).into_iter().flatten();
        cells.map(|(id, counts)| (&self.series[*id].0, counts))
    }

    /// The cells of an indicator in a period, each with the start of its slot. A series comes once for each slot.
    pub fn cells(
        &self,
        indicator: Indicator,
        period: Period,
        detail: Detail,
    ) -> impl Iterator<Item = (Timestamp, &Series, &Counts)> {
        period.slots().flat_map(move |(span, slot)| {
            let at = span.begin(slot);
            self.slot(indicator, detail, span, slot).map(move |(series, counts)| (at, series, counts))
        })
    }

    /// The counts that an objective covers in a period.
    #[must_use]
    pub fn for_objective(&self, objective: &Objective, period: Period) -> Counts {
        let cells = self.cells(objective.indicator, period, objective.detail());
        sum(cells.filter(|(_, series, _)| objective.covers(series)).map(|(.., counts)| counts))
    }

    /// The counts that an objective covers in each slot in which a period is shown, with the start of the slot.
    pub(crate) fn by_slot(&self, objective: &Objective, period: Period) -> Vec<(Timestamp, Counts)> {
        let (span, first) = (period.span(), *period.points().start());
        let mut points: Vec<_> = period.points().map(|slot| (span.begin(slot), Counts::default())).collect();
        for (at, series, counts) in self.cells(objective.indicator, period.by_slot(), objective.detail()) {
            let point = usize::try_from(span.slot(at) - first).ok().and_then(|index| points.get_mut(index));
            if let Some((_, sum)) = point.filter(|_| objective.covers(series)) {
                *sum += counts;
            }
        }
        points
    }

    /// The counts of all series of an indicator in a period.
    #[must_use]
    pub fn total(&self, indicator: Indicator, period: Period) -> Counts {
        sum(self.cells(indicator, period, Detail::Totals).map(|(.., counts)| counts))
    }

    /// What all calls of models have used in a period.
    #[must_use]
    pub fn cost(&self, period: Period) -> Cost {
        self.total(Indicator::AgentResponse, period).spending.into()
    }

    /// The minutes of a period that count against the uptime; `None` below feature level 5.
    #[must_use]
    pub fn downtime_minutes(&self, period: Period) -> Option<f64> {
        self.is_uptime_in_seconds.then(|| to_f64(self.total(Indicator::Uptime, period).bad) / 60.0)
    }

    /// The takeovers in a period of which it is not known what they lost.
    pub(crate) fn unaccounted_takeovers(&self, period: Period) -> impl Iterator<Item = &Takeover> {
        self.takeovers
            .iter()
            .filter(move |takeover| takeover.lost_sessions.is_none() && period.contains(takeover.at))
    }
}

pub(crate) fn sum<'a>(all: impl IntoIterator<Item = &'a Counts>) -> Counts {
    let mut sum = Counts::default();
    all.into_iter().for_each(|counts| sum += counts);
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Sample, Window,
        testing::{NOW, cell, measured, objective, spent, time},
    };

    #[test]
    fn a_tenant_gets_its_own_cells_and_those_of_the_cluster() {
        let mut measured = Measured::new(Some("a"));
        for (indicator, tenant, success) in [
            (Indicator::SessionStart, "a", true),
            (Indicator::SessionStart, "b", true),
            (Indicator::ApiLatency, "", false),
            (Indicator::DataPersistence, "", false),
        ] {
            measured.add_cell(&cell(
                SeriesRef { tenant, ..SeriesRef::new(indicator) },
                NOW,
                2,
                Sample::outcome(success),
            ));
        }
        let hour = Window::Hour.period(NOW);
        let persisted = measured.for_objective(&objective("data persistence"), hour);
        assert_eq!((persisted.good, persisted.bad), (2, 2));
        assert_eq!(measured.total(Indicator::ApiLatency, hour), Counts::default());
    }

    #[test]
    fn totals_do_not_grow_with_the_number_of_workflows() {
        let names: Vec<String> = (0..1_000).map(|number| format!("w{number}")).collect();
        let agents = SeriesRef::new(Indicator::AgentResponse);
        let cells: Vec<Cell> =
            names.iter().map(|workflow| cell(SeriesRef { workflow, ..agents }, NOW, 1, spent(3))).collect();
        let (measured, month) = (measured(&cells), Window::CalendarMonth.period(NOW));
        let counts =
            Detail::ALL.map(|detail| measured.cells(Indicator::AgentResponse, month, detail).count());
        assert_eq!((counts, measured.cost(month).cost_microusd), ([1, 1_000], 3_000));
    }

    #[test]
    fn a_period_before_the_records_is_an_error() {
        let measured = Measured { records_since: Some(time("2027-02-10")), ..Measured::default() };
        let check = |date| measured.check(Period::month(time(date), NOW)).map_err(|error| error.to_string());
        assert_eq!(check("2027-02-01"), Ok(()));
        assert_eq!(
            check("2027-01-01").unwrap_err(),
            "nothing was recorded in 2027-01: the records begin at 2027-02-10"
        );
    }
}
