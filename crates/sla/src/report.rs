//! Compares what was measured with the objectives.

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use ids::Timestamp;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Cell, Comparator, Level, Merged, Objective, Series, Statistic, Window};

/// What was measured, by slot length.
#[derive(Debug, Default)]
pub struct Measured {
    /// Per minute.
    pub minutes: Merged,
    /// Per hour.
    pub hours: Merged,
    /// Per day.
    pub days: Merged,
    /// Cached sums for objectives. Objectives that differ only in their statistic or target share one.
    sums: Mutex<HashMap<(Series, Window, u64), Arc<Cell>>>,
}

impl Measured {
    /// Creates it from the counts per minute, hour and day.
    #[must_use]
    pub fn new(minutes: Merged, hours: Merged, days: Merged) -> Self {
        Self { minutes, hours, days, sums: Mutex::default() }
    }

    /// The counts that an objective covers, in a window up to now.
    #[must_use]
    pub fn for_objective(&self, objective: &Objective, window: Window, now: Timestamp) -> Arc<Cell> {
        let (level, count) = window.slots(now);
        let from = level.slot(now).saturating_sub(count);
        let mut sums = self.sums.lock();
        let sum = || Arc::new(self.level(level).select(|series| objective.covers(series), from..));
        Arc::clone(sums.entry((objective.series(), window, from)).or_insert_with(sum))
    }

    /// The counts of the selected series, in a window up to now.
    pub fn of(&self, series: impl Fn(&Series) -> bool, window: Window, now: Timestamp) -> Cell {
        let (level, count) = window.slots(now);
        let from = level.slot(now).saturating_sub(count);
        self.level(level).select(series, from..)
    }

    /// Adds counts of another cluster. Those in slots of an unknown length are ignored.
    pub(crate) fn add(&mut self, slot: crate::message::Slot) {
        self.sums.get_mut().clear();
        match Level::of_seconds(slot.seconds) {
            Some(Level::Minute) => self.minutes.add(slot),
            Some(Level::Hour) => self.hours.add(slot),
            Some(Level::Day) => self.days.add(slot),
            None => {}
        }
    }

    pub(crate) fn level(&self, level: Level) -> &Merged {
        match level {
            Level::Minute => &self.minutes,
            Level::Hour => &self.hours,
            Level::Day => &self.days,
        }
    }
}

/// Whether an objective is met.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ObjectiveState")]
pub enum State {
    /// It is met.
    Met,
    /// It is not met.
    Breached,
    /// There is too little data.
    InsufficientData,
}

/// Burn rates of the error budget. At a rate of 1, it lasts exactly as long as its window.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BurnRates")]
pub struct Burn {
    /// In the last 5 minutes.
    #[serde(rename = "5m")]
    pub five_minutes: Option<f64>,
    /// In the last hour.
    #[serde(rename = "1h")]
    pub hour: Option<f64>,
    /// In the last 24 hours.
    #[serde(rename = "24h")]
    pub day: Option<f64>,
}

/// The minute of the last hour with the worst value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorstMinute {
    /// The start of the minute.
    pub at: String,
    /// The value: milliseconds, or a share.
    pub value: f64,
    /// Number of measurements.
    pub n: u64,
}

/// The result of an objective. Durations are in milliseconds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Objective")]
pub struct Outcome {
    /// Its name.
    pub name: String,
    /// The indicator.
    pub indicator: Cow<'static, str>,
    /// The statistic, such as p95, mean or ratio.
    pub statistic: String,
    /// `<` or `>=`.
    #[schemars(extend("enum" = ["<", ">="]))]
    pub comparator: Cow<'static, str>,
    /// The target: milliseconds, or a share.
    pub target: f64,
    /// `ms` or `share`.
    #[schemars(extend("enum" = ["ms", "share"]))]
    pub unit: Cow<'static, str>,
    /// The window.
    pub window: Cow<'static, str>,
    /// Whether it is met.
    pub state: State,
    /// The value of the statistic.
    pub value: Option<f64>,
    /// Number of measurements behind it.
    pub n: u64,
    /// Number of failures. They have no duration.
    pub failed: u64,
    /// The median duration.
    pub p50: Option<f64>,
    /// The 95th percentile of the durations.
    pub p95: Option<f64>,
    /// The 99th percentile of the durations.
    pub p99: Option<f64>,
    /// The mean duration.
    pub mean: Option<f64>,
    /// The longest duration.
    pub max: Option<f64>,
    /// The share of measurements that met the target.
    pub compliance: Option<f64>,
    /// The share of the error budget that is left; below 0 if it is overspent.
    pub budget_left: Option<f64>,
    /// The burn rate of the error budget in the last hour.
    pub burn_rate: Option<f64>,
    /// The same over several windows.
    pub burn: Burn,
    /// The worst minute of the last hour.
    pub worst_minute: Option<WorstMinute>,
    /// Seconds until the budget is exhausted at the burn rate of the last hour.
    pub exhausted_in_seconds: Option<f64>,
}

