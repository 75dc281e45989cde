//! Compares what was measured with the objectives.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Comparator, Counts, Indicator, Measured, Objective, Period, Statistic, Window, measured::sum};

/// The windows of [`Burn`], which [`evaluate`] reads besides its period.
pub const BURN_WINDOWS: [Window; 3] = [Window::FiveMinutes, Window::Hour, Window::Day];

/// Seconds of uptime that suffice for any alert rule, so that the shortest window has enough.
const UPTIME_SECONDS_NEEDED: u64 = 60;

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
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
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
    /// The window, the month or the range.
    pub window: Cow<'static, str>,
    /// The number of the only region that has to meet it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<u16>,
    /// Which measurements of the indicator count.
    #[serde(default)]
    pub covers: Coverage,
    /// Whether it is met.
    pub state: State,
    /// The value of the statistic.
    pub value: Option<f64>,
    /// Number of measurements behind it. A ratio includes the failures, and uptime counts seconds.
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
    /// The share of the error budget that is left; below 0 if it is overspent. The budget of a mean is its target for
    /// each measurement.
    pub budget_left: Option<f64>,
    /// The burn rate of the error budget in the last hour. This and the next three are null for a past period.
    pub burn_rate: Option<f64>,
    /// The burn rates over several windows.
    pub burn: Burn,
    /// The worst minute of the last hour.
    pub worst_minute: Option<WorstMinute>,
    /// Seconds until the budget is exhausted at the burn rate of the last hour.
    pub exhausted_in_seconds: Option<f64>,
}

/// The labels that a measurement must have. Those that are left out match everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Coverage {
    /// The tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// The agent's role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
}

