//! An indicator over time, in total and by one of its labels.

use std::{borrow::Cow, collections::BTreeMap};

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Cell, Indicator, Labels, Objective, Series, Statistic, Window, message,
    report::{Measured, Misses, missed, remaining, to_f64, to_unit},
};

/// Maximum number of groups.
const GROUPS_MAX: usize = 50;

/// What measurements are grouped by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum Grouping {
    Region,
    Tenant,
    Workflow,
    Provider,
    Role,
}

/// What a trend is about.
#[derive(Debug, Clone, Copy)]
pub struct Selection<'a> {
    /// The indicator.
    pub indicator: Indicator,
    /// An objective of that indicator, which narrows the selection and sets a target.
    pub objective: Option<&'a Objective>,
    /// Only series with these labels. Empty ones match everything.
    pub labels: Labels<'a>,
}

impl Selection<'_> {
    /// Whether it covers a series.
    #[must_use]
    pub fn covers(&self, series: &Series) -> bool {
        series.indicator == self.indicator
            && self.labels.selects(series.labels())
            && self.objective.is_none_or(|objective| objective.covers(series))
    }
}

/// An indicator over time. Durations are in milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Trend {
    /// What is measured.
    pub indicator: Cow<'static, str>,
    /// The window that it covers.
    pub window: Cow<'static, str>,
    /// The length of a time slot.
    pub slot_seconds: u32,
    /// The objective, if one was named.
    pub objective: Option<Target>,
    /// All selected measurements together.
    pub total: Group,
    /// The same by the label in `by`: at most 50, those with the highest cost or the most measurements first.
    pub groups: Vec<Group>,
    /// The number of groups that are left out.
    pub groups_omitted: usize,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// What an objective demands.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrendTarget")]
pub struct Target {
    /// Its name.
    pub name: String,
    /// The statistic, such as p95, mean or ratio.
    pub statistic: String,
    /// The target: milliseconds, or a share.
    pub target: f64,
    /// `ms` or `share`.
    #[schemars(extend("enum" = ["ms", "share"]))]
    pub unit: Cow<'static, str>,
}

/// The measurements that have a label in common.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrendGroup")]
pub struct Group {
    /// The value of the label; empty for the total, and for measurements without that label.
    pub name: String,
    /// The whole window.
    #[serde(flatten)]
    pub figures: Figures,
    /// The durations of the whole window.
    pub histogram: Vec<DurationBucket>,
    /// Every slot of the window, oldest first.
    pub points: Vec<Point>,
}

/// The measurements of one slot.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrendPoint")]
pub struct Point {
    /// The start of the slot.
    pub at: String,
    /// What was measured in it.
    #[serde(flatten)]
    pub figures: Figures,
}

/// What was measured in a period.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Figures {
    /// Number of successes.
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
    /// How many measurements missed the target of the objective.
    pub missed: Option<u64>,
    /// The share of the whole window's error budget that is left at the end of the period.
    pub budget_left: Option<f64>,
    /// The burn rate of the error budget. At 1, it lasts exactly as long as its window.
    pub burn: Option<f64>,
    /// Tokens sent to models. This and the next two are 0 except for `agent_response`.
    pub tokens_in: u64,
    /// Tokens that models have written.
    pub tokens_out: u64,
    /// Their cost, in millionths of a US dollar.
    pub cost_microusd: u64,
}

/// A bucket of a histogram of durations.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DurationBucket {
    /// Its upper bound.
    pub up_to_ms: f64,
    /// Number of durations in it.
    pub n: u64,
}

impl DurationBucket {
    /// The histogram of a cell.
    #[must_use]
    pub fn all(cell: &Cell) -> Vec<Self> {
        cell.buckets().into_iter().map(|(edge, n)| Self { up_to_ms: millis(edge), n }).collect()
    }
}

/// Packed counts, each with the number of its slot.
type Counts<'a> = Vec<(u64, &'a message::Series)>;

