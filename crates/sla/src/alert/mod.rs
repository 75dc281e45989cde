//! Alert rules.
//!
//! A rule is written `metric comparator value [over window] [for duration]`:
//!
//! - **metric**: a statistic of an indicator, such as `api_latency.p95`, `task_duration.mean`,
//!   `recovery.count`, `session_completion.failed` (the share of failures) or `uptime.ratio` (the share of
//!   successes), optionally limited by labels, as in `agent_response{role=auditor,provider=a}.p95`;
//!   `session_completion.max`, the longest duration; `session_cost_usd.mean` or `session_tokens.mean`, with the same
//!   labels; `fallback_rate`, the share of agents' answers that came after a fallback to another provider; or a
//!   [`Gauge`].
//! - **comparator**: `>` or `<`.
//! - **value**: a duration (`500ms`, `5s`, `5m`, `1h`), a share (`5%` or `0.05`), or a number.
//! - **window**: the period over which indicators are measured, 5m by default. Made of whole slots ([`Window`]).
//! - **duration**: how long the condition must hold before the alert fires. By default, it fires at once.
//!
//! In addition, every objective has rules on the burn rate of its error budget ([`BURN_RATES`]).

mod gauge;
mod parse;
mod runbook;

use std::sync::Arc;

use ids::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::{
    gauge::{Gauge, Gauges},
    parse::{RuleConfig, parse},
    runbook::link_runbooks,
};
use crate::{
    Cell, Indicator, Objective, Statistic, Window,
    report::{Measured, samples_needed, share_missed, value_of},
};

/// The built-in rules.
const BUILT_IN: &str = include_str!("built_in.toml");

/// Number of measurements that a share or a percentile needs to be meaningful.
pub(crate) const SAMPLES_MIN: u64 = 20;

/// Rules on burn rates: long window, short window, how many times faster than allowed, and severity.
///
/// Source: Google, The Site Reliability Workbook, chapter 5, "Multiwindow, Multi-Burn-Rate Alerts".
pub const BURN_RATES: [(Window, Window, f64, Severity); 3] = [
    (Window::Hour, Window::FiveMinutes, 14.4, Severity::Critical),
    (Window::SixHours, Window::HalfHour, 6.0, Severity::Critical),
    (Window::ThreeDays, Window::SixHours, 1.0, Severity::Warning),
];

/// How severe an alert is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Needs attention soon.
    Warning,
    /// Needs attention immediately.
    Critical,
}

impl Severity {
    /// The name in configuration and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// An alert rule.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    /// Its name.
    pub name: String,
    /// When it holds.
    pub condition: Condition,
    /// How long the condition must hold before the alert fires, in milliseconds.
    pub hold_ms: u64,
    /// How severe the alert is.
    pub severity: Severity,
    /// Instructions for the recipient of the alert; may be empty.
    pub action: String,
    /// The rule as it was written.
    pub text: String,
    /// The page that says what to do, if there is one. See [`link_runbooks`].
    pub runbook_url: Option<String>,
}

/// The condition of a rule.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// A value is above or below a limit.
    Threshold {
        /// What is measured.
        metric: Metric,
        /// Whether the value must be above the limit; otherwise below.
        above: bool,
        /// The limit: microseconds, a share between 0 and 1, or a number.
        limit: f64,
        /// The window over which it is measured.
        over: Window,
    },
    /// The burn rate of an error budget is too high, over two windows.
    Burn {
        /// The objective with this budget.
        objective: Objective,
        /// The long window.
        long: Window,
        /// The short window.
        short: Window,
        /// How many times faster than allowed.
        factor: f64,
    },
}

/// What a rule measures.
#[derive(Debug, Clone, PartialEq)]
pub enum Metric {
    /// A statistic of an indicator. Its target is the limit of the rule.
    Statistic(Objective),
    /// The number of measurements.
    Count(Objective),
    /// The share of failures.
    Failed(Objective),
    /// The longest duration.
    Max(Objective),
    /// What the selected agents have cost for each session that has ended, in US dollars.
    SessionCost(Objective),
    /// Like [`Metric::SessionCost`], for the tokens that were sent and received.
    SessionTokens(Objective),
    /// The share of agents' answers that came after a fallback to another provider.
    FallbackRate,
    /// A value that nodes report about themselves.
    Gauge(Gauge),
}

