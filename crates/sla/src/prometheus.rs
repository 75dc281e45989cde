//! Metrics and rules for Prometheus: histograms with a bucket edge at every target, and alerts on thresholds
//! and burn rates.
//!
//! Every node counts all sessions of its cluster, so metrics about sessions are aggregated over nodes with
//! `max`, not `sum`. Source of the rules: Google, The Site Reliability Workbook, chapter 5, "Multiwindow,
//! Multi-Burn-Rate Alerts".

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use prometheus_client::metrics::MetricType::{Counter, Histogram};

use crate::{
    Indicator, Kind, Objective, Scope, Series, Statistic,
    alert::{self, BURN_RATES, Condition, Gauge, Metric, Rule},
    metrics::{Snapshot, Value},
    report::samples_needed,
};

/// Bucket edges besides the targets, in seconds.
const EDGES: [f64; 15] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0];

/// The bucket edges, in microseconds. They include every target of an objective and every limit of a rule.
#[must_use]
pub fn edges(objectives: &[Objective], alerts: &[Rule]) -> Vec<u64> {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "positive, and a duration")]
    let whole = |micros: f64| micros as u64;
    let limits = alerts.iter().filter_map(|rule| match &rule.condition {
        Condition::Threshold { metric: Metric::Statistic(of), .. } => Some(of),
        _ => None,
    });
    let targets = objectives.iter().chain(limits).filter(|of| of.statistic != Statistic::Ratio);
    let edges: BTreeSet<u64> = EDGES
        .iter()
        .map(|seconds| whole(seconds * 1e6))
        .chain(targets.map(|objective| whole(objective.target)))
        .collect();
    edges.into_iter().collect()
}

/// The counts of a series since the process started.
#[derive(Debug, Clone, Default)]
pub(crate) struct Totals {
    pub(crate) good: u64,
    pub(crate) bad: u64,
    sum: u64,
    /// The count of each bucket, and of durations beyond the last edge.
    buckets: Vec<u64>,
}

impl Totals {
    pub(crate) fn record_duration(&mut self, micros: u64, edges: &[u64]) {
        self.good += 1;
        self.sum = self.sum.saturating_add(micros);
        self.buckets.resize(edges.len() + 1, 0);
        self.buckets[edges.partition_point(|edge| *edge < micros)] += 1;
    }

    /// Adds the counts of another series with the same bucket edges.
    pub(crate) fn add(&mut self, other: &Self) {
        self.good += other.good;
        self.bad += other.bad;
        self.sum = self.sum.saturating_add(other.sum);
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        for (ours, theirs) in self.buckets.iter_mut().zip(&other.buckets) {
            *ours += theirs;
        }
    }

    /// The durations as a histogram in seconds.
    pub(crate) fn histogram(&self, edges: &[u64]) -> Value {
        let bounds = edges.iter().copied().map(seconds).chain([f64::INFINITY]);
        let mut buckets: Vec<(f64, u64)> =
            bounds.zip(self.buckets.iter().copied().chain(std::iter::repeat(0))).collect();
        // A success that was recorded without a duration counts in the last bucket.
        buckets[edges.len()].1 += self.good.saturating_sub(self.buckets.iter().sum());
        Value::Histogram { sum: seconds(self.sum), buckets }
    }

