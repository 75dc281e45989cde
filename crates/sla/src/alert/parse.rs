//! Parses alert rules.

use serde::Deserialize;

use super::{Condition, Gauge, Metric, Rule, Severity, Unit};
use crate::{
    Comparator, Error, Indicator, Kind, Objective, Statistic, Window,
    objective::{DURATION, parse_duration},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    alerts: Vec<RuleConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleConfig {
    name: String,
    when: String,
    severity: Severity,
    #[serde(default)]
    action: String,
    runbook_url: Option<String>,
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
    let read = |of: RuleConfig| {
        let fail = |problem: String| Error::Alert { name: of.name.clone(), problem };
        let (condition, hold_ms) = condition(&of.when).map_err(fail)?;
        if let Some(url) = &of.runbook_url
            && !url.starts_with("http://")
            && !url.starts_with("https://")
        {
            return Err(fail(format!("runbook_url {url:?}: expected http:// or https://")));
        }
        let RuleConfig { name, when: text, severity, action, runbook_url } = of;
        Ok(Rule { name, condition, hold_ms, severity, action, text, runbook_url })
    };
    document.alerts.into_iter().map(read).collect()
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
                let micros = parse_duration(duration).ok_or_else(|| format!("for {duration}: {DURATION}"))?;
                hold_ms = to_u64(micros / 1e3);
            }
            _ => return Err(format!("{:?}: {FORM}", option.join(" "))),
        }
    }
    let mut metric = Metric::parse(written)?;
    let limit = match (metric.unit(), value.strip_suffix('%')) {
        (Unit::Duration, _) => parse_duration(value),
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
            [&indicators[..], &["fallback_rate".to_owned()], &gauges[..]].concat().join(", ")
        };
        let unknown = || format!("metric {text:?}: expected one such as {}", known());
        let (series, statistic) = text.rsplit_once('.').ok_or_else(unknown)?;
        let (name, labels) = match series.split_once('{') {
            None => (series, ""),
            Some((name, labels)) => (name, labels.strip_suffix('}').ok_or_else(unknown)?),
        };
        let indicator = Indicator::named(name).ok_or_else(unknown)?;
        let mut of = Objective {
            name: text.to_owned(),
            indicator,
            tenant: String::new(),
            workflow: String::new(),
            role: String::new(),
            provider: String::new(),
            statistic: Statistic::Ratio,
            target: 0.0,
            window: Window::FiveMinutes,
        };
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
        match statistic {
            "count" => return Ok(Self::Count(of)),
            "failed" => return Ok(Self::Failed(of)),
            _ => {}
        }
        of.statistic = Statistic::parse(statistic).ok_or_else(|| {
            format!("statistic {statistic:?}: expected a percentile (p95), mean, ratio, failed or count")
        })?;
        if of.statistic != Statistic::Ratio && indicator.kind() == Kind::Ratio {
            return Err(format!(
                "{name} has no durations: write {name}.ratio, {name}.failed or {name}.count"
            ));
        }
        Ok(Self::Statistic(of))
    }
}