/// The unit of a metric.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Duration,
    Share,
    Number,
}

/// The result of evaluating a rule.
#[derive(Debug, Clone, PartialEq)]
pub struct Reading {
    /// Whether it holds.
    pub holds: bool,
    /// The measured value, in human-readable form.
    pub value: String,
}

/// The built-in rules.
#[must_use]
pub fn built_in() -> Vec<Rule> {
    // Cannot fail: a test parses them.
    parse(BUILT_IN).unwrap_or_default()
}

/// The burn-rate rules of these objectives.
#[must_use]
pub fn burn_rate_rules(objectives: &[Objective]) -> Vec<Rule> {
    let of = |objective: &Objective| {
        let rule = |(long, short, factor, severity): (Window, Window, f64, Severity)| {
            // Skip rules that could never fire, because their limit is above 100 %.
            burn_limit(objective, factor).filter(|limit| *limit < 1.0)?;
            Some(Rule {
                name: format!("{}: budget burns {factor} times over {}", objective.name, long.name()),
                text: format!(
                    "burn of {:?} > {factor} over {} and {}",
                    objective.name,
                    long.name(),
                    short.name()
                ),
                condition: Condition::Burn { objective: objective.clone(), long, short, factor },
                hold_ms: 0,
                severity,
                action: String::new(),
                runbook_url: None,
            })
        };
        BURN_RATES.into_iter().filter_map(rule).collect::<Vec<_>>()
    };
    objectives.iter().flat_map(of).collect()
}

/// The share of misses at which the budget is spent this many times faster than allowed.
#[must_use]
pub fn burn_limit(objective: &Objective, factor: f64) -> Option<f64> {
    // Rounded, so that the limit is readable in the exported rules.
    objective.budget().map(|budget| (factor * budget * 1e6).round() / 1e6)
}

impl Metric {
    fn unit(&self) -> Unit {
        match self {
            Self::Statistic(of) if of.statistic != Statistic::Ratio => Unit::Duration,
            Self::Max(_) => Unit::Duration,
            Self::Statistic(_) | Self::Failed(_) | Self::FallbackRate => Unit::Share,
            Self::Gauge(gauge) if gauge.is_share() => Unit::Share,
            Self::Count(_) | Self::SessionCost(_) | Self::SessionTokens(_) | Self::Gauge(_) => Unit::Number,
        }
    }
}

