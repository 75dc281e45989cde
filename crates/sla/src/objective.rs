//! Service-level objectives (SLOs).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Detail, Indicator, Kind, Series, SeriesRef, Window,
    indicator::{detail, selects},
};

/// The built-in objectives.
const BUILT_IN: &str = include_str!("objectives.toml");

/// An objective: a statistic of an indicator, compared with a target, over a window.
#[derive(Debug, Clone, PartialEq)]
pub struct Objective {
    /// Its name.
    pub name: String,
    /// The indicator.
    pub indicator: Indicator,
    /// The tenant; empty for all. The same applies to the next three fields.
    pub tenant: String,
    /// The workflow.
    pub workflow: String,
    /// The role.
    pub role: String,
    /// The provider.
    pub provider: String,
    /// The number of the only region that has to meet it.
    pub region: Option<u16>,
    /// The statistic.
    pub statistic: Statistic,
    /// The target: microseconds, or a share between 0 and 1.
    pub target: f64,
    /// The window.
    pub window: Window,
}

/// A statistic of an indicator.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Statistic {
    /// The duration that this percentage of measurements does not exceed.
    Percentile(f64),
    /// The mean duration.
    Mean,
    /// The share of successes.
    Ratio,
}

/// How a value is compared with its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparator {
    /// Durations must be below it.
    Below,
    /// Shares must be at least as high.
    AtLeast,
}

/// Why an objective, an alert rule or a maintenance period is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Invalid TOML, or a file of the wrong structure.
    #[error("{0}")]
    Form(String),
    /// An invalid alert rule.
    #[error("alert {name:?}: {problem}")]
    Alert {
        /// Its name.
        name: String,
        /// What is wrong, and what was expected.
        problem: String,
    },
    /// An invalid objective.
    #[error("objective {name:?}: {problem}")]
    Objective {
        /// Its name.
        name: String,
        /// What is wrong, and what was expected.
        problem: String,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    objectives: Vec<ObjectiveConfig>,
}

/// An objective as it is configured.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ObjectiveConfig {
    name: String,
    indicator: String,
    #[serde(default)]
    tenant: String,
    #[serde(default)]
    workflow: String,
    #[serde(default)]
    role: String,
    #[serde(default)]
    provider: String,
    region: Option<toml::Value>,
    statistic: String,
    target: toml::Value,
    #[serde(default = "month")]
    window: String,
}

fn month() -> String {
    Window::Month.name().to_owned()
}

/// The built-in objectives for a support tier.
///
/// Tier 1 promises no uptime, tier 2 promises 99 %, tier 3 promises 99.5 % and tier 4 promises 99.9 %.
#[must_use]
pub fn built_in(tier: u8) -> Vec<Objective> {
    // Cannot fail: a test parses them.
    let mut all = parse(BUILT_IN).unwrap_or_default();
    let uptime = match tier {
        0 | 1 => None,
        2 => Some(0.99),
        3 => Some(0.995),
        _ => Some(0.999),
    };
    all.retain_mut(|objective| match uptime {
        _ if objective.indicator != Indicator::Uptime => true,
        Some(target) => {
            objective.target = target;
            true
        }
        None => false,
    });
    all
}

/// Parses objectives from TOML.
///
/// Each `[[objectives]]` has `name`, `indicator`, `statistic` (p50, p95, p99, ..., mean or ratio) and `target` (a
/// duration such as `200ms`, `30s`, `5m` or `1h`; for ratios a share from 0 to 1). `tenant`, `workflow`, `role`,
/// `provider` and `region` (its number) optionally limit what it covers. `window` is 1m, 5m, 30m, 1h, 6h, 24h, 3d,
/// 30d or month (the calendar month in UTC), and 30d by default.
///
/// # Errors
///
/// The text is invalid. The error says what is wrong and what was expected.
pub fn parse(text: &str) -> Result<Vec<Objective>, Error> {
    let document: Document = toml::from_str(text).map_err(|error| Error::Form(error.to_string()))?;
    document.objectives.into_iter().map(ObjectiveConfig::check).collect()
}