    pub(crate) fn record_outcome(&mut self, success: bool) {
        if success {
            self.good += 1;
        } else {
            self.bad += 1;
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "durations below 2^53 microseconds")]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Quotes a text, for YAML and PromQL alike.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// The value of a label that is left out when it is empty.
pub(crate) fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// The help of a metric, with advice on how to aggregate it.
pub(crate) fn help(measured: &str, scope: Scope) -> String {
    let advice = match scope {
        Scope::Replicas => "every node counts all sessions: aggregate nodes with max, not sum",
        Scope::Node => "measured by this node",
    };
    format!("{measured}; {advice}")
}

/// Adds a metric for each indicator.
pub(crate) fn indicators(
    snapshot: &mut Snapshot,
    all: &BTreeMap<Series, Totals>,
    edges: &[u64],
    region: &str,
) {
    for indicator in Indicator::ALL {
        let (name, help) =
            (format!("orchestra_{}", indicator.name()), help(indicator.help(), indicator.scope()));
        let mut series = all.iter().filter(|(series, _)| series.indicator == indicator).peekable();
        let is_measured = series.peek().is_some();
        if indicator.kind() == Kind::Ratio {
            let labels = ["region", "tenant", "workflow", "role", "provider", "node", "outcome"];
            let samples =
                series.flat_map(|(Series { tenant, workflow, role, provider, node, .. }, totals)| {
                    [("good", totals.good), ("bad", totals.bad)].map(|(outcome, count)| {
                        ([region, tenant, workflow, role, provider, node, outcome].map(unless_empty), count)
                    })
                });
            snapshot.family(Counter, &name, &help, labels, is_measured.then_some(samples));
        } else {
            let labels = ["region", "tenant", "workflow", "role", "provider", "node"];
            let samples = series.map(|(Series { tenant, workflow, role, provider, node, .. }, totals)| {
                ([region, tenant, workflow, role, provider, node].map(unless_empty), totals.histogram(edges))
            });
            snapshot.family(
                Histogram,
                &format!("{name}_seconds"),
                &help,
                labels,
                is_measured.then_some(samples),
            );
        }
    }
}

/// Adds the counters of failures, which are a separate metric family from the durations.
pub(crate) fn failures(snapshot: &mut Snapshot, all: &BTreeMap<Series, Totals>, region: &str) {
    let labels = ["region", "indicator", "tenant", "workflow", "role", "provider"];
    let timed = all.iter().filter(|(series, _)| series.indicator.kind() == Kind::Durations);
    let samples = timed.map(|(series, totals)| {
        let Series { indicator, tenant, workflow, role, provider, .. } = series.clone();
        let indicator = indicator.name().to_owned();
        let texts =
            [unless_empty(region), Some(indicator), Some(tenant), Some(workflow), Some(role), Some(provider)];
        (texts, totals.bad)
    });
    let help = "Failures of the indicators that measure durations, which their histograms leave out";
    snapshot.family(Counter, "orchestra_failures", help, labels, Some(samples));
}

/// A Prometheus rule file for objectives and thresholds.
///
/// It records the share that misses each target by window, and has burn-rate alerts and one alert per
/// threshold. Objectives without a budget (means) are left out.
#[must_use]
pub fn rules(objectives: &[Objective], alerts: &[Rule]) -> String {
    let burns = alerts.iter().find(|rule| matches!(rule.condition, Condition::Burn { .. }));
    let burn_runbook_url = burns.and_then(|rule| rule.runbook_url.as_deref());
    let mut text = String::from("groups:\n");
    thresholds(&mut text, alerts);
    for objective in objectives {
        if objective.budget().is_none() {
            continue;
        }
        let _ = write!(text, "  - name: {}\n    rules:\n", quoted(&format!("orchestra: {}", objective.name)));
        let windows: BTreeSet<&str> =
            BURN_RATES.iter().flat_map(|(long, short, ..)| [long.name(), short.name()]).collect();
        let label = format!("        labels: {{objective: {}}}\n", quoted(&objective.name));
        for window in windows {
            let _ = write!(
                text,
                "      - record: orchestra:missed:share_{window}\n        expr: {}\n{label}",
                quoted(&missed(objective, window)),
            );
        }
        let runbook = runbook_annotation(burn_runbook_url);
        for (long, short, factor, severity) in BURN_RATES {
            let (long, short, severity) = (long.name(), short.name(), severity.name());
            let Some(threshold) = alert::burn_limit(objective, factor) else { continue };
            if threshold >= 1.0 {
                continue;
            }
            let share = |window: &str| {
                format!(
                    "orchestra:missed:share_{window}{{objective={}}} > {threshold}",
                    quoted(&objective.name)
                )
            };
            // A single measurement must not make the difference.
            let enough = format!("{} >= {}", count(objective, long), samples_needed(objective));
            let expr = format!("({} and {}) and on() ({enough})", share(long), share(short));
            let summary =
                format!("{}: error budget burn rate above {factor} over {long} and {short}", objective.name);
            let _ = write!(
                text,
                "      - alert: OrchestraBudgetBurns\n        expr: {}\n        labels: {{objective: {}, severity: \
                 {severity}, window: {long}}}\n        annotations: {{summary: {}{runbook}}}\n",
                quoted(&expr),
                quoted(&objective.name),
                quoted(&summary),
            );
        }
    }
    text
}

/// Writes one alert per threshold, for gauges and measurements alike.
fn thresholds(text: &mut String, alerts: &[Rule]) {
    let mut has_group = false;
    for rule in alerts {
        let Condition::Threshold { metric, above, limit, over } = &rule.condition else { continue };
        if !has_group {
            text.push_str("  - name: \"orchestra: thresholds\"\n    rules:\n");
            has_group = true;
        }
        let window = over.name();
        let comparator = if *above { '>' } else { '<' };
        let expr = match metric {
            Metric::Statistic(of) if of.statistic == Statistic::Mean => {
                let sum = aggregated(of, "_seconds_sum", "", window, "rate");
                let count = aggregated(of, "_seconds_count", "", window, "rate");
                format!("{sum} / {count} > {}", limit / 1e6)
            }
            // The limit is the edge of a bucket, so the percentile is compared without an estimate.
            Metric::Statistic(of) => {
                let allowed = of.budget().map_or(0.0, |budget| (budget * 1e6).round() / 1e6);
                let least = samples_needed(of).max(alert::SAMPLES_MIN);
                format!("({} > {allowed}) and on() ({} >= {least})", missed(of, window), count(of, window))
            }
            Metric::Failed(of) => {
                let all = format!("{} >= {}", all(of, window), alert::SAMPLES_MIN);
                format!("({} {comparator} {limit}) and on() ({all})", missed(of, window))
            }
            Metric::Count(of) => format!("{} {comparator} {limit}", all(of, window)),
            // No exported series has these, so the rule follows the cluster's own alert, from when that is pending.
            Metric::Max(_) | Metric::SessionCost(_) | Metric::SessionTokens(_) => {
                format!("max(orchestra_alert{{rule={}}}) > 0", quoted(&rule.name))
            }
            Metric::FallbackRate => {
                let of = |indicator: Indicator, function| {
                    let name = indicator.name();
                    over_nodes(indicator, &format!("{function}(orchestra_{name}_seconds_count[{window}])"))
                };
                let answers = of(Indicator::AgentResponse, "increase");
                format!(
                    "({} / {} {comparator} {limit}) and on() ({answers} >= {})",
                    of(Indicator::ProviderFallback, "rate"),
                    of(Indicator::AgentResponse, "rate"),
                    alert::SAMPLES_MIN
                )
            }
            Metric::Gauge(gauge) => format!("{} {comparator} {limit}", gauge_over_nodes(*gauge)),
        };
        let hold = if rule.hold_ms > 0 {
            format!("        for: {}s\n", rule.hold_ms / 1_000)
        } else {
            String::new()
        };
        let action = if rule.action.is_empty() {
            String::new()
        } else {
            format!(", action: {}", quoted(&rule.action))
        };
        let _ = write!(
            text,
            "      - alert: OrchestraThreshold\n        expr: {}\n{hold}        labels: {{rule: {}, severity: \
             {}{action}}}\n        annotations: {{summary: {}{}}}\n",
            quoted(&expr),
            quoted(&rule.name),
            rule.severity.name(),
            quoted(&format!("{}: {}", rule.name, rule.text)),
            runbook_annotation(rule.runbook_url.as_deref()),
        );
    }
}

/// What follows the summary among the annotations of an alert.
fn runbook_annotation(url: Option<&str>) -> String {
    url.map(|url| format!(", runbook_url: {}", quoted(url))).unwrap_or_default()
}

fn gauge_over_nodes(gauge: Gauge) -> String {
    let over = if gauge.is_sum() { "sum" } else { "max" };
    format!("{over}(orchestra_{})", gauge.name())
}

/// The number of measurements in a window, including failures.
fn all(objective: &Objective, window: &str) -> String {
    if objective.indicator.kind() == Kind::Ratio {
        return aggregated(objective, "_total", "", window, "increase");
    }
    let of = format!("indicator={}", quoted(objective.indicator.name()));
    let bad = over_nodes(
        objective.indicator,
        &format!("increase(orchestra_failures_total{}[{window}])", selector(objective, &of)),
    );
    let good = aggregated(objective, "_seconds_count", "", window, "increase");
    format!("(({good} or vector(0)) + ({bad} or vector(0)))")
}

fn selector(objective: &Objective, more: &str) -> String {
    let labels = [
        ("tenant", &objective.tenant),
        ("workflow", &objective.workflow),
        ("role", &objective.role),
        ("provider", &objective.provider),
    ];
    let given = labels.into_iter().filter(|(_, value)| !value.is_empty());
    let given = given.map(|(label, value)| format!("{label}={}", quoted(value)));
    let all: Vec<String> = given.chain((!more.is_empty()).then(|| more.to_owned())).collect();
    format!("{{{}}}", all.join(","))
}

/// Aggregates nodes: the maximum in a region if every replica counts, the sum if every node measures its own.
/// Regions are summed.
fn over_nodes(indicator: Indicator, per_series: &str) -> String {
    match indicator.scope() {
        Scope::Replicas => format!("sum(max by (region) (sum by (region, instance) ({per_series})))"),
        Scope::Node => format!("sum({per_series})"),
    }
}

/// The rate or increase of a metric of the indicator, over all nodes.
fn aggregated(objective: &Objective, what: &str, more: &str, window: &str, function: &str) -> String {
    let name = objective.indicator.name();
    over_nodes(
        objective.indicator,
        &format!("{function}(orchestra_{name}{what}{}[{window}])", selector(objective, more)),
    )
}

/// The number of measurements that an objective covers in a window. Failures have no duration, but are part of a
/// share.
fn count(objective: &Objective, window: &str) -> String {
    match objective.statistic {
        Statistic::Ratio => all(objective, window),
        _ => aggregated(objective, "_seconds_count", "", window, "increase"),
    }
}

/// The share that missed the target in a window.
fn missed(objective: &Objective, window: &str) -> String {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "positive, and a duration")]
    let le = format!("le=\"{:?}\"", seconds(objective.target as u64));
    match (objective.statistic, objective.indicator.kind()) {
        (Statistic::Ratio, Kind::Ratio) => format!(
            "{} / {}",
            aggregated(objective, "_total", "outcome=\"bad\"", window, "rate"),
            aggregated(objective, "_total", "", window, "rate")
        ),
        (Statistic::Ratio, Kind::Durations) => {
            let of = format!("indicator={}", quoted(objective.indicator.name()));
            let bad = over_nodes(
                objective.indicator,
                &format!("rate(orchestra_failures_total{}[{window}])", selector(objective, &of)),
            );
            let good = aggregated(objective, "_seconds_count", "", window, "rate");
            format!("{bad} / ({bad} + {good})")
        }
        _ => format!(
            "1 - {} / {}",
            aggregated(objective, "_seconds_bucket", &le, window, "rate"),
            aggregated(objective, "_seconds_count", "", window, "rate")
        ),
    }
}