impl Rule {
    /// Evaluates the rule. Returns `None` if there is too little data.
    #[must_use]
    pub fn evaluate(&self, measured: &Measured, gauges: &Gauges, now: Timestamp) -> Option<Reading> {
        match &self.condition {
            Condition::Threshold { metric, above, limit, over } => {
                let value = value(metric, measured, gauges, *over, now)?;
                let holds = if *above { value > *limit } else { value < *limit };
                Some(Reading { holds, value: shown(value, metric.unit()) })
            }
            Condition::Burn { objective, long, short, factor } => {
                let limit = burn_limit(objective, *factor)?;
                let over = |window| measured.for_objective(objective, window, now);
                let of_long = over(*long);
                let (share, n) = share_missed(objective, &of_long)?;
                if n < samples_needed(objective) {
                    return None;
                }
                let recent = share_missed(objective, &over(*short)).map_or(0.0, |(share, _)| share);
                let value = shown(share, Unit::Share);
                Some(Reading {
                    holds: share > limit && recent > limit,
                    value: format!("{value} of {n} missed the target"),
                })
            }
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "counts far below 2^53")]
fn value(metric: &Metric, measured: &Measured, gauges: &Gauges, over: Window, now: Timestamp) -> Option<f64> {
    let cell = |of: &Objective| measured.for_objective(of, over, now);
    let with_enough = |cell: Arc<Cell>, least: u64| (cell.count() >= least).then_some(cell);
    // Usage is counted with the agents, and sessions have neither a role nor a provider.
    let per_session = |used: u64, of: &Objective| {
        let (indicator, role, provider) = (Indicator::SessionCompletion, String::new(), String::new());
        let ended = with_enough(cell(&Objective { indicator, role, provider, ..of.clone() }), 1)?;
        Some(used as f64 / ended.count() as f64)
    };
    match metric {
        Metric::Statistic(of) => {
            let least = match of.statistic {
                Statistic::Mean => 1,
                _ => samples_needed(of).max(SAMPLES_MIN),
            };
            let cell = with_enough(cell(of), least)?;
            value_of(of.statistic, &cell)
        }
        Metric::Count(of) => Some(cell(of).count() as f64),
        Metric::Failed(of) => {
            let cell = with_enough(cell(of), SAMPLES_MIN)?;
            Some(cell.bad as f64 / cell.count() as f64)
        }
        Metric::Max(of) => Cell::max(&cell(of)).map(|micros| micros as f64),
        Metric::SessionCost(of) => {
            per_session(cell(of).usage.cost_microusd, of).map(|microusd| microusd.round() / 1e6)
        }
        Metric::SessionTokens(of) => {
            let usage = cell(of).usage;
            per_session(usage.tokens_in.saturating_add(usage.tokens_out), of).map(f64::round)
        }
        Metric::FallbackRate => {
            let of = |indicator| Arc::new(measured.of(|series| series.indicator == indicator, over, now));
            let answers = with_enough(of(Indicator::AgentResponse), SAMPLES_MIN)?;
            Some(of(Indicator::ProviderFallback).count() as f64 / answers.count() as f64)
        }
        Metric::Gauge(gauge) => gauges.get(*gauge),
    }
}

/// Formats a value with up to three decimals, which is as exact as it was measured, and without trailing zeros.
fn shown(value: f64, unit: Unit) -> String {
    let (number, unit) = match unit {
        Unit::Duration if value < 1e6 => (value / 1e3, " ms"),
        Unit::Duration => (value / 1e6, " s"),
        Unit::Share => (100.0 * value, " %"),
        Unit::Number => return format!("{value}"),
    };
    let digits = format!("{number:.3}");
    format!("{}{unit}", digits.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;
    use crate::{Error, Labels, Level, Recorder, built_in as objectives, merge};

    fn rule(when: &str) -> Result<Rule, Error> {
        let text = format!("[[alerts]]\nname = \"x\"\nwhen = {when:?}\nseverity = \"warning\"\n");
        parse(&text).map(|mut rules| rules.remove(0))
    }

    fn at(seconds: u64) -> Timestamp {
        Timestamp(1_700_000_000_000_000 + seconds * 1_000_000)
    }

    fn measured(recorder: &Recorder) -> Measured {
        let of = |level| merge(vec![recorder.read(level, 0)]);
        Measured::new(of(Level::Minute), of(Level::Hour), of(Level::Day))
    }

    fn holds(when: &str, recorder: &Recorder, gauges: &Gauges) -> Option<bool> {
        rule(when).unwrap().evaluate(&measured(recorder), gauges, at(0)).map(|reading| reading.holds)
    }

    #[test]
    fn built_in_rules_have_the_documented_thresholds() {
        let rules = parse(BUILT_IN).unwrap();
        assert_eq!((rules.len(), rules.clone()), (38, built_in()));
        let of = |name: &str| rules.iter().find(|rule| rule.name == name).unwrap();
        assert_eq!((of("high latency").hold_ms, of("high latency").severity), (300_000, Severity::Warning));
        assert_eq!(of("error spike").severity, Severity::Critical);
        // Where the documentation names no comparator, the plausible one: too few cache hits or workers are
        // bad.
        for (name, above, limit) in [
            ("high latency", true, 500e3),
            ("error spike", true, 0.05),
            ("queue depth", true, 1_000.0),
            ("task error rate", true, 0.05),
            ("task duration", true, 300e6),
            ("worker count", false, 2.0),
            ("Redis memory", true, 0.8),
            ("session initialization", true, 5e6),
            ("cache hit rate", false, 0.6),
            ("memory usage", true, 0.85),
            ("recovery activations", true, 5.0),
            ("agent fallback rate", true, 0.3),
        ] {
            let Condition::Threshold { above: is_above, limit: is, .. } = &of(name).condition else {
                panic!("{name}")
            };
            assert_eq!((*is_above, *is), (above, limit), "{name}");
        }
    }

    #[test]
    fn rules_compare_in_the_right_direction_and_need_enough_data() {
        let (recorder, labels, mut gauges) = (Recorder::default(), Labels::default(), Gauges::default());
        assert_eq!(holds("api_latency.p95 > 1s", &recorder, &gauges), None, "no measurements");
        for ms in 1..=19 {
            recorder.record_duration(Indicator::ApiLatency, labels, at(0), ms * 1_000);
        }
        assert_eq!(holds("api_latency.p95 > 1ms", &recorder, &gauges), None, "too few measurements");
        recorder.record_duration(Indicator::ApiLatency, labels, at(0), 20_000);
        assert_eq!(holds("api_latency.p95 > 18ms", &recorder, &gauges), Some(true));
        assert_eq!(holds("api_latency.p95 > 20ms", &recorder, &gauges), Some(false));
        assert_eq!(holds("api_latency.mean > 10ms", &recorder, &gauges), Some(true));
        assert_eq!(holds("api_latency.count > 19", &recorder, &gauges), Some(true));
        assert_eq!(holds("api_latency.count > 20", &recorder, &gauges), Some(false));
        recorder.record_outcome(Indicator::ApiLatency, labels, at(0), false);
        assert_eq!(holds("api_latency.failed > 4%", &recorder, &gauges), Some(true));
        assert_eq!(holds("api_latency.failed > 0.05", &recorder, &gauges), Some(false));
        assert_eq!(holds("api_latency.ratio < 95.3%", &recorder, &gauges), Some(true));
        assert_eq!(holds("workers < 2", &recorder, &gauges), None);
        gauges.add(Gauge::Workers, 1.0);
        assert_eq!(holds("workers < 2", &recorder, &gauges), Some(true));
        gauges.add(Gauge::Workers, 1.0);
        assert_eq!(holds("workers < 2", &recorder, &gauges), Some(false));
        gauges.add(Gauge::ProcessMemoryShare, 0.5);
        gauges.add(Gauge::ProcessMemoryShare, 0.4);
        assert_eq!(gauges.get(Gauge::ProcessMemoryShare), Some(0.5), "the fullest node counts");
        let mut again = Gauges::default();
        again.add_encoded(&gauges.encode());
        assert_eq!(again, gauges);
    }

    #[test]
    fn the_capacity_alert_fires_at_exactly_80_percent() {
        let capacity = built_in().into_iter().find(|rule| rule.name == "capacity").unwrap();
        for (share, expected) in [(0.79, false), (8.0 / 10.0, true)] {
            let mut gauges = Gauges::default();
            gauges.add(Gauge::CapacityShare, share);
            let reading = capacity.evaluate(&measured(&Recorder::default()), &gauges, at(0));
            assert_eq!(reading.unwrap().holds, expected, "{share}");
        }
    }

    #[test]
    fn metrics_are_selected_by_their_labels() {
        let (recorder, gauges) = (Recorder::default(), Gauges::default());
        for (role, micros) in [("auditor", 90_000), ("executor", 1_000)] {
            for _ in 0..30 {
                let labels = Labels { role, provider: "p", ..Labels::default() };
                recorder.record_duration(Indicator::AgentResponse, labels, at(0), micros);
            }
        }
        let of = |role: &str| format!("agent_response{{role={role},provider=\"p\"}}.p95 > 60ms over 1m");
        assert_eq!(holds(&of("auditor"), &recorder, &gauges), Some(true));
        assert_eq!(holds(&of("executor"), &recorder, &gauges), Some(false));
        assert_eq!(holds("fallback_rate > 30%", &recorder, &gauges), Some(false));
    }

    #[test]
    fn rules_watch_the_usage_of_a_workflow_and_its_longest_session() {
        let (recorder, gauges) = (Recorder::default(), Gauges::default());
        let (memo, other) = (Labels { workflow: "memo", ..Labels::default() }, Labels::default());
        let usage = machine::Usage { tokens_in: 70, tokens_out: 20, cost_microusd: 60_000 };
        recorder.record_usage(Labels { role: "writer", ..memo }, at(0), usage);
        recorder.record_usage(other, at(0), usage);
        recorder.record_duration(Indicator::SessionCompletion, other, at(0), 9_000_000);
        let cost = "session_cost_usd{workflow=memo}.mean > 0.019 over 24h";
        assert_eq!(holds(cost, &recorder, &gauges), None, "no session has ended");
        recorder.record_duration(Indicator::SessionCompletion, memo, at(0), 1_000_000);
        recorder.record_duration(Indicator::SessionCompletion, memo, at(0), 3_000_000);
        recorder.record_outcome(Indicator::SessionCompletion, memo, at(0), false);
        for (when, expected) in [
            (cost, true),
            ("session_cost_usd{workflow=memo}.mean > 0.02", false),
            ("session_tokens{workflow=memo,role=writer}.mean > 29", true),
            ("session_tokens{workflow=memo}.mean < 30", false),
            ("session_completion{workflow=memo}.max > 2900ms", true),
            ("session_completion{workflow=memo}.max > 3100ms", false),
        ] {
            assert_eq!(holds(when, &recorder, &gauges), Some(expected), "{when}");
        }
        let exported = crate::prometheus::rules(&[], &[rule(cost).unwrap()]);
        assert!(exported.contains(r#"max(orchestra_alert{rule=\"x\"}) > 0"#), "{exported}");
    }

    #[test]
    fn burn_rate_alerts_need_both_windows() {
        let objectives = objectives(3);
        let rules = burn_rate_rules(&objectives);
        let fast = rules.iter().find(|rule| rule.name == "audit: budget burns 14.4 times over 1h").unwrap();
        assert!(!rules.iter().any(|rule| rule.name.starts_with("file generation")), "a mean has no budget");
        let reading = |recorder: &Recorder| fast.evaluate(&measured(recorder), &Gauges::default(), at(0));
        let labels = Labels { role: "auditor", ..Labels::default() };
        let answers = |seconds_ago: u64, late: u64| {
            let recorder = Recorder::default();
            for number in 0..20 {
                let micros = if number < late { 31_000_000 } else { 1_000_000 };
                let time = Timestamp(at(0).0 - seconds_ago * 1_000_000);
                recorder.record_duration(Indicator::AgentResponse, labels, time, micros);
            }
            recorder
        };
        assert_eq!(reading(&Recorder::default()), None);
        assert!(reading(&answers(0, 15)).unwrap().holds, "75 % are late, where 72 % are 14.4 times 5 %");
        assert!(!reading(&answers(0, 14)).unwrap().holds);
        assert!(!reading(&answers(1_800, 15)).unwrap().holds, "the short window has recovered");
    }

    #[test]
    fn invalid_rules_are_rejected_with_what_was_expected() {
        let refused = |when: &str| rule(when).unwrap_err().to_string();
        assert!(refused("queue_depth").contains("metric > value"));
        assert!(refused("speed > 5").contains("api_latency.p95"));
        assert!(refused("queue_depth >= 5").contains("expected > or <"));
        assert!(refused("api_latency.p95 > 5").contains("expected a duration"));
        assert!(refused("api_latency.failed > much").contains("5% or 0.05"));
        assert!(refused("api_latency.p95 < 5ms").contains("not <"));
        assert!(refused("api_latency.p95 > 5ms over 2h").contains("24h"));
        assert!(refused("api_latency.p95 > 5ms during 2h").contains("over window"));
        assert!(refused("queue_depth > 5 over 1h").contains("instead of `over`"));
        assert!(refused("uptime.max > 5ms").contains("uptime.ratio"));
        assert!(refused("session_tokens.p95 > 5").contains("session_tokens.mean"));
        assert!(refused("uptime.p95 > 5ms").contains("uptime.ratio"));
        assert!(refused("api_latency{color=red}.p95 > 5ms").contains("tenant, workflow"));
    }
}
