//! An indicator over time, in total and by one of its labels.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeSet, ops::Range};

use hashbrown::HashMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::grouping::Grouping;
use crate::{
    Cost, Counts, Detail, Measured, Objective, Period, PeriodBounds, PeriodError, Plan, SeriesRef, Statistic,
    indicator::{at_root, detail, selects},
    measured::sum,
    report::{budget_left, burn, max_millis, mean_millis, millis, missed, percentiles, spent, to_unit},
};

/// The upper edge of the first bucket of a histogram, in microseconds.
const FIRST_BUCKET: u64 = 1_000;

/// What a trend is about, and what it shows.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    /// The indicator, and the labels that its series must have. Empty ones match everything.
    pub filter: SeriesRef<'a>,
    /// An objective of that indicator, which narrows the selection and sets a target.
    pub objective: Option<&'a Objective>,
    /// The label by which the measurements are grouped.
    pub by: Option<&'a Grouping>,
    /// The period.
    pub period: Period,
    /// The ranks of the groups to show.
    pub page: Range<usize>,
    /// Whether each slot is shown.
    pub has_points: bool,
}

impl Request<'_> {
    /// The cells that it needs.
    #[must_use]
    pub fn plan(&self) -> Plan {
        Plan::new(&[self.read_period()], self.detail())
    }

    fn read_period(&self) -> Period {
        if self.has_points { self.period.by_slot() } else { self.period }
    }

    fn detail(&self) -> Detail {
        let others = [self.objective.map(Objective::detail), self.by.map(Grouping::detail)];
        others.into_iter().flatten().fold(detail(&self.filter), Detail::max)
    }

    fn covers(&self, series: &SeriesRef<'_>) -> bool {
        selects(&self.filter, series)
            && self.objective.is_none_or(|objective| selects(&objective.filter(), series))
    }
}

/// An indicator over time. Durations are in milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Trend {
    /// What is measured.
    pub indicator: Cow<'static, str>,
    /// The window, the month or the range that it covers.
    pub window: Cow<'static, str>,
    /// The bounds of `window`.
    #[serde(default)]
    pub period: Option<PeriodBounds>,
    /// The length of a time slot.
    pub slot_seconds: u32,
    /// The objective, if one was named.
    pub objective: Option<Target>,
    /// All selected measurements together.
    pub total: Group,
    /// A page of the groups that `by` forms, those with the highest cost or the most measurements first.
    pub groups: Vec<Group>,
    /// The number of groups that are left out.
    pub groups_omitted: usize,
    /// The `offset` of the next page of groups; null on the last one.
    #[serde(default)]
    pub next_offset: Option<usize>,
    /// The labels of sessions that `sla.labels` declares, by which `by` can group.
    #[serde(default)]
    pub labels: Vec<String>,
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
    /// Every slot of the window, oldest first; empty with `points=false`.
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
    /// Number of successes. With an objective whose statistic is a ratio, it includes the failures.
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
    /// What models have used; 0 except for `agent_response`.
    #[serde(flatten)]
    pub cost: Cost,
    /// `cost_microusd` with the cost of the descendants of the workflow's root sessions. It is null for a version,
    /// which descendants do not record.
    #[serde(default)]
    pub cost_with_children_microusd: Option<u64>,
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
    /// The histogram of some counts.
    ///
    /// Each edge is twice the one before. Buckets before the first and after the last nonempty one are left out.
    #[must_use]
    pub fn all(counts: &Counts) -> Vec<Self> {
        let (mut buckets, mut below, all) = (Vec::new(), 0, counts.durations.count());
        for edge in std::iter::successors(Some(FIRST_BUCKET), |edge| edge.checked_mul(2)) {
            if below == all {
                break;
            }
            let within = counts.durations.within(edge);
            if within > 0 {
                buckets.push(Self { up_to_ms: millis(edge), n: within - below });
            }
            below = within;
        }
        buckets
    }
}

/// A cell in a group.
#[derive(Clone, Copy)]
struct Member<'a> {
    /// The slot in which it is shown.
    slot: u64,
    counts: &'a Counts,
    /// Whether it is the group's own. Otherwise it is a descendant's, and adds only to the cost with children.
    is_own: bool,
}