/// How many measurements missed the target, out of how many.
#[derive(Clone, Copy)]
pub(crate) struct Misses {
    pub(crate) missed: u64,
    pub(crate) total: u64,
}

impl Misses {
    #[allow(clippy::cast_precision_loss, reason = "a share of counts")]
    pub(crate) fn share(self) -> Option<f64> {
        (self.total > 0).then(|| self.missed as f64 / self.total as f64)
    }
}

/// Evaluates an objective, over its own window or another one.
#[must_use]
pub fn evaluate(
    objective: &Objective,
    window: Option<Window>,
    measured: &Measured,
    now: Timestamp,
) -> Outcome {
    let window = window.unwrap_or(objective.window);
    let cell = measured.for_objective(objective, window, now);
    let missed = missed(objective, &cell);
    let value = value_of(objective.statistic, &cell);
    let is_share = objective.statistic == Statistic::Ratio;
    let state = state_of(objective, &cell);
    let compliance = missed.share().map(|share| 1.0 - share);
    let budget_left = objective.budget().zip(missed.share()).map(|(budget, share)| remaining(budget, share));
    let burn = |window| {
        let share = self::missed(objective, &measured.for_objective(objective, window, now)).share()?;
        objective.budget().filter(|budget| *budget > 0.0).map(|budget| share / budget)
    };
    let burn =
        Burn { five_minutes: burn(Window::FiveMinutes), hour: burn(Window::Hour), day: burn(Window::Day) };
    #[allow(clippy::cast_precision_loss, reason = "a time of days")]
    let exhausted_in_seconds = budget_left
        .zip(burn.hour.filter(|burn| *burn > 0.0))
        .map(|(left, burn)| left.max(0.0) * window.seconds(now) as f64 / burn);
    let ms = |micros: u64| to_unit(false, to_f64(micros));
    Outcome {
        name: objective.name.clone(),
        indicator: objective.indicator.name().into(),
        statistic: objective.statistic.to_string(),
        comparator: if objective.comparator() == Comparator::Below { "<" } else { ">=" }.into(),
        target: to_unit(is_share, objective.target),
        unit: if is_share { "share" } else { "ms" }.into(),
        window: window.name().into(),
        state,
        value: value.map(|value| to_unit(is_share, value)),
        n: missed.total,
        failed: cell.bad,
        p50: cell.percentile(50.0).map(ms),
        p95: cell.percentile(95.0).map(ms),
        p99: cell.percentile(99.0).map(ms),
        mean: cell.mean().filter(|_| !is_share || cell.max().is_some()).map(|mean| to_unit(false, mean)),
        max: cell.max().map(ms),
        compliance,
        budget_left,
        burn_rate: burn.hour,
        burn,
        worst_minute: worst_minute(objective, measured, now),
        exhausted_in_seconds,
    }
}

/// Whether these counts meet an objective.
pub(crate) fn state_of(objective: &Objective, cell: &Cell) -> State {
    match value_of(objective.statistic, cell) {
        Some(value) if missed(objective, cell).total >= samples_needed(objective) => {
            match objective.comparator() {
                Comparator::Below if value < objective.target => State::Met,
                Comparator::AtLeast if value >= objective.target => State::Met,
                _ => State::Breached,
            }
        }
        _ => State::InsufficientData,
    }
}

/// One slot of an objective's window.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ObjectiveSlot")]
pub struct Point {
    /// The start of the slot.
    pub at: String,
    /// Number of measurements.
    pub n: u64,
    /// How many of them missed the target.
    pub missed: u64,
    /// The value of the statistic: milliseconds, or a share.
    pub value: Option<f64>,
    /// The share of the whole window's error budget that is left after this slot.
    pub budget_left: Option<f64>,
}

