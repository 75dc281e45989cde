//! Parses alert rules.

use serde::{Deserialize, Serialize};

use super::{Condition, Gauge, Metric, Rule, Severity, Unit};
use crate::{
    Comparator, Error, Indicator, Kind, Objective, Statistic, Window,
    objective::{DURATION, positive_micros},
};

/// Metrics of what the agents of a session use.
const SESSION_COST: &str = "session_cost_usd";
const SESSION_TOKENS: &str = "session_tokens";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    alerts: Vec<RuleConfig>,
}

/// An alert rule as it is configured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RuleConfig {
    /// The name of the alert.
    pub name: String,
    /// The condition: `metric comparator value [over window] [for duration]`.
    pub when: String,
    /// How severe the alert is.
    pub severity: Severity,
    /// Advice that is shown with the alert. The cluster does not act on it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub action: String,
    /// The page that says what to do, `http://` or `https://`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook_url: Option<String>,
}

impl RuleConfig {
    /// Parses and checks it.
    ///
    /// # Errors
    ///
    /// It is invalid. The error says what is wrong and what was expected.
    pub fn parse(&self) -> Result<Rule, Error> {
        let fail = |problem: String| Error::Alert { name: self.name.clone(), problem };
        let (condition, hold_ms) = condition(&self.when).map_err(fail)?;
        if let Some(url) = &self.runbook_url
            && !url.starts_with("http://")
            && !url.starts_with("https://")
        {
            return Err(fail(format!("runbook_url {url:?}: expected http:// or https://")));
        }
        let Self { name, when: text, severity, action, runbook_url } = self.clone();
        Ok(Rule { name, condition, hold_ms, severity, action, text, runbook_url })
    }
}

/// Parses alert rules from TOML.
///
/// Each `[[alerts]]` has `name`, `when`, `severity` (warning or critical) and optionally `action`, which says what
/// to do, and `runbook_url`.
///
/// # Errors
///
/// The text is invalid. The error says what is wrong and what was expected.
pub fn parse(text: &str) -> Result<Vec<Rule>, Error> {
    let document: Document = toml::from_str(text).map_err(|error| Error::Form(error.to_string()))?;
    document.alerts.iter().map(RuleConfig::parse).collect()
}

fn condition(text: &str) -> Result<(Condition, u64), String> {
    const FORM: &str = "expected `metric > value [over window] [for duration]`";
    let words: Vec<&str> = text.split_whitespace().collect();
    let [written, comparator, value, options @ ..] = words.as_slice() else {
        return Err(format!("{text:?}: {FORM}"));
    };
    let above = match *comparator {
        ">" => true,
        "<" => false,
        other => return Err(format!("comparator {other:?}: expected > or <")),
    };
    let (mut over, mut hold_ms) = (None, 0);
    for option in options.chunks(2) {
        match option {
            ["over", name] => {
                over = Some(Window::named(name).ok_or_else(|| {
                    let known = Window::ALL.map(Window::name).join(", ");
                    format!("window {name:?}: expected one of {known}")
                })?);
            }
            ["for", duration] => {
                let micros =
                    positive_micros(duration).ok_or_else(|| format!("for {duration}: {DURATION}"))?;
                hold_ms = to_u64(micros / 1e3);
            }
            _ => return Err(format!("{:?}: {FORM}", option.join(" "))),
        }
    }
    let mut metric = Metric::parse(written)?;
    let limit = match (metric.unit(), value.strip_suffix('%')) {
        (Unit::Duration, _) => positive_micros(value),
        (Unit::Share, Some(percent)) => percent.parse().ok().map(|percent: f64| percent / 100.0),
        (Unit::Share, None) => value.parse().ok(),
        (Unit::Number, _) => value.parse().ok(),
    };
    let limit = limit.filter(|limit: &f64| limit.is_finite() && *limit >= 0.0).ok_or_else(|| {
        let wanted = match metric.unit() {
            Unit::Duration => DURATION,
            Unit::Share => "expected a share such as 5% or 0.05",
            Unit::Number => "expected a number",
        };
        format!("value {value:?} of {written}: {wanted}")
    })?;
    match &mut metric {
        Metric::Statistic(of) => {
            let wants_above = of.comparator() == Comparator::Below;
            if wants_above != above {
                let instead = if wants_above { ">" } else { "<" };
                return Err(format!("{written}: expected {instead}, not {comparator}"));
            }
            of.target = limit;
        }
        Metric::Gauge(_) if over.is_some() => {
            return Err(format!("{written} has only a current value: use `for` instead of `over`"));
        }
        _ => {}
    }
    let over = over.unwrap_or(Window::FiveMinutes);
    Ok((Condition::Threshold { metric, above, limit, over }, hold_ms))
}