impl Trend {
    /// The trend that a request asks for, from the measurements of named regions.
    ///
    /// # Errors
    ///
    /// The period is before the records of all regions, or none knows the label to group by.
    pub fn new(request: &Request<'_>, regions: &[(&str, &Measured)]) -> Result<Self, PeriodError> {
        let (period, indicator) = (request.read_period(), request.filter.indicator);
        let earliest_first =
            regions.iter().map(|(_, measured)| (measured.records_since, measured.check(period)));
        let checked = earliest_first.min_by_key(|(since, checked)| (checked.is_err(), *since));
        checked.map_or(Ok(()), |(_, checked)| checked)?;
        if let Some(by) = request.by {
            regions.iter().map(|(_, measured)| by.check(measured)).reduce(Result::or).transpose()?;
        }
        let total_has_children = request.filter.version == 0;
        let groups_have_children = total_has_children && request.by != Some(&Grouping::Version);
        let (mut all, mut named) = (Vec::new(), HashMap::<Cow<'_, str>, Vec<Member<'_>>>::new());
        for &(region, measured) in regions {
            for (at, series, counts) in measured.cells(indicator, period, request.detail()) {
                let member = |is_own| Member { slot: period.span().slot(at), counts, is_own };
                let own = Some(series.as_ref()).filter(|own| request.covers(own));
                let root = at_root(series.as_ref())
                    .filter(|root| counts.spending.usage.cost_microusd > 0 && request.covers(root));
                all.extend(own.or(root).map(|_| member(own.is_some())));
                let Some(by) = request.by else { continue };
                let own = own.map(|own| by.label(region, own));
                let root = root.filter(|_| groups_have_children).map(|root| by.label(region, root));
                if let Some(name) = root.filter(|name| Some(name) != own.as_ref()) {
                    named.entry(name).or_default().push(member(false));
                }
                if let Some(name) = own {
                    named.entry(name).or_default().push(member(true));
                }
            }
        }
        let mut named: Vec<_> = named.into_iter().collect();
        named.sort_by_cached_key(|(name, members)| {
            let amount = |amount: fn(&Counts) -> u64| own(members).map(amount).fold(0, u64::saturating_add);
            let cost = amount(|counts| counts.spending.usage.cost_microusd);
            (Reverse((cost, amount(|counts| counts.good + counts.bad))), name.clone())
        });
        let count = named.len();
        let page = named.into_iter().take(request.page.end).skip(request.page.start);
        let groups: Vec<_> = page
            .map(|(name, members)| Group::new(name.into_owned(), request, members, groups_have_children))
            .collect();
        let labels: BTreeSet<&String> = regions.iter().flat_map(|(_, measured)| &measured.labels).collect();
        Ok(Self {
            indicator: indicator.name().into(),
            window: period.name(),
            period: Some(period.bounds()),
            slot_seconds: period.slot_seconds(),
            objective: request.objective.map(Target::new),
            total: Group::new(String::new(), request, all, total_has_children),
            groups_omitted: count - groups.len(),
            next_offset: Some(request.page.end).filter(|next| *next < count),
            groups,
            labels: labels.into_iter().cloned().collect(),
            nodes_missing: Vec::new(),
            missing_regions: Vec::new(),
        })
    }
}