/// The history of an objective by slot, oldest first, and the length of the slots in seconds.
#[must_use]
pub fn history(
    objective: &Objective,
    window: Window,
    measured: &Measured,
    now: Timestamp,
) -> (u32, Vec<Point>) {
    let (level, count) = window.slots(now);
    let merged = measured.level(level);
    let slots = level.slot(now).saturating_sub(count)..=level.slot(now);
    let cells: Vec<(u64, Cell)> =
        slots.map(|slot| (slot, merged.select(|series| objective.covers(series), slot..=slot))).collect();
    let all: u64 = cells.iter().map(|(_, cell)| missed(objective, cell).total).sum();
    let mut missed_so_far = 0;
    let points = cells.into_iter().map(|(slot, cell)| {
        let Misses { missed, total } = missed(objective, &cell);
        missed_so_far += missed;
        let budget = objective.budget().filter(|_| all > 0);
        Point {
            at: Timestamp(slot * u64::from(level.seconds()) * 1_000_000).to_string(),
            n: total,
            missed,
            value: value_of(objective.statistic, &cell)
                .map(|value| to_unit(objective.statistic == Statistic::Ratio, value)),
            budget_left: budget.map(|budget| remaining(budget, to_f64(missed_so_far) / to_f64(all))),
        }
    });
    (level.seconds(), points.collect())
}

/// The share of an error budget that is left when this share of measurements missed the target.
pub(crate) fn remaining(budget: f64, share: f64) -> f64 {
    if budget > 0.0 {
        1.0 - share / budget
    } else if share > 0.0 {
        0.0
    } else {
        1.0
    }
}

#[allow(clippy::cast_precision_loss, reason = "durations and counts below 2^53")]
pub(crate) fn to_f64(number: u64) -> f64 {
    number as f64
}

/// Converts durations to milliseconds, and leaves shares unchanged.
pub(crate) fn to_unit(is_share: bool, number: f64) -> f64 {
    if is_share { number } else { number / 1_000.0 }
}

pub(crate) fn value_of(statistic: Statistic, cell: &Cell) -> Option<f64> {
    match statistic {
        Statistic::Percentile(percentile) => cell.percentile(percentile).map(to_f64),
        Statistic::Mean => cell.mean(),
        Statistic::Ratio => (cell.count() > 0).then(|| to_f64(cell.good) / to_f64(cell.count())),
    }
}

/// The share of measurements that missed the target, and the number of measurements.
pub(crate) fn share_missed(objective: &Objective, cell: &Cell) -> Option<(f64, u64)> {
    let missed = missed(objective, cell);
    Some((missed.share()?, missed.total))
}

pub(crate) fn missed(objective: &Objective, cell: &Cell) -> Misses {
    match objective.statistic {
        Statistic::Ratio => Misses { missed: cell.bad, total: cell.count() },
        Statistic::Percentile(_) | Statistic::Mean => {
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "positive, and a duration"
            )]
            let within = cell.within(objective.target as u64);
            Misses { missed: cell.good.saturating_sub(within), total: cell.good }
        }
    }
}

/// Number of measurements needed for a meaningful result: one more or less must not change it.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small positive number")]
pub(crate) fn samples_needed(objective: &Objective) -> u64 {
    match objective.budget() {
        Some(budget) if budget > 0.0 => ((1.0 / budget).round() as u64).min(1_000),
        _ => 1,
    }
}