impl ObjectiveConfig {
    fn check(self) -> Result<Objective, Error> {
        let fail = |problem: String| Error::Objective { name: self.name.clone(), problem };
        let names = || Indicator::ALL.map(Indicator::name).join(", ");
        let indicator = Indicator::named(&self.indicator)
            .ok_or_else(|| fail(format!("indicator {:?}: expected one of {}", self.indicator, names())))?;
        let statistic = Statistic::parse(&self.statistic).ok_or_else(|| {
            fail(format!("statistic {:?}: expected a percentile (p95), mean or ratio", self.statistic))
        })?;
        if statistic != Statistic::Ratio && Kind::from(indicator) == Kind::Ratio {
            return Err(fail(format!("{} has no durations: set statistic to ratio", self.indicator)));
        }
        let target = match (statistic, &self.target) {
            (Statistic::Ratio, toml::Value::Float(share)) if (0.0..=1.0).contains(share) => *share,
            (Statistic::Ratio, toml::Value::Integer(1)) => 1.0,
            (Statistic::Ratio, other) => {
                return Err(fail(format!("target {other}: expected a share from 0 to 1")));
            }
            (_, toml::Value::String(text)) => {
                positive_micros(text).ok_or_else(|| fail(format!("target {text:?}: {DURATION}")))?
            }
            (_, other) => return Err(fail(format!("target {other}: {DURATION}"))),
        };
        let window = Window::named(&self.window).ok_or_else(|| {
            let known = Window::ALL.map(Window::name).join(", ");
            fail(format!("window {:?}: expected one of {known}", self.window))
        })?;
        let region = self.region.as_ref().map(|region| {
            let number = region.as_integer().and_then(|number| u16::try_from(number).ok());
            number.ok_or_else(|| fail(format!("region {region}: expected the number of a region, such as 1")))
        });
        let region = region.transpose()?;
        let Self { name, tenant, workflow, role, provider, .. } = self;
        Ok(Objective { name, indicator, tenant, workflow, role, provider, region, statistic, target, window })
    }
}

pub(crate) const DURATION: &str = "expected a duration such as \"200ms\", \"30s\", \"5m\" or \"1h\"";

/// Parses a duration other than zero to microseconds.
pub(crate) fn positive_micros(text: &str) -> Option<f64> {
    workflow::duration(text)
        .filter(|duration| !duration.is_zero())
        .map(|duration| duration.as_micros() as f64)
}

impl Statistic {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text {
            "mean" => Some(Self::Mean),
            "ratio" => Some(Self::Ratio),
            _ => {
                let percentile: f64 = text.strip_prefix('p')?.parse().ok()?;
                (percentile > 0.0 && percentile < 100.0).then_some(Self::Percentile(percentile))
            }
        }
    }
}

impl fmt::Display for Statistic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percentile(percentile) => write!(f, "p{percentile}"),
            Self::Mean => f.write_str("mean"),
            Self::Ratio => f.write_str("ratio"),
        }
    }
}

impl Objective {
    /// An objective without a name, which covers all series of an indicator.
    #[must_use]
    pub fn new(indicator: Indicator, statistic: Statistic, target: f64, window: Window) -> Self {
        let [name, tenant, workflow, role, provider] = Default::default();
        Self { name, indicator, tenant, workflow, role, provider, region: None, statistic, target, window }
    }

    /// How its value is compared with its target.
    #[must_use]
    pub fn comparator(&self) -> Comparator {
        if self.statistic == Statistic::Ratio { Comparator::AtLeast } else { Comparator::Below }
    }

