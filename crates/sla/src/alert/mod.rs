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
//! In addition, every objective has rules on the burn rate of its error budget ([`BURN_RATES`]). A mean has
//! no budget, so it has a rule on its target.

mod gauge;
mod parse;
mod runbook;
mod subject;
#[cfg(test)]
mod tests;

use ids::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::{
    gauge::{Gauge, Gauges},
    parse::{RuleConfig, parse},
    runbook::link_runbooks,
    subject::Subject,
};
use crate::{
    Counts, Detail, Indicator, Measured, Objective, Plan, Statistic, Window,
    report::{samples_needed, share_missed, value_of},
};

/// The built-in rules.
const BUILT_IN: &str = include_str!("built_in.toml");

/// Follows the name of an objective in the name of the rule on its mean.
const MEAN_SUFFIX: &str = ": mean above its target";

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

/// The rules of these objectives: on the burn rate of an error budget, or on the target of a mean.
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
        BURN_RATES.into_iter().filter_map(rule).chain(mean_rule(objective)).collect::<Vec<_>>()
    };
    objectives.iter().flat_map(of).collect()
}

fn mean_rule(objective: &Objective) -> Option<Rule> {
    let (name, limit, over) = (&objective.name, objective.target, Window::Hour);
    (objective.statistic == Statistic::Mean).then(|| Rule {
        name: format!("{name}{MEAN_SUFFIX}"),
        text: format!("mean of {name:?} > {} over {}", shown(limit, Unit::Duration), over.name()),
        condition: Condition::Threshold {
            metric: Metric::Statistic(objective.clone()),
            above: true,
            limit,
            over,
        },
        hold_ms: 0,
        severity: Severity::Warning,
        action: String::new(),
        runbook_url: None,
    })
}

/// The share of misses at which the budget is spent this many times faster than allowed.
#[must_use]
pub fn burn_limit(objective: &Objective, factor: f64) -> Option<f64> {
    // Rounded, so that the limit is readable in the exported rules.
    objective.budget().map(|budget| (factor * budget * 1e6).round() / 1e6)
}

impl Metric {
    /// What it selects of an indicator.
    fn objective(&self) -> Option<&Objective> {
        match self {
            Self::Statistic(objective)
            | Self::Count(objective)
            | Self::Failed(objective)
            | Self::Max(objective)
            | Self::SessionCost(objective)
            | Self::SessionTokens(objective) => Some(objective),
            Self::FallbackRate | Self::Gauge(_) => None,
        }
    }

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
    /// Whether a region evaluates it: it is not about an objective of another one.
    #[must_use]
    pub fn applies_in(&self, region: u16) -> bool {
        let objective = match &self.condition {
            Condition::Threshold { metric, .. } => metric.objective(),
            Condition::Burn { objective, .. } => Some(objective),
        };
        objective.is_none_or(|objective| objective.applies_in(region))
    }

    /// Whether it is about a gauge, and so needs nothing of the ledger.
    #[must_use]
    pub fn is_on_gauge(&self) -> bool {
        matches!(self.condition, Condition::Threshold { metric: Metric::Gauge(_), .. })
    }

    /// Adds the cells that [`Self::evaluate`] needs to a plan.
    pub fn add_to(&self, plan: &mut Plan, now: Timestamp) {
        match &self.condition {
            Condition::Threshold { metric: Metric::Gauge(_), .. } => {}
            Condition::Threshold { metric, over, .. } => {
                plan.add(over.period(now), metric.objective().map_or(Detail::Totals, Objective::detail));
            }
            Condition::Burn { objective, long, short, .. } => {
                plan.add_objective(objective, long.period(now));
                plan.add_objective(objective, short.period(now));
            }
        }
    }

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
                let over = |window: Window| measured.for_objective(objective, window.period(now));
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
    let period = over.period(now);
    let counts = |of: &Objective| measured.for_objective(of, period);
    let number = |counts: &Counts| counts.good + counts.bad;
    let with_enough = |counts: Counts, least: u64| (number(&counts) >= least).then_some(counts);
    // Usage is counted with the agents, and sessions have neither a role nor a provider.
    let per_session = |used: u64, of: &Objective| {
        let (indicator, role, provider) = (Indicator::SessionCompletion, String::new(), String::new());
        let ended = with_enough(counts(&Objective { indicator, role, provider, ..of.clone() }), 1)?;
        Some(used as f64 / number(&ended) as f64)
    };
    match metric {
        Metric::Statistic(of) => {
            let least = match of.statistic {
                Statistic::Mean => 1,
                _ => samples_needed(of).max(SAMPLES_MIN),
            };
            value_of(of.statistic, &with_enough(counts(of), least)?)
        }
        Metric::Count(of) => Some(number(&counts(of)) as f64),
        Metric::Failed(of) => {
            let counts = with_enough(counts(of), SAMPLES_MIN)?;
            Some(counts.bad as f64 / number(&counts) as f64)
        }
        Metric::Max(of) => {
            let durations = counts(of).durations;
            (!durations.is_empty()).then_some(durations.max as f64)
        }
        Metric::SessionCost(of) => {
            per_session(counts(of).spending.usage.cost_microusd, of).map(|microusd| microusd.round() / 1e6)
        }
        Metric::SessionTokens(of) => {
            let usage = counts(of).spending.usage;
            per_session(usage.tokens_in.saturating_add(usage.tokens_out), of).map(f64::round)
        }
        Metric::FallbackRate => {
            let answers = with_enough(measured.total(Indicator::AgentResponse, period), SAMPLES_MIN)?;
            Some(
                number(&measured.total(Indicator::ProviderFallback, period)) as f64 / number(&answers) as f64,
            )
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