impl From<&Objective> for Coverage {
    fn from(objective: &Objective) -> Self {
        let [tenant, workflow, role, provider] =
            [&objective.tenant, &objective.workflow, &objective.role, &objective.provider]
                .map(|label| (!label.is_empty()).then(|| label.clone()));
        Self { tenant, workflow, role, provider }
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

/// How many measurements missed the target, out of how many.
#[derive(Clone, Copy)]
pub(crate) struct Misses {
    pub(crate) missed: u64,
    pub(crate) total: u64,
}

/// Evaluates an objective, over its own window or another period.
#[must_use]
pub fn evaluate(
    objective: &Objective,
    period: Option<Period>,
    measured: &Measured,
    now: Timestamp,
) -> Outcome {
    let period = period.unwrap_or_else(|| objective.window.period(now));
    let counts = measured.for_objective(objective, period);
    let is_share = objective.statistic == Statistic::Ratio;
    let is_unaccounted = objective.indicator == Indicator::DataPersistence
        && measured.unaccounted_takeovers(period).next().is_some();
    let state = match state_of(objective, &counts) {
        State::Met if is_unaccounted => State::InsufficientData,
        state => state,
    };
    let budget_left = budget_left(objective, spent(objective, &counts), &counts);
    let (mut rates, mut worst) = (Burn::default(), None);
    if !period.is_past() {
        let [five_minutes, hour, day] = BURN_WINDOWS
            .map(|window| burn(objective, &measured.for_objective(objective, window.period(now))));
        (rates, worst) = (Burn { five_minutes, hour, day }, worst_minute(objective, measured, now));
    }
    // A mean never reaches its target while new measurements stay below it.
    let harmless = if objective.statistic == Statistic::Mean { 1.0 } else { 0.0 };
    let exhausted_in_seconds = budget_left
        .zip(rates.hour.filter(|rate| *rate > harmless))
        .map(|(left, rate)| left.max(0.0) * period.until.since(period.since).as_secs_f64() / rate);
    let [p50, p95, p99] = percentiles(&counts);
    Outcome {
        name: objective.name.clone(),
        indicator: objective.indicator.name().into(),
        statistic: objective.statistic.to_string(),
        comparator: if objective.comparator() == Comparator::Below { "<" } else { ">=" }.into(),
        target: to_unit(is_share, objective.target),
        unit: if is_share { "share" } else { "ms" }.into(),
        window: period.name(),
        region: objective.region,
        covers: objective.into(),
        state,
        value: shown_value(objective, &counts),
        n: missed(objective, &counts).total,
        failed: counts.bad,
        p50,
        p95,
        p99,
        mean: mean_millis(&counts),
        max: max_millis(&counts),
        compliance: share_missed(objective, &counts).map(|(share, _)| 1.0 - share),
        budget_left,
        burn_rate: rates.hour,
        burn: rates,
        worst_minute: worst,
        exhausted_in_seconds,
    }
}

/// Whether these counts meet an objective. Too few of them breach it if no further ones, up to the number that is
/// needed, could mend that.
pub(crate) fn state_of(objective: &Objective, counts: &Counts) -> State {
    let Some(value) = value_of(objective.statistic, counts) else { return State::InsufficientData };
    let (Misses { missed, total }, needed) = (missed(objective, counts), samples_needed(objective));
    // Uptime is no sample: all of its time is measured.
    if total < needed && objective.indicator != Indicator::Uptime {
        // The margin is for rounding: 1 of 20 is not above a budget of 1 - 0.95.
        let is_spent =
            objective.budget().is_some_and(|budget| to_f64(missed) > budget * to_f64(needed) + 1e-9);
        return if is_spent { State::Breached } else { State::InsufficientData };
    }
    match objective.comparator() {
        Comparator::Below if value < objective.target => State::Met,
        Comparator::AtLeast if value >= objective.target => State::Met,
        _ => State::Breached,
    }
}

/// The history of an objective by slot, oldest first, and the counts of the whole period.
#[must_use]
pub fn history(objective: &Objective, period: Period, measured: &Measured) -> (Vec<Point>, Counts) {
    let slots = measured.by_slot(objective, period);
    let (whole, mut spent_so_far) = (sum(slots.iter().map(|(_, counts)| counts)), 0.0);
    let points = slots.iter().map(|(at, counts)| {
        let Misses { missed, total } = missed(objective, counts);
        spent_so_far += spent(objective, counts);
        let budget_left = budget_left(objective, spent_so_far, &whole);
        Point { at: at.to_string(), n: total, missed, value: shown_value(objective, counts), budget_left }
    });
    (points.collect(), whole)
}

/// What counts take of an error budget: their misses, or for a mean their microseconds.
pub(crate) fn spent(objective: &Objective, counts: &Counts) -> f64 {
    match objective.statistic {
        Statistic::Mean => to_f64(counts.durations.sum),
        _ => to_f64(missed(objective, counts).missed),
    }
}

/// The error budget of some counts, in the unit of [`spent`]; `None` without a measurement.
fn allowed(objective: &Objective, counts: &Counts) -> Option<f64> {
    let total = missed(objective, counts).total;
    (total > 0).then(|| to_f64(total) * objective.budget().unwrap_or(objective.target))
}

/// The share of the error budget of a whole period that is left once this much of it is spent.
pub(crate) fn budget_left(objective: &Objective, spent: f64, whole: &Counts) -> Option<f64> {
    Some(match allowed(objective, whole)? {
        allowed if allowed > 0.0 => 1.0 - spent / allowed,
        _ if spent > 0.0 => 0.0,
        _ => 1.0,
    })
}

/// How many times faster than allowed these counts spend the error budget. For a mean, that is its ratio to the target.
pub(crate) fn burn(objective: &Objective, counts: &Counts) -> Option<f64> {
    allowed(objective, counts)
        .filter(|allowed| *allowed > 0.0)
        .map(|allowed| spent(objective, counts) / allowed)
}

#[allow(clippy::cast_precision_loss, reason = "durations and counts below 2^53")]
pub(crate) fn to_f64(number: u64) -> f64 {
    number as f64
}

/// Converts durations to milliseconds, and leaves shares unchanged.
pub(crate) fn to_unit(is_share: bool, number: f64) -> f64 {
    if is_share { number } else { number / 1_000.0 }
}

/// Converts microseconds to milliseconds.
#[must_use]
pub fn millis(micros: u64) -> f64 {
    to_unit(false, to_f64(micros))
}

/// The 50th, 95th and 99th percentile of the durations, in milliseconds.
#[must_use]
pub fn percentiles(counts: &Counts) -> [Option<f64>; 3] {
    [50.0, 95.0, 99.0].map(|percentile| counts.durations.percentile(percentile).map(millis))
}

/// The exact mean duration, in milliseconds.
#[must_use]
pub fn mean_millis(counts: &Counts) -> Option<f64> {
    value_of(Statistic::Mean, counts).map(|micros| to_unit(false, micros))
}

/// The longest duration, in milliseconds.
#[must_use]
pub fn max_millis(counts: &Counts) -> Option<f64> {
    (!counts.durations.is_empty()).then(|| millis(counts.durations.max))
}

/// The value of a statistic: microseconds, or a share.
pub(crate) fn value_of(statistic: Statistic, counts: &Counts) -> Option<f64> {
    let ratio = |part: u64, whole: u64| (whole > 0).then(|| to_f64(part) / to_f64(whole));
    match statistic {
        Statistic::Percentile(percentile) => counts.durations.percentile(percentile).map(to_f64),
        Statistic::Mean => ratio(counts.durations.sum, counts.durations.count()),
        Statistic::Ratio => ratio(counts.good, counts.good.saturating_add(counts.bad)),
    }
}

/// The value of an objective's statistic: milliseconds, or a share.
fn shown_value(objective: &Objective, counts: &Counts) -> Option<f64> {
    value_of(objective.statistic, counts).map(|value| to_unit(objective.statistic == Statistic::Ratio, value))
}

/// The share of measurements that missed the target, and the number of measurements.
pub(crate) fn share_missed(objective: &Objective, counts: &Counts) -> Option<(f64, u64)> {
    let Misses { missed, total } = missed(objective, counts);
    (total > 0).then(|| (to_f64(missed) / to_f64(total), total))
}

pub(crate) fn missed(objective: &Objective, counts: &Counts) -> Misses {
    match objective.statistic {
        Statistic::Ratio => Misses { missed: counts.bad, total: counts.good.saturating_add(counts.bad) },
        Statistic::Percentile(_) | Statistic::Mean => {
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "positive, and a duration"
            )]
            let within = counts.durations.within(objective.target as u64);
            let total = counts.durations.count();
            Misses { missed: total - within, total }
        }
    }
}