#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "positive, and a duration")]
fn to_u64(number: f64) -> u64 {
    number as u64
}

impl Metric {
    fn parse(text: &str) -> Result<Self, String> {
        if text == "fallback_rate" {
            return Ok(Self::FallbackRate);
        }
        if let Some(gauge) = Gauge::ALL.into_iter().find(|gauge| gauge.name() == text) {
            return Ok(Self::Gauge(gauge));
        }
        let known = || {
            let indicators = Indicator::ALL.map(|of| format!("{}.p95", of.name()));
            let gauges = Gauge::ALL.map(|of| of.name().to_owned());
            let others = [
                format!("{SESSION_COST}.mean"),
                format!("{SESSION_TOKENS}.mean"),
                "fallback_rate".to_owned(),
            ];
            [&indicators[..], &others[..], &gauges[..]].concat().join(", ")
        };
        let unknown = || format!("metric {text:?}: expected one such as {}", known());
        let (series, statistic) = text.rsplit_once('.').ok_or_else(unknown)?;
        let (name, labels) = match series.split_once('{') {
            None => (series, ""),
            Some((name, labels)) => (name, labels.strip_suffix('}').ok_or_else(unknown)?),
        };
        let indicator = match name {
            SESSION_COST | SESSION_TOKENS => Indicator::AgentResponse,
            _ => Indicator::named(name).ok_or_else(unknown)?,
        };
        let unnamed = Objective::new(indicator, Statistic::Ratio, 0.0, Window::FiveMinutes);
        let mut of = Objective { name: text.to_owned(), ..unnamed };
        for label in labels.split(',').filter(|label| !label.is_empty()) {
            let (key, value) = label.split_once('=').unwrap_or((label, ""));
            let value = value.trim_matches('"').to_owned();
            match key {
                "tenant" => of.tenant = value,
                "workflow" => of.workflow = value,
                "role" => of.role = value,
                "provider" => of.provider = value,
                _ => return Err(format!("label {key:?}: expected tenant, workflow, role or provider")),
            }
        }
        let no_durations =
            || format!("{name} has no durations: write {name}.ratio, {name}.failed or {name}.count");
        match (name, statistic) {
            (SESSION_COST, "mean") => return Ok(Self::SessionCost(of)),
            (SESSION_TOKENS, "mean") => return Ok(Self::SessionTokens(of)),
            (SESSION_COST | SESSION_TOKENS, _) => {
                return Err(format!("{name} has only a mean: write {name}.mean"));
            }
            (_, "count") => return Ok(Self::Count(of)),
            (_, "failed") => return Ok(Self::Failed(of)),
            (_, "max") if Kind::from(indicator) == Kind::Ratio => return Err(no_durations()),
            (_, "max") => return Ok(Self::Max(of)),
            _ => {}
        }
        of.statistic = Statistic::parse(statistic).ok_or_else(|| {
            format!("statistic {statistic:?}: expected a percentile (p95), mean, max, ratio, failed or count")
        })?;
        if of.statistic != Statistic::Ratio && Kind::from(indicator) == Kind::Ratio {
            return Err(no_durations());
        }
        Ok(Self::Statistic(of))
    }
}
