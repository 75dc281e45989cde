//! One verdict on whether users suffer now.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Cell, Indicator, Objective, Series, Window,
    report::{Measured, State, state_of},
};

/// The windows in which failures are counted. The shorter one shows an outage before it weighs in the longer one.
const WINDOWS: [(Window, &str); 2] = [(Window::Hour, "hour"), (Window::FiveMinutes, "5 minutes")];

/// How users fare. `degraded`: few of them suffer, or a promise is at risk. `failing`: many suffer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "HealthState")]
#[expect(missing_docs, reason = "with comments, the schema would not be a plain list of names")]
pub enum Condition {
    #[default]
    Healthy,
    Degraded,
    Failing,
}

/// Whether users suffer now.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HealthVerdict")]
pub struct Verdict {
    /// The worst state of the reasons.
    pub state: Condition,
    /// Number of sessions that have completed in the last hour.
    pub completed: u64,
    /// Number of sessions that have failed in the last hour.
    pub failed: u64,
    /// What is wrong, the worst first.
    pub reasons: Vec<Reason>,
}

/// Something that is wrong.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HealthReason")]
pub struct Reason {
    /// How bad it is.
    pub state: Condition,
    /// What it is, for people.
    pub message: String,
    /// The indicator that shows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indicator: Option<Cow<'static, str>>,
    /// The objective that is breached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objective: Option<String>,
    /// At a router: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Verdict {
    /// Judges the visible series, and objectives that cover only those.
    pub fn new(
        objectives: &[Objective],
        measured: &Measured,
        is_visible: impl Fn(&Series) -> bool,
        now: Timestamp,
    ) -> Self {
        let counts = |indicator, window| {
            measured.of(|series| series.indicator == indicator && is_visible(series), window, now)
        };
        let sessions = counts(Indicator::SessionCompletion, Window::Hour);
        let mut verdict = Self { completed: sessions.good, failed: sessions.bad, ..Self::default() };
        for (indicator, things) in
            [(Indicator::SessionCompletion, "sessions"), (Indicator::ApiLatency, "requests")]
        {
            let [long, short] = WINDOWS.map(|(window, name)| {
                let cell = counts(indicator, window);
                let message = format!("{} of {} {things} failed in the last {name}", cell.bad, cell.count());
                let indicator = Some(indicator.name().into());
                Reason { state: judge_failures(&cell), message, indicator, ..Reason::default() }
            });
            verdict.add(if short.state > long.state { short } else { long });
        }
        for objective in objectives {
            let is_breached = |window| {
                state_of(objective, &measured.for_objective(objective, window, now)) == State::Breached
            };
            let (state, when) = if is_breached(Window::Hour) {
                (severity(objective.indicator), "in the last hour".to_owned())
            } else if is_breached(objective.window) {
                (Condition::Degraded, format!("in its window ({})", objective.window.name()))
            } else {
                continue;
            };
            verdict.add(Reason {
                state,
                message: format!("the objective \"{}\" is breached {when}", objective.name),
                indicator: Some(objective.indicator.name().into()),
                objective: Some(objective.name.clone()),
                region: None,
            });
        }
        verdict
    }

    /// Adds a reason, unless it is healthy.
    pub fn add(&mut self, reason: Reason) {
        if reason.state > Condition::Healthy {
            self.state = self.state.max(reason.state);
            self.reasons.insert(self.reasons.partition_point(|known| known.state >= reason.state), reason);
        }
    }

    /// Adds the verdict of a region. Its users suffer no less because other regions are busier.
    pub fn add_region(&mut self, region: &str, verdict: Self) {
        self.completed += verdict.completed;
        self.failed += verdict.failed;
        for reason in verdict.reasons {
            self.add(Reason { region: Some(region.to_owned()), ..reason });
        }
    }
}

/// Failing from a tenth, or from half if there are fewer than three failures; degraded from a hundredth.
fn judge_failures(cell: &Cell) -> Condition {
    let reaches = |one_in: u64| cell.bad > 0 && cell.bad * one_in >= cell.count();
    if reaches(if cell.bad < 3 { 2 } else { 10 }) {
        Condition::Failing
    } else if reaches(100) {
        Condition::Degraded
    } else {
        Condition::Healthy
    }
}

/// How bad it is if an objective of this indicator is breached now.
fn severity(indicator: Indicator) -> Condition {
    match indicator {
        Indicator::SessionInit
        | Indicator::SessionCompletion
        | Indicator::AgentResponse
        | Indicator::Recovery
        | Indicator::TaskDuration
        | Indicator::ApiLatency
        | Indicator::DataPersistence => Condition::Failing,
        // Another node, provider or call makes up for these.
        Indicator::ProviderFallback | Indicator::Uptime | Indicator::CacheHit | Indicator::RecoveryPoint => {
            Condition::Degraded
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, *};
    use crate::{Labels, Level, Recorder, built_in, merge};

    /// The state after sessions that ended some minutes ago, and took some minutes or failed.
    fn state(sessions: &[(u64, usize, Option<u64>)]) -> Condition {
        let (recorder, now) = (Recorder::default(), Timestamp(1_700_000_040_000_000));
        let (indicator, labels) = (Indicator::SessionCompletion, Labels::default());
        for &(age, count, took) in sessions {
            let at = Timestamp(now.0 - age * 60_000_000);
            (0..count).for_each(|_| match took {
                Some(minutes) => recorder.record_duration(indicator, labels, at, minutes * 60_000_000),
                None => recorder.record_outcome(indicator, labels, at, false),
            });
        }
        let [minutes, hours, days] = Level::ALL.map(|level| merge(vec![recorder.read(level, 0)]));
        Verdict::new(&built_in(3), &Measured::new(minutes, hours, days), |_| true, now).state
    }

    #[test]
    fn the_verdict_is_red_while_users_suffer() {
        assert_eq!(state(&[]), Healthy);
        assert_eq!(state(&[(30, 7, Some(1)), (30, 7, None)]), Failing);
        assert_eq!(state(&[(0, 1, Some(1)), (0, 1, None)]), Failing);
        assert_eq!(state(&[(0, 9, Some(1)), (0, 1, None)]), Degraded);
        assert_eq!(state(&[(0, 999, Some(1)), (0, 1, None)]), Healthy);
        assert_eq!(state(&[(30, 9_999, Some(1)), (1, 5, None)]), Failing, "an outage has just begun");
        assert_eq!(state(&[(90, 7, None), (1, 7, Some(1))]), Healthy, "the outage is over");
        assert_eq!(state(&[(30, 20, Some(11))]), Failing, "they are too slow");
        assert_eq!(state(&[(90, 20, Some(11))]), Degraded, "they were too slow this month");
    }
}