/// Number of measurements needed for a meaningful result: one more or less must not change it.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a small positive number")]
pub(crate) fn samples_needed(objective: &Objective) -> u64 {
    let most = if objective.indicator == Indicator::Uptime { UPTIME_SECONDS_NEEDED } else { 1_000 };
    match objective.budget() {
        Some(budget) if budget > 0.0 => ((1.0 / budget).round() as u64).min(most),
        _ => 1,
    }
}

fn worst_minute(objective: &Objective, measured: &Measured, now: Timestamp) -> Option<WorstMinute> {
    let minutes = measured.by_slot(objective, Window::Hour.period(now));
    let values =
        minutes.iter().filter_map(|(at, counts)| Some((at, shown_value(objective, counts)?, counts)));
    let sign = if objective.statistic == Statistic::Ratio { 1.0 } else { -1.0 };
    let (at, value, counts) =
        values.min_by(|first, second| f64::total_cmp(&(sign * first.1), &(sign * second.1)))?;
    Some(WorstMinute { at: at.to_string(), value, n: missed(objective, counts).total })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Cell, Sample, SeriesRef, Takeover,
        testing::{NOW, ago, cell, measured, objective, time},
    };

    fn answers(role: &str, at: Timestamp, count: u64, seconds: u64) -> Cell {
        let series = SeriesRef { role, ..SeriesRef::new(Indicator::AgentResponse) };
        cell(series, at, count, Sample::duration(seconds * 1_000_000))
    }

    fn outcome(name: &str, cells: &[Cell]) -> Outcome {
        evaluate(&objective(name), None, &measured(cells), NOW)
    }

    fn is_near(found: Option<f64>, expected: f64) -> bool {
        found.is_some_and(|found| (found - expected).abs() < 1e-9)
    }

    #[test]
    fn objectives_are_met_breached_or_without_enough_data() {
        let audit = |quick, late| {
            outcome("audit", &[answers("auditor", NOW, quick, 1), answers("auditor", NOW, late, 70)])
        };
        assert_eq!(audit(0, 0).state, State::InsufficientData);
        assert_eq!(audit(19, 0).state, State::InsufficientData, "a P95 needs 20");
        assert_eq!(audit(0, 1).state, State::InsufficientData, "19 quick ones would mend it");
        assert_eq!(audit(0, 2).state, State::Breached, "18 quick ones would not");
        let kept = audit(100, 0);
        assert_eq!(
            (kept.state, kept.n, kept.compliance, kept.budget_left),
            (State::Met, 100, Some(1.0), Some(1.0))
        );
        let broken = audit(100, 25);
        assert_eq!((broken.state, broken.n, broken.compliance), (State::Breached, 125, Some(0.8)));
        // 20 % missed the target, while 5 % may: four times the budget.
        assert!(is_near(broken.burn.hour, 4.0) && is_near(broken.budget_left, -3.0), "{broken:?}");
        assert_eq!(broken.exhausted_in_seconds, Some(0.0));
        assert!((broken.value.unwrap() - 70_000.0).abs() <= 280.0, "{broken:?}");
        assert_eq!(broken.worst_minute.map(|minute| minute.value), broken.value);
    }

    #[test]
    fn failed_sessions_breach_their_objective() {
        let sessions = |good, bad| {
            let series = SeriesRef::new(Indicator::SessionCompletion);
            let cells = [
                cell(series, NOW, good, Sample::duration(5)),
                cell(series, NOW, bad, Sample::outcome(false)),
            ];
            let Outcome { state, n, failed, .. } = outcome("session success", &cells);
            (state, n, failed)
        };
        assert_eq!(sessions(19, 1), (State::Met, 20, 1));
        assert_eq!(sessions(3, 1), (State::InsufficientData, 4, 1));
        assert_eq!(sessions(3, 2), (State::Breached, 5, 2));
    }

    #[test]
    fn the_budget_of_a_mean_is_its_target_for_each_measurement() {
        let files = outcome(
            "file generation",
            &[answers("executor", ago(7_200), 3, 2), answers("executor", NOW, 1, 24)],
        );
        assert_eq!((files.state, files.value), (State::Met, Some(7_500.0)));
        assert!(is_near(files.budget_left, 0.25) && is_near(files.burn.hour, 2.4), "{files:?}");
    }

    #[test]
    fn a_past_period_has_no_figures_about_now() {
        let measured =
            measured(&[answers("auditor", time("2027-02-28"), 20, 1), answers("auditor", NOW, 20, 70)]);
        let past =
            evaluate(&objective("audit"), Some(Period::month(time("2027-02-01"), NOW)), &measured, NOW);
        assert_eq!((&*past.window, past.state, past.n), ("2027-02", State::Met, 20));
        assert_eq!((past.burn, past.worst_minute, past.exhausted_in_seconds), (Burn::default(), None, None));
    }

    #[test]
    fn persistence_is_not_met_until_a_takeover_is_accounted_for() {
        let mut measured =
            measured(&[cell(SeriesRef::new(Indicator::SessionStart), NOW, 1, Sample::outcome(true))]);
        let state = |measured: &Measured| evaluate(&objective("data persistence"), None, measured, NOW).state;
        assert_eq!(state(&measured), State::Met);
        measured.takeovers.push(Takeover { at: ago(60), epoch: 2, lost_sessions: None });
        assert_eq!(state(&measured), State::InsufficientData);
        measured.takeovers[0].lost_sessions = Some(0);
        assert_eq!(state(&measured), State::Met);
        measured.add_cell(&cell(SeriesRef::new(Indicator::DataPersistence), NOW, 10, Sample::outcome(false)));
        assert_eq!(state(&measured), State::Breached);
    }

    #[test]
    fn history_has_the_remaining_budget_of_every_slot() {
        let cells = [(180, 1), (120, 0), (0, 2)].map(|(age, late)| {
            [answers("auditor", ago(age), 20 - late, 1), answers("auditor", ago(age), late, 31)]
        });
        let period = Window::FiveMinutes.period(NOW);
        let (points, whole) = history(&objective("audit"), period, &measured(cells.as_flattened()));
        let counted: Vec<(u64, u64)> = points.iter().map(|point| (point.n, point.missed)).collect();
        assert_eq!((counted, whole.good), (vec![(0, 0), (0, 0), (20, 1), (20, 0), (0, 0), (20, 2)], 60));
        // 5 % of 60 may miss the target: three, and three did.
        for (point, left) in points.iter().zip([3.0, 3.0, 2.0, 2.0, 2.0, 0.0]) {
            assert!(is_near(point.budget_left, left / 3.0), "{point:?}");
        }
        assert!((points[2].value.unwrap() - 1_000.0).abs() < 4.0, "19 of 20 took a second");
    }
}
