//! Folding, expiry, outages, and what is measured outside the log.

use std::{cell::Cell as Counter, collections::BTreeMap};

use ids::Timestamp;
use machine::{
    Call, Charge, Command, Input, Key, MemoryTables, Outcome, Read, Row, Tables, apply,
    ledger::{
        Cell, Counts, Detail, Indicator, LedgerUpdate, Outage, Sample, Series, Span, last_batch, read_cells,
        read_head, read_outages,
    },
};
use proptest::{prelude::*, test_runner::RngSeed};

use super::{tick, total};

/// 2027-01-31, ten minutes before its end.
const BEGIN: Timestamp = Timestamp(1_801_439_400_000_000);
const DAY_MS: u64 = 86_400_000;

/// A shard in memory that counts its scans.
struct Shard {
    tables: MemoryTables,
    now: Timestamp,
    scans: Counter<usize>,
}

impl Read for Shard {
    fn get(&self, key: &Key) -> Option<Row> {
        self.tables.get(key)
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        self.scans.set(self.scans.get() + 1);
        self.tables.scan(from, to, limit)
    }
}

impl Tables for Shard {
    fn put(&mut self, key: Key, row: Row) {
        self.tables.put(key, row);
    }

    fn delete(&mut self, key: &Key) {
        self.tables.delete(key);
    }
}

impl Shard {
    fn new(levels: &[u32]) -> Self {
        let mut shard = Self { tables: MemoryTables::default(), now: BEGIN, scans: Counter::new(0) };
        for &machine_version in levels {
            shard.apply(Command::Finalize { machine_version });
        }
        shard
    }

    fn apply(&mut self, command: Command) {
        let input = Input { now: self.now, command };
        assert_eq!(apply(self, &input).outcome, Outcome::Done);
    }

    fn update(&mut self, update: LedgerUpdate) {
        self.apply(Command::Ledger(Box::new(update)));
    }

    fn tick_after(&mut self, ms: u64) {
        self.now = self.now.plus_millis(ms);
        self.apply(tick());
    }

    fn rows(&self, is_wanted: fn(&Key) -> bool) -> usize {
        self.tables.iter().filter(|(key, _)| is_wanted(key)).count()
    }

    fn cells(&self, span: Span, detail: Detail, tenant: Option<&str>) -> BTreeMap<(u64, Series), Counts> {
        let mut cells: BTreeMap<_, Counts> = BTreeMap::new();
        let slots = span.oldest_slot(self.now)..span.slot(self.now) + 1;
        read_cells(self, span, detail, slots, tenant, &mut |slot, series, counts| {
            *cells.entry((slot, series.clone())).or_default() += counts;
        });
        cells
    }
}