    /// What it covers. Empty labels match everything.
    pub(crate) fn filter(&self) -> SeriesRef<'_> {
        let Self { tenant, workflow, role, provider, .. } = self;
        SeriesRef { tenant, workflow, role, provider, ..SeriesRef::new(self.indicator) }
    }

    /// Whether it covers a series.
    #[must_use]
    pub fn covers(&self, series: &Series) -> bool {
        selects(&self.filter(), &series.as_ref())
    }

    /// The kind of cell that has the labels which it selects by.
    #[must_use]
    pub fn detail(&self) -> Detail {
        detail(&self.filter())
    }

    /// Whether the region with this number has to meet it.
    #[must_use]
    pub fn applies_in(&self, region: u16) -> bool {
        self.region.is_none_or(|own| own == region)
    }

    /// Whether it names this tenant or none. `None` stands for a caller who sees all tenants.
    #[must_use]
    pub fn applies_to(&self, tenant: Option<&str>) -> bool {
        self.tenant.is_empty() || tenant.is_none_or(|tenant| tenant == self.tenant)
    }

    /// The share that may miss the target; `None` for a mean.
    #[must_use]
    pub fn budget(&self) -> Option<f64> {
        match self.statistic {
            Statistic::Percentile(percentile) => Some(1.0 - percentile / 100.0),
            Statistic::Ratio => Some(1.0 - self.target),
            Statistic::Mean => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use super::*;

    #[test]
    fn built_in_objectives_have_the_documented_targets() {
        use Statistic::{Mean, Percentile, Ratio};

        // Durations are in microseconds.
        let expected = [
            ("session initialization", Indicator::SessionInit, "", Percentile(95.0), 2e6),
            ("agent response, P50", Indicator::AgentResponse, "", Percentile(50.0), 30e6),
            ("agent response, P95", Indicator::AgentResponse, "", Percentile(95.0), 60e6),
            ("agent response, P99", Indicator::AgentResponse, "", Percentile(99.0), 120e6),
            ("file generation", Indicator::AgentResponse, "executor", Mean, 10e6),
            ("audit", Indicator::AgentResponse, "auditor", Percentile(95.0), 30e6),
            ("recovery, full cycle", Indicator::Recovery, "", Percentile(95.0), 300e6),
            ("recovery, success", Indicator::Recovery, "", Ratio, 0.95),
            ("session completion", Indicator::SessionCompletion, "", Percentile(95.0), 600e6),
            ("session success", Indicator::SessionCompletion, "", Ratio, 0.95),
            ("cache hits", Indicator::CacheHit, "", Ratio, 0.8),
            ("uptime", Indicator::Uptime, "", Ratio, 0.995),
            ("provider fallback", Indicator::ProviderFallback, "", Percentile(95.0), 5e6),
            ("data persistence", Indicator::DataPersistence, "", Ratio, 1.0),
            ("global latency", Indicator::ApiLatency, "", Percentile(95.0), 200e3),
            ("recovery point", Indicator::RecoveryPoint, "", Percentile(99.0), 1e6),
        ]
        .map(|(name, indicator, role, statistic, target)| Objective {
            name: name.into(),
            indicator,
            tenant: String::new(),
            workflow: String::new(),
            role: role.into(),
            provider: String::new(),
            region: None,
            statistic,
            target,
            window: if indicator == Indicator::Uptime { Window::CalendarMonth } else { Window::Month },
        });
        assert_eq!(parse(BUILT_IN).unwrap(), expected);
        assert_eq!(built_in(3), expected);

        for (tier, count, target) in [(1, 15, None), (2, 16, Some(0.99)), (4, 16, Some(0.999))] {
            let objectives = built_in(tier);
            let uptime = objectives.iter().find(|objective| objective.indicator == Indicator::Uptime);
            assert_eq!(uptime.map(|objective| objective.target), target, "tier {tier}");
            assert_eq!(objectives.len(), count, "tier {tier}");
        }
    }

    #[test]
    fn durations_keep_fractions_of_a_millisecond() {
        let expected = [250.0, 9e7, 5e6, 8.64e10].map(Some);
        assert_eq!(["0.25ms", "1.5m", "5 s", "1d"].map(positive_micros), expected);
    }

    #[test]
    fn invalid_objectives_are_rejected_with_what_was_expected() {
        let refused =
            |fields: &str| parse(&format!("[[objectives]]\nname = \"x\"\n{fields}")).unwrap_err().to_string();
        let duration = "indicator = \"agent_response\"\nstatistic = \"p95\"\n";
        assert!(
            refused("indicator = \"speed\"\nstatistic = \"p95\"\ntarget = \"1s\"").contains("session_init")
        );
        assert!(refused(&format!("{duration}target = 5")).contains("expected a duration"));
        assert!(refused(&format!("{duration}target = \"5 parsecs\"")).contains("expected a duration"));
        assert!(refused(&format!("{duration}target = \"0s\"")).contains("expected a duration"));
        assert!(refused(&format!("{duration}target = \"1s\"\nwindow = \"2h\"")).contains("24h"));
        assert!(
            refused(&format!("{duration}target = '1s'\nregion = 'eu'")).contains("the number of a region")
        );
        assert!(refused("indicator = \"uptime\"\nstatistic = \"p95\"\ntarget = \"1s\"").contains("ratio"));
        assert!(refused("indicator = \"uptime\"\nstatistic = \"ratio\"\ntarget = 99.5").contains("0 to 1"));
    }
}
