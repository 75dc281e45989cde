//! The measurements behind an alert, for those who want to look at them.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Condition, MEAN_SUFFIX, Metric, Rule, Unit};
use crate::{
    Indicator, Objective, PeriodBounds, Statistic, Window,
    report::{Coverage, to_unit},
};

/// The measurements that an alert rule judges.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AlertSubject")]
pub struct Subject {
    /// What is measured.
    pub indicator: Cow<'static, str>,
    /// The objective whose budget or mean the rule watches.
    pub objective: Option<String>,
    /// Which measurements of the indicator count.
    pub covers: Coverage,
    /// The rule's window; of two, the longer one.
    pub period: PeriodBounds,
    /// Whether the rule is about the share that failed or succeeded.
    pub failures: bool,
    /// If it is about durations: the one above which they are too long.
    pub limit_ms: Option<f64>,
}

impl Subject {
    fn new(objective: &Objective, window: Window, now: Timestamp) -> Self {
        Self {
            indicator: objective.indicator.name().into(),
            objective: None,
            covers: objective.into(),
            period: window.period(now).bounds(),
            failures: false,
            limit_ms: None,
        }
    }
}

impl Rule {
    /// The measurements that it judges at a time; `None` for a rule on a gauge.
    #[must_use]
    pub fn subject(&self, now: Timestamp) -> Option<Subject> {
        match &self.condition {
            Condition::Burn { objective, long, .. } => {
                let failures = objective.statistic == Statistic::Ratio;
                Some(Subject {
                    objective: Some(objective.name.clone()),
                    failures,
                    limit_ms: (!failures).then(|| to_unit(false, objective.target)),
                    ..Subject::new(objective, *long, now)
                })
            }
            Condition::Threshold { metric: Metric::FallbackRate, over, .. } => {
                let fallbacks = Objective::new(Indicator::ProviderFallback, Statistic::Ratio, 0.0, *over);
                Some(Subject::new(&fallbacks, *over, now))
            }
            Condition::Threshold { metric, above, limit, over } => {
                let objective = metric.objective()?;
                let is_of_objective = self.name.strip_suffix(MEAN_SUFFIX) == Some(objective.name.as_str());
                Some(Subject {
                    objective: is_of_objective.then(|| objective.name.clone()),
                    failures: metric.unit() == Unit::Share,
                    limit_ms: (*above && metric.unit() == Unit::Duration).then(|| to_unit(false, *limit)),
                    ..Subject::new(objective, *over, now)
                })
            }
        }
    }
}