fn worst_minute(objective: &Objective, measured: &Measured, now: Timestamp) -> Option<WorstMinute> {
    let (last, count) = (Level::Minute.slot(now), Window::Hour.slots(now).1);
    let is_share = objective.statistic == Statistic::Ratio;
    let mut worst: Option<(u64, f64, u64)> = None;
    for minute in last.saturating_sub(count)..=last {
        let cell = measured.minutes.select(|series| objective.covers(series), minute..=minute);
        let Some(value) = value_of(objective.statistic, &cell) else { continue };
        let is_worse =
            worst.is_none_or(|(_, before, _)| if is_share { value < before } else { value > before });
        if is_worse {
            worst = Some((minute, value, missed(objective, &cell).total));
        }
    }
    worst.map(|(minute, value, n)| WorstMinute {
        at: Timestamp(minute * 60_000_000).to_string(),
        value: to_unit(is_share, value),
        n,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;
    use crate::{Indicator, Labels, Recorder, built_in, merge};

    fn outcome(recorder: &Recorder, name: &str, now: Timestamp) -> Outcome {
        let read = |level| merge(vec![recorder.read(level, 0)]);
        let measured = Measured::new(read(Level::Minute), read(Level::Hour), read(Level::Day));
        let all = built_in(3);
        let objective = all.iter().find(|objective| objective.name == name).unwrap();
        evaluate(objective, None, &measured, now)
    }

    #[test]
    fn objectives_are_met_breached_or_without_enough_data() {
        let (recorder, now) = (Recorder::default(), Timestamp(1_000_000_000_000));
        let name = "agent response, P95";
        assert_eq!(outcome(&recorder, name, now).state, State::InsufficientData);
        let labels = Labels { role: "executor", ..Labels::default() };
        for _ in 0..19 {
            recorder.record_duration(Indicator::AgentResponse, labels, now, 1_000_000);
        }
        assert_eq!(outcome(&recorder, name, now).state, State::InsufficientData, "a P95 needs 20");
        for _ in 0..81 {
            recorder.record_duration(Indicator::AgentResponse, labels, now, 1_000_000);
        }
        let kept = outcome(&recorder, name, now);
        assert_eq!(
            (kept.state, kept.n, kept.compliance, kept.budget_left),
            (State::Met, 100, Some(1.0), Some(1.0))
        );
        for _ in 0..25 {
            recorder.record_duration(Indicator::AgentResponse, labels, now, 70_000_000);
        }
        let broken = outcome(&recorder, name, now);
        assert_eq!((broken.state, broken.n, broken.compliance), (State::Breached, 125, Some(0.8)));
        // 20 % missed the target, while 5 % may: four times the budget.
        assert!(
            (broken.burn.hour.unwrap() - 4.0).abs() < 1e-9
                && (broken.budget_left.unwrap() + 3.0).abs() < 1e-9
        );
        assert_eq!(broken.exhausted_in_seconds, Some(0.0));
        assert!((broken.value.unwrap() - 70_000.0).abs() <= 70.0, "{broken:?}");
        assert!((broken.worst_minute.unwrap().value - 70_000.0).abs() <= 70.0);
        // The mean is exact.
        assert_eq!(outcome(&recorder, "file generation", now).value, Some(14_800.0));
    }

    #[test]
    fn ratio_is_compared_with_its_target() {
        let (recorder, now) = (Recorder::default(), Timestamp(1_000_000_000_000));
        for number in 0..1_000 {
            recorder.record_outcome(Indicator::Uptime, Labels::default(), now, number % 100 != 0);
        }
        let uptime = outcome(&recorder, "uptime", now);
        assert_eq!(
            (uptime.state, uptime.value, uptime.n, uptime.failed),
            (State::Breached, Some(0.99), 1_000, 10)
        );
        assert!((uptime.budget_left.unwrap() + 1.0).abs() < 1e-9, "{uptime:?}");
        recorder.record_outcome(Indicator::DataPersistence, Labels::default(), now, true);
        let persisted = outcome(&recorder, "data persistence", now);
        assert_eq!((persisted.state, persisted.budget_left), (State::Met, Some(1.0)));
    }

    #[test]
    fn history_has_the_remaining_budget_of_every_slot() {
        let recorder = Recorder::default();
        let labels = Labels { role: "auditor", ..Labels::default() };
        let at = |seconds: u64| Timestamp(1_700_000_040_000_000 + seconds * 1_000_000);
        let now = at(10 * 60);
        for (minute, late) in [(7, 1), (8, 0), (10, 2)] {
            for number in 0..20 {
                let micros = if number < late { 31_000_000 } else { 1_000_000 };
                recorder.record_duration(Indicator::AgentResponse, labels, at(minute * 60), micros);
            }
        }
        let objective = built_in(3).into_iter().find(|of| of.name == "audit").unwrap();
        let measured =
            Measured::new(merge(vec![recorder.read(Level::Minute, 0)]), Merged::default(), Merged::default());
        let (seconds, points) = history(&objective, Window::FiveMinutes, &measured, now);
        assert_eq!((seconds, points.len()), (60, 6));
        let counted: Vec<(u64, u64)> = points.iter().map(|point| (point.n, point.missed)).collect();
        assert_eq!(counted, [(0, 0), (0, 0), (20, 1), (20, 0), (0, 0), (20, 2)]);
        // 5 % of 60 may miss the target: three, and three did.
        for (point, left) in points.iter().zip([300.0, 300.0, 200.0, 200.0, 200.0, 0.0]) {
            assert!((point.budget_left.unwrap() * 300.0 - left).abs() < 1e-6, "{point:?}");
        }
        assert!((points[2].value.unwrap() - 1_000.0).abs() < 1.0, "19 of 20 took a second");
    }
}
