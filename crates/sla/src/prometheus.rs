//! Rules for Prometheus, on thresholds and burn rates, and the bucket edges that they need.
//!
//! Nodes that have every shard count the same sessions, so those are aggregated with `max`. In a cluster whose nodes
//! have different shards, each counts the shards that it leads, and says so with the label [`LEADER`]. So the sum of
//! the maxima by that label is right for both.
//!
//! Source of the rules: Google, The Site Reliability Workbook, chapter 5, "Multiwindow, Multi-Burn-Rate Alerts".

use std::{collections::BTreeSet, fmt::Write as _};

use machine::ledger::Indicator;

use crate::{
    Kind, Objective, Statistic,
    alert::{self, BURN_RATES, Condition, Gauge, Metric, Rule},
    report::samples_needed,
};

/// The label with which a node names itself if it counts only the shards that it leads.
pub const LEADER: &str = "leader";

/// The recorded share of the last two minutes in which a region could not advance sessions.
const DOWNTIME: &str = "orchestra:downtime:share";

/// Bucket edges besides the targets, in seconds.
const EDGES: [f64; 15] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0];

/// The bucket edges, in microseconds. They include every target of an objective and every limit of a rule.
pub(crate) fn edges(objectives: &[Objective], alerts: &[Rule]) -> Vec<u64> {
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

#[allow(clippy::cast_precision_loss, reason = "durations below 2^53 microseconds")]
pub(crate) fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

/// Quotes a text, for YAML and PromQL alike.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// Which nodes measure a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Every replica or only the leader, because it comes from the log.
    Replicas,
    /// Only one node.
    Node,
    /// Every node, from what it sees of the others.
    Cluster,
}

impl Scope {
    /// The help of a metric, with advice on how to aggregate it.
    pub(crate) fn help(self, measured: &str) -> String {
        let advice = match self {
            Self::Replicas => "aggregate nodes with max by `leader`, and add up the maxima",
            Self::Node => "measured by this node",
            Self::Cluster => "as this node sees it: take the node with the highest share of good ones",
        };
        format!("{measured}; {advice}")
    }
}

pub(crate) fn scope(indicator: Indicator) -> Scope {
    match indicator {
        Indicator::Uptime => Scope::Cluster,
        Indicator::ApiLatency
        | Indicator::NodeAvailability
        | Indicator::DataPersistence
        | Indicator::CacheHit
        | Indicator::RecoveryPoint => Scope::Node,
        _ => Scope::Replicas,
    }
}

/// A Prometheus rule file for objectives and thresholds.
///
/// It records the share that misses each target by window, and has burn-rate alerts and one alert per
/// threshold. Objectives without a budget (means) have only the thresholds of [`alert::burn_rate_rules`].
#[must_use]
pub fn rules(objectives: &[Objective], alerts: &[Rule]) -> String {
    let burns = alerts.iter().find(|rule| matches!(rule.condition, Condition::Burn { .. }));
    let burn_runbook_url = burns.and_then(|rule| rule.runbook_url.as_deref());
    let mut text = String::from("groups:\n");
    downtime(&mut text);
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

/// Writes the rule that records [`DOWNTIME`].
///
/// A node that is cut off sees an outage that the clients of the others do not, so the node that sees least counts.
/// While no node answers a scrape, every region that was seen within a day counts as down.
fn downtime(text: &mut String) {
    let rate = |labels: &str| format!("sum by (region, instance) (rate(orchestra_uptime_total{labels}[2m]))");
    let expr = format!(
        "(group by (region) (last_over_time(orchestra_uptime_total[1d])) unless on() orchestra_uptime_total) \
         or min by (region) ({} / ({} > 0))",
        rate("{outcome=\"bad\"}"),
        rate(""),
    );
    let _ = write!(
        text,
        "  - name: \"orchestra: downtime\"\n    rules:\n      - record: {DOWNTIME}\n        expr: {}\n",
        quoted(&expr)
    );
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
    if Kind::from(objective.indicator) == Kind::Ratio {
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
    let region = objective.region.map(|region| region.to_string()).unwrap_or_default();
    let labels = [
        ("region", &region),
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

/// Aggregates nodes: the maximum of those that count the same, and the sum of all others. Regions are summed.
fn over_nodes(indicator: Indicator, per_series: &str) -> String {
    match scope(indicator) {
        Scope::Replicas => {
            format!("sum(max by (region, {LEADER}) (sum by (region, instance, {LEADER}) ({per_series})))")
        }
        Scope::Cluster => format!("sum(max by (region) (sum by (region, instance) ({per_series})))"),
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

/// Selects the bucket with this bound. Prometheus 2 stores a bound as nodes spell it, and Prometheus 3 as Go does,
/// which differs below 0.1 ms and from 11.6 days on.
fn bucket(bound: f64) -> String {
    let scientific = format!("{bound:e}");
    let parts =
        scientific.split_once('e').and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?)));
    match parts {
        Some((digits, power)) if !(-4..6).contains(&power) => {
            format!("le=~\"{bound:?}|{digits}e{power:+03}\"").replace('+', "[+]")
        }
        _ => format!("le=\"{bound:?}\""),
    }
}

/// The share that missed the target in a window.
fn missed(objective: &Objective, window: &str) -> String {
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "positive, and a duration")]
    let le = bucket(seconds(objective.target as u64));
    match (objective.statistic, Kind::from(objective.indicator)) {
        _ if objective.indicator == Indicator::Uptime => {
            format!("avg(avg_over_time({DOWNTIME}{}[{window}]))", selector(objective, ""))
        }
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
    use super::*;

    #[test]
    fn a_bucket_is_selected_in_the_spellings_of_both_releases_of_prometheus() {
        assert_eq!([0.0001, 60.0].map(bucket), [r#"le="0.0001""#, r#"le="60.0""#]);
        assert_eq!(bucket(0.000_05), r#"le=~"5e-5|5e-05""#);
        assert_eq!(bucket(1_209_600.0), r#"le=~"1209600.0|1.2096e[+]06""#);
    }
}