#[cfg(test)]
mod tests {
    use ids::Timestamp;

    use super::*;
    use crate::{Labels, Recorder, built_in};

    #[test]
    fn every_target_is_a_bucket_edge() {
        let objectives = built_in(3);
        let recorder = Recorder::with_edges(edges(&objectives, &alert::built_in()));
        let labels = Labels { role: "auditor", provider: "a \"b\"", ..Labels::default() };
        let at = Timestamp(0);
        for micros in [29_999_999, 30_000_000, 30_000_001] {
            recorder.record_duration(Indicator::AgentResponse, labels, at, micros);
        }
        recorder.record_outcome(Indicator::AgentResponse, labels, at, false);
        recorder.record_outcome(Indicator::Uptime, Labels { node: "7", ..Labels::default() }, at, true);
        let text = Snapshot::text(|snapshot| recorder.collect(snapshot, true));
        let recorder = recorder.in_region("7");
        for of in Snapshot::text(|snapshot| recorder.collect(snapshot, true))
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            assert!(of.contains("region=\"7\""), "{of}");
        }
        let has = |line: &str| assert!(text.lines().any(|of| of == line), "{line} is not in\n{text}");
        has(r#"orchestra_agent_response_seconds_bucket{le="30.0",role="auditor",provider="a \"b\""} 2"#);
        has(r#"orchestra_agent_response_seconds_bucket{le="60.0",role="auditor",provider="a \"b\""} 3"#);
        has(r#"orchestra_agent_response_seconds_count{role="auditor",provider="a \"b\""} 3"#);
        has(
            r#"orchestra_failures_total{indicator="agent_response",tenant="",workflow="",role="auditor",provider="a \"b\""} 1"#,
        );
        has(r#"orchestra_uptime_total{node="7",outcome="good"} 1"#);
        for objective in objectives.iter().filter(|objective| objective.statistic != Statistic::Ratio) {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a test")]
            let le = format!("le=\"{:?}\"", seconds(objective.target as u64));
            assert!(text.contains(&le), "{le}");
        }
    }

    #[test]
    fn buckets_are_spelled_as_rules_select_them() {
        let edges: Vec<u64> = (1..1_000).chain((1..5_000).map(|step| step * 1_001)).collect();
        let recorder = Recorder::with_edges(edges.clone());
        recorder.record_duration(Indicator::ApiLatency, Labels::default(), Timestamp(0), 1);
        let text = Snapshot::text(|snapshot| recorder.collect(snapshot, true));
        let bounds: BTreeSet<&str> = text.split("{le=\"").filter_map(|rest| rest.split('"').next()).collect();
        assert!(bounds.contains("5e-5") && bounds.contains("+Inf"));
        for edge in edges {
            assert!(bounds.contains(format!("{:?}", seconds(edge)).as_str()), "{edge}");
        }
    }
}