impl Trend {
    /// The trend of a selection in a window up to now, from the measurements of named regions.
    #[must_use]
    pub fn new(
        selection: &Selection<'_>,
        by: Option<Grouping>,
        regions: &[(&str, &Measured)],
        window: Window,
        now: Timestamp,
    ) -> Self {
        let (level, count) = window.slots(now);
        let slots = level.slot(now).saturating_sub(count)..=level.slot(now);
        let (mut all, mut named) = (Counts::new(), BTreeMap::<&str, Counts<'_>>::new());
        for (region, measured) in regions {
            let selected = measured.level(level).packed(|series| selection.covers(series));
            for counts @ (_, series) in selected.filter(|(slot, _)| slots.contains(slot)) {
                all.push(counts);
                let name = match by {
                    None => continue,
                    Some(Grouping::Region) => *region,
                    Some(Grouping::Tenant) => &series.tenant,
                    Some(Grouping::Workflow) => &series.workflow,
                    Some(Grouping::Provider) => &series.provider,
                    Some(Grouping::Role) => &series.role,
                };
                named.entry(name).or_default().push(counts);
            }
        }
        let mut named: Vec<_> = named.into_iter().collect();
        named.sort_by_cached_key(|(_, counts)| {
            let sum = |amount: fn(&message::Series) -> u64| {
                counts.iter().map(|(_, series)| amount(series)).fold(0, u64::saturating_add)
            };
            std::cmp::Reverse((sum(|series| series.cost_microusd), sum(|series| series.good + series.bad)))
        });
        let group = |(name, counts)| Group::new(name, selection, slots.clone(), level.seconds(), counts);
        Self {
            indicator: selection.indicator.name().into(),
            window: window.name().into(),
            slot_seconds: level.seconds(),
            objective: selection.objective.map(Target::new),
            total: group(("", all)),
            groups_omitted: named.len().saturating_sub(GROUPS_MAX),
            groups: named.into_iter().take(GROUPS_MAX).map(group).collect(),
            nodes_missing: Vec::new(),
            missing_regions: Vec::new(),
        }
    }
}

impl Target {
    fn new(objective: &Objective) -> Self {
        let is_share = objective.statistic == Statistic::Ratio;
        Self {
            name: objective.name.clone(),
            statistic: objective.statistic.to_string(),
            target: to_unit(is_share, objective.target),
            unit: if is_share { "share" } else { "ms" }.into(),
        }
    }
}

impl Group {
    fn new(
        name: &str,
        Selection { indicator, objective, .. }: &Selection<'_>,
        slots: impl Iterator<Item = u64>,
        slot_seconds: u32,
        mut counts: Counts<'_>,
    ) -> Self {
        // One histogram at a time: unpacked, each takes over 100 KB.
        let sum = |counts: &[(u64, &message::Series)]| {
            let mut cell = Cell::new(indicator.kind());
            // Durations in an encoding that this version does not know are not counted.
            counts.iter().for_each(|(_, series)| cell.add_packed(series).unwrap_or_default());
            cell
        };
        counts.sort_by_key(|(slot, _)| *slot);
        let whole = sum(&counts);
        let total = objective.map_or(0, |objective| missed(objective, &whole).total);
        let budget = objective.and_then(Objective::budget);
        let left = |missed| {
            budget.zip(Misses { missed, total }.share()).map(|(budget, share)| remaining(budget, share))
        };
        let (mut rest, mut missed_so_far) = (&counts[..], 0);
        let point = |slot: u64| {
            let within;
            (within, rest) = rest.split_at(rest.partition_point(|(number, _)| *number <= slot));
            let figures = Figures::new(&sum(within), *objective);
            missed_so_far += figures.missed.unwrap_or(0);
            let at = Timestamp(slot * u64::from(slot_seconds) * 1_000_000).to_string();
            Point { at, figures: Figures { budget_left: left(missed_so_far), ..figures } }
        };
        let points = slots.map(point).collect();
        let figures = Figures { budget_left: left(missed_so_far), ..Figures::new(&whole, *objective) };
        Self { name: name.to_owned(), figures, histogram: DurationBucket::all(&whole), points }
    }
}

impl Figures {
    fn new(cell: &Cell, objective: Option<&Objective>) -> Self {
        let misses = objective.map(|objective| missed(objective, cell));
        let budget = objective.and_then(Objective::budget).filter(|budget| *budget > 0.0);
        let [p50, p95, p99] = [50.0, 95.0, 99.0].map(|percentile| cell.percentile(percentile).map(millis));
        Self {
            n: cell.good,
            failed: cell.bad,
            p50,
            p95,
            p99,
            mean: p50.and_then(|_| cell.mean()).map(|micros| to_unit(false, micros)),
            max: cell.max().map(millis),
            missed: misses.map(|misses| misses.missed),
            budget_left: None,
            burn: misses.and_then(Misses::share).zip(budget).map(|(share, budget)| share / budget),
            tokens_in: cell.usage.tokens_in,
            tokens_out: cell.usage.tokens_out,
            cost_microusd: cell.usage.cost_microusd,
        }
    }
}

fn millis(micros: u64) -> f64 {
    to_unit(false, to_f64(micros))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use machine::Usage;

    use super::*;
    use crate::{Level, Merged, Recorder, built_in, merge};

    #[test]
    fn a_trend_has_percentiles_budget_and_cost_by_slot_and_group() {
        let at = |minute: u64| Timestamp(1_700_000_040_000_000 + minute * 60_000_000);
        let region = |minute, workflow, late: u64| {
            let recorder = Recorder::default();
            for tenant in ["a", "b"] {
                let labels = Labels { tenant, workflow, role: "auditor", ..Labels::default() };
                for number in 0..20 {
                    let micros = if number < late { 40_000_000 } else { 1_000 };
                    recorder.record_duration(Indicator::AgentResponse, labels, at(minute), micros);
                }
                recorder.record_usage(
                    labels,
                    at(minute),
                    Usage { cost_microusd: 1 + late, ..Usage::default() },
                );
            }
            // Two replicas have counted the same.
            Measured::new(
                merge(vec![recorder.read(Level::Minute, 0); 2]),
                Merged::default(),
                Merged::default(),
            )
        };
        let (eu, us) = (region(2, "quick", 0), region(4, "slow", 4));
        let objective = built_in(3).into_iter().find(|objective| objective.name == "audit").unwrap();
        let labels = Labels { tenant: "a", ..Labels::default() };
        let selection = Selection { indicator: objective.indicator, objective: Some(&objective), labels };
        let trend =
            |by| Trend::new(&selection, Some(by), &[("eu", &eu), ("us", &us)], Window::FiveMinutes, at(5));

        let Trend { total, groups, .. } = trend(Grouping::Workflow);
        let counted = total.points.iter().map(|point| (point.figures.n, point.figures.cost_microusd));
        assert_eq!(counted.collect::<Vec<_>>(), [(0, 0), (0, 0), (20, 1), (0, 0), (20, 5), (0, 0)]);
        let round = |number: Option<f64>| number.unwrap().round();
        // 2 of 40 may miss the target, and 4 did.
        assert_eq!(
            total.points.iter().map(|point| round(point.figures.budget_left)).collect::<Vec<_>>(),
            [1., 1., 1., 1., -1., -1.]
        );
        let slow = &total.points[4].figures;
        assert_eq!((slow.p50, round(slow.p95.map(|ms| ms / 1e3)), round(slow.burn)), (Some(1.0), 40.0, 4.0));
        assert_eq!(total.histogram.iter().map(|bucket| bucket.n).sum::<u64>(), 40);
        let misses =
            |groups: Vec<Group>| groups.into_iter().map(|group| (group.name, group.figures.missed.unwrap()));
        assert!(misses(groups).eq([("slow".into(), 4), ("quick".into(), 0)]));
        assert!(misses(trend(Grouping::Region).groups).eq([("us".into(), 4), ("eu".into(), 0)]));
    }
}