fn cell(span: Span, at: Timestamp, (tenant, workflow): (&str, usize), micros: u64) -> Cell {
    let (tenant, workflow) = (tenant.into(), workflow.to_string());
    let mut counts = Counts::default();
    counts.record(&Sample::duration(micros));
    Cell {
        span,
        slot: span.slot(at),
        series: Series { tenant, workflow, ..Series::new(Indicator::ApiLatency) },
        counts,
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_span_and_detail_has_each_measurement_once_for_as_long_as_it_is_kept(
        ops in prop::collection::vec((0..36u32, 0..34u32, 0..3usize, 0..3usize, any::<bool>()), 1..30),
    ) {
        let (mut shard, mut measured) = (Shard::new(&[5]), Vec::new());
        for (batch, (advance, age, tenant, workflow, ticks)) in (1..).zip(ops) {
            shard.now = shard.now.plus_millis(1 << advance);
            let at = Timestamp(shard.now.0 - (1_000 << age));
            let cell = cell(Span::Minute, at, (["", "a", "ab"][tenant], workflow), batch * 1_000);
            for _ in 0..2 {
                shard.update(LedgerUpdate::Measure { source: 1, batch, cells: vec![cell.clone()] });
            }
            prop_assert_eq!(last_batch(&shard, 1), batch);
            measured.push((at, cell));
            if ticks {
                shard.tick_after(0);
            }
        }
        for (span, detail) in Span::ALL.into_iter().flat_map(|span| Detail::ALL.map(|detail| (span, detail))) {
            let mut expected: BTreeMap<_, Counts> = BTreeMap::new();
            for (at, cell) in measured.iter().filter(|(at, _)| span.slot(*at) >= span.oldest_slot(shard.now)) {
                let series = cell.series.as_ref();
                let series = if detail == Detail::Totals { series.totals() } else { series };
                *expected.entry((span.slot(*at), series.to_series())).or_default() += &cell.counts;
            }
            prop_assert_eq!(&shard.cells(span, detail, None), &expected);
            expected.retain(|(_, series), _| series.tenant != "ab");
            prop_assert_eq!(&shard.cells(span, detail, Some("a")), &expected);
        }
    }
}

#[test]
fn ticks_fold_and_remove_in_bounded_steps_and_then_scan_nothing() {
    let mut shard = Shard::new(&[5]);
    let cells = (0..1_000).map(|workflow| cell(Span::Minute, BEGIN, ("t", workflow), 5)).collect();
    shard.update(LedgerUpdate::Measure { source: 1, batch: 1, cells });
    let calls = vec![Call { charge: Some(Charge::default()), ..Call::default() }; 5_000];
    shard.update(LedgerUpdate::Calls { id: 1, at: BEGIN, tenant: "t".into(), role: String::new(), calls });
    for (ms, open) in [(1_000, 1_001), (60_000, 745), (0, 489), (0, 233), (0, 0)] {
        shard.tick_after(ms);
        assert_eq!(shard.rows(|key| matches!(key, Key::OpenCell(..))), open);
        assert_eq!(total(&shard.tables, Indicator::ApiLatency).good, 1_000);
    }

    // The last day of March, and the first of April.
    for (ms, calls) in [(59 * DAY_MS, 5_000), (DAY_MS, 904), (0, 0)] {
        shard.tick_after(ms);
        assert_eq!(shard.rows(|key| matches!(key, Key::BilledCall(..))), calls);
    }
    // The last day of February 2028, and the first of March.
    for (ms, kept) in [(334 * DAY_MS, 1_000), (DAY_MS, 0)] {
        shard.tick_after(ms);
        assert_eq!(total(&shard.tables, Indicator::ApiLatency).good, kept);
    }
    assert_eq!(shard.rows(|key| matches!(key, Key::Cell(..))), 0);
    shard.scans.set(0);
    shard.tick_after(1_000);
    assert_eq!(shard.scans.get(), 0);
}

#[test]
fn a_gap_above_the_period_is_an_outage_from_the_last_tick() {
    let mut shard = Shard::new(&[5]);
    for ms in [9_000, 2_000, 2_001] {
        shard.tick_after(ms);
    }
    shard.now = shard.now.plus_millis(60_000);
    shard.update(LedgerUpdate::Tick { tick_ms: 2_000, labels: Vec::new(), counts_gap: false });
    let outage = Outage { from: BEGIN.plus_millis(11_000), until: BEGIN.plus_millis(13_001), counts: true };
    let unknown = Outage { from: outage.until, until: shard.now, counts: false };
    assert_eq!(read_outages(&shard, BEGIN..shard.now), [outage, unknown]);
    assert_eq!(read_outages(&shard, Timestamp(outage.until.0 - 1)..outage.until), [outage]);
    assert!(read_outages(&shard, BEGIN..outage.from).is_empty());
    assert_eq!(read_outages(&shard, outage.until..shard.now), [unknown]);
    shard.tick_after(500 * DAY_MS);
    assert!(read_outages(&shard, BEGIN..outage.until).is_empty());
}

#[test]
fn what_is_carried_over_counts_once_and_only_when_it_is_complete() {
    assert!(read_head(&Shard::new(&[5])).unwrap().is_carried_over);
    let mut shard = Shard::new(&[4, 5]);
    let own = cell(Span::Minute, BEGIN, ("t", 0), 1);
    shard.update(LedgerUpdate::Measure { source: 1, batch: 1, cells: vec![own] });
    shard.tick_after(60_000);
    for (micros, is_last, expected) in [(10, false, 1), (100, true, 201), (1_000, true, 201)] {
        let days =
            [BEGIN, Timestamp(BEGIN.0 - DAY_MS * 1_000)].map(|at| cell(Span::Day, at, ("t", 0), micros));
        shard.update(LedgerUpdate::CarryOver { cells: days.into(), is_last });
        for (span, detail) in
            [(Span::Day, Detail::Full), (Span::Month, Detail::Full), (Span::Month, Detail::Totals)]
        {
            let cells = shard.cells(span, detail, Some("t"));
            assert_eq!(cells.values().map(|counts| counts.durations.sum).sum::<u64>(), expected);
        }
    }
}

#[test]
fn a_new_source_replaces_those_that_have_been_silent_for_too_long() {
    let mut shard = Shard::new(&[5]);
    for (source, days) in [(1, 0), (2, 300), (3, 200)] {
        shard.tick_after(days * DAY_MS);
        shard.update(LedgerUpdate::Measure { source, batch: 7, cells: Vec::new() });
    }
    assert_eq!([1, 2, 3].map(|source| last_batch(&shard, source)), [0, 7, 7]);
}

#[test]
fn nothing_changes_below_feature_level_5() {
    let mut shard = Shard::new(&[4]);
    let before = shard.tables.clone();
    shard.tick_after(1);
    shard.update(LedgerUpdate::Measure {
        source: 1,
        batch: 1,
        cells: vec![cell(Span::Minute, BEGIN, ("t", 0), 1)],
    });
    assert!(before.iter().eq(shard.tables.iter()));
}