fn own<'a>(members: &[Member<'a>]) -> impl Iterator<Item = &'a Counts> {
    members.iter().filter(|member| member.is_own).map(|member| member.counts)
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
    fn new(name: String, request: &Request<'_>, mut members: Vec<Member<'_>>, has_children: bool) -> Self {
        let Request { objective, period, has_points, .. } = *request;
        let whole = sum(own(&members));
        let figures = |members: &[Member<'_>], counts: &Counts, spent_so_far: f64| {
            let costs = members.iter().map(|member| member.counts.spending.usage.cost_microusd);
            Figures {
                budget_left: objective.and_then(|objective| budget_left(objective, spent_so_far, &whole)),
                cost_with_children_microusd: has_children.then(|| costs.fold(0, u64::saturating_add)),
                ..Figures::new(counts, objective)
            }
        };
        let spent = |counts: &Counts| objective.map_or(0.0, |objective| spent(objective, counts));
        members.sort_unstable_by_key(|member| member.slot);
        let (mut rest, mut spent_so_far) = (&members[..], 0.0);
        let point = |slot: u64| {
            let within;
            (within, rest) = rest.split_at(rest.partition_point(|member| member.slot <= slot));
            let counts = sum(own(within));
            spent_so_far += spent(&counts);
            Point {
                at: period.span().begin(slot).to_string(),
                figures: figures(within, &counts, spent_so_far),
            }
        };
        let points = if has_points { period.points().map(point).collect() } else { Vec::new() };
        Self {
            name,
            figures: figures(&members, &whole, spent(&whole)),
            histogram: DurationBucket::all(&whole),
            points,
        }
    }
}

impl Figures {
    fn new(counts: &Counts, objective: Option<&Objective>) -> Self {
        let misses = objective.map(|objective| missed(objective, counts));
        let [p50, p95, p99] = percentiles(counts);
        Self {
            n: misses.map_or(counts.good, |misses| misses.total),
            failed: counts.bad,
            p50,
            p95,
            p99,
            mean: mean_millis(counts),
            max: max_millis(counts),
            missed: misses.map(|misses| misses.missed),
            budget_left: None,
            burn: objective.and_then(|objective| burn(objective, counts)),
            cost: counts.spending.into(),
            cost_with_children_microusd: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Indicator, Sample, Window, report,
        testing::{self, NOW, ago, cell, measured, objective},
    };

    const AGENTS: SeriesRef<'static> = SeriesRef::new(Indicator::AgentResponse);

    fn request<'a>(filter: SeriesRef<'a>, by: Option<&'a Grouping>) -> Request<'a> {
        let period = Window::FiveMinutes.period(NOW);
        Request { filter, objective: None, by, period, page: 0..50, has_points: true }
    }

    #[test]
    fn a_trend_has_percentiles_budget_and_cost_by_slot_and_group() {
        let region = |age, workflow, late: u64| {
            let cells = ["a", "b"].map(|tenant| {
                let series = SeriesRef { tenant, workflow, role: "auditor", ..AGENTS };
                [
                    (20 - late, Sample::duration(1_000)),
                    (late, Sample::duration(40_000_000)),
                    (1, testing::spent(1 + late)),
                ]
                .map(|(count, sample)| cell(series, ago(age), count, sample))
            });
            measured(cells.as_flattened())
        };
        let (eu, us, audit) = (region(180, "quick", 0), region(60, "slow", 4), objective("audit"));
        let trend = |by| {
            let request = Request {
                objective: Some(&audit),
                ..request(SeriesRef { tenant: "a", ..AGENTS }, Some(&by))
            };
            Trend::new(&request, &[("eu", &eu), ("us", &us)]).unwrap()
        };

        let Trend { total, groups, .. } = trend(Grouping::Workflow);
        let counted = total.points.iter().map(|point| (point.figures.n, point.figures.cost.cost_microusd));
        assert_eq!(counted.collect::<Vec<_>>(), [(0, 0), (0, 0), (20, 1), (0, 0), (20, 5), (0, 0)]);
        let round = |number: Option<f64>| number.unwrap().round();
        // 2 of 40 may miss the target, and 4 did.
        assert_eq!(
            total.points.iter().map(|point| round(point.figures.budget_left)).collect::<Vec<_>>(),
            [1., 1., 1., 1., -1., -1.]
        );
        let slow = &total.points[4].figures;
        assert_eq!((round(slow.p50), round(slow.p95.map(|ms| ms / 1e3)), round(slow.burn)), (1.0, 40.0, 4.0));
        let buckets: Vec<_> = total.histogram.iter().map(|bucket| (bucket.up_to_ms, bucket.n)).collect();
        assert_eq!((buckets.len(), buckets[0], buckets[16]), (17, (1.0, 36), (65_536.0, 4)));
        let misses =
            |groups: Vec<Group>| groups.into_iter().map(|group| (group.name, group.figures.missed.unwrap()));
        assert!(misses(groups).eq([("slow".into(), 4), ("quick".into(), 0)]));
        assert!(misses(trend(Grouping::Region).groups).eq([("us".into(), 4), ("eu".into(), 0)]));
    }

    #[test]
    fn report_series_and_history_agree_on_a_ratio() {
        let (series, success) = (SeriesRef::new(Indicator::Recovery), objective("recovery, success"));
        let measured = measured(&[
            cell(series, ago(86_400 * 12), 24, Sample::duration(5)),
            cell(series, NOW, 6, Sample::outcome(false)),
        ]);
        let period = success.window.period(NOW);
        let outcome = report::evaluate(&success, None, &measured, NOW);
        let request = Request { objective: Some(&success), period, ..request(series, None) };
        let figures = Trend::new(&request, &[("0", &measured)]).unwrap().total.figures;
        let (points, _) = report::history(&success, period, &measured);
        assert_eq!((outcome.n, figures.n, points.iter().map(|point| point.n).sum::<u64>()), (30, 30, 30));
        assert_eq!([figures.budget_left, points[30].budget_left], [outcome.budget_left; 2]);
    }

    #[test]
    fn a_root_has_the_cost_of_its_children_and_totals_count_each_call_once() {
        let calls = [("report", "", 1), ("report", "report", 20), ("ask", "report", 300), ("ask", "", 4_000)];
        let measured = measured(&calls.map(|(workflow, root_workflow, cost)| {
            cell(SeriesRef { workflow, root_workflow, version: 1, ..AGENTS }, NOW, 1, testing::spent(cost))
        }));
        let costs = |filter, by: Grouping| -> Vec<_> {
            let Trend { total, groups, .. } =
                Trend::new(&request(filter, Some(&by)), &[("0", &measured)]).unwrap();
            let groups = std::iter::once(total).chain(groups).map(|group| group.figures);
            groups.map(|figures| (figures.cost.cost_microusd, figures.cost_with_children_microusd)).collect()
        };
        assert_eq!(
            costs(AGENTS, Grouping::Workflow),
            [(4_321, Some(4_321)), (4_300, Some(4_300)), (21, Some(321))]
        );
        assert_eq!(costs(AGENTS, Grouping::RootWorkflow)[1..], [(4_000, Some(4_000)), (321, Some(321))]);
        assert_eq!(
            costs(SeriesRef { workflow: "report", ..AGENTS }, Grouping::Version),
            [(21, Some(321)), (21, None)]
        );
    }

    #[test]
    fn a_trend_lists_the_labels_of_all_regions() {
        let [eu, us] = [["team", "plan"], ["team", "user"]].map(|labels| {
            let mut region = measured(&[]);
            region.labels = labels.map(str::to_owned).to_vec();
            region
        });
        let trend = Trend::new(&request(AGENTS, None), &[("eu", &eu), ("us", &us)]).unwrap();
        assert_eq!(trend.labels, ["plan", "team", "user"]);
    }

    #[test]
    fn groups_are_paged_and_an_unknown_label_is_refused() {
        let labels = ["a", "b", "c"].map(|team| [("team".to_owned(), team.to_owned())]);
        let measured = measured(
            &labels.each_ref().map(|labels| cell(SeriesRef { labels, ..AGENTS }, NOW, 1, testing::spent(1))),
        );
        let trend = |name: &str, page| {
            let by = Grouping::Label(name.to_owned());
            Trend::new(
                &Request { page, has_points: false, ..request(AGENTS, Some(&by)) },
                &[("0", &measured)],
            )
        };
        let Trend { total, groups, groups_omitted, next_offset, .. } = trend("team", 1..2).unwrap();
        assert_eq!((&*groups[0].name, groups_omitted, next_offset), ("b", 2, Some(2)));
        assert_eq!((total.points.len(), total.figures.cost.calls), (0, 3));
        assert_eq!(trend("team", 2..3).unwrap().next_offset, None);
        assert!(trend("teem", 0..1).unwrap_err().to_string().contains("sla.labels"));
    }
}
