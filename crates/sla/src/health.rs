//! One verdict on whether users suffer now.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Counts, Indicator, Measured, Objective, Window,
    period::short,
    report::{State, missed, samples_needed, state_of},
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

impl Reason {
    fn new(state: Condition, indicator: Indicator, message: String) -> Self {
        Self { state, message, indicator: Some(indicator.name().into()), ..Self::default() }
    }
}

impl Verdict {
    /// Judges the last hour, and each objective in its window.
    #[must_use]
    pub fn new(objectives: &[Objective], measured: &Measured, now: Timestamp) -> Self {
        let hour = Window::Hour.period(now);
        let sessions = measured.total(Indicator::SessionCompletion, hour);
        let mut verdict = Self { completed: sessions.good, failed: sessions.bad, ..Self::default() };
        if let Some(since) = measured.stalled_since {
            let message = format!(
                "sessions cannot start or advance: a shard has committed no tick since {}",
                short(since)
            );
            verdict.add(Reason::new(Condition::Failing, Indicator::Uptime, message));
        }
        for (indicator, things) in
            [(Indicator::SessionCompletion, "sessions"), (Indicator::ApiLatency, "requests")]
        {
            let [long, short] = WINDOWS.map(|(window, name)| {
                let counts = measured.total(indicator, window.period(now));
                let (bad, all) = (counts.bad, counts.good + counts.bad);
                Reason::new(
                    judge_failures(&counts),
                    indicator,
                    format!("{bad} of {all} {things} failed in the last {name}"),
                )
            });
            verdict.add(if short.state > long.state { short } else { long });
        }
        for objective in objectives {
            let recent = measured.for_objective(objective, hour);
            // An outage that has ended matters only by what it has taken of the budget.
            let is_telling = objective.indicator != Indicator::Uptime
                && missed(objective, &recent).total >= samples_needed(objective);
            let is_breached = |counts: &Counts| state_of(objective, counts) == State::Breached;
            let (state, when) = if is_telling && is_breached(&recent) {
                (severity(objective.indicator), "in the last hour".to_owned())
            } else if is_breached(&measured.for_objective(objective, objective.window.period(now))) {
                (Condition::Degraded, format!("in its window ({})", objective.window.name()))
            } else {
                continue;
            };
            let message = format!("the objective \"{}\" is breached {when}", objective.name);
            let reason = Reason::new(state, objective.indicator, message);
            verdict.add(Reason { objective: Some(objective.name.clone()), ..reason });
        }
        for takeover in measured.unaccounted_takeovers(Window::Month.period(now)) {
            let message =
                format!("it is not known which sessions the takeover at {} has lost", short(takeover.at));
            verdict.add(Reason::new(Condition::Degraded, Indicator::DataPersistence, message));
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
    pub fn merge(&mut self, region: &str, verdict: Self) {
        self.completed += verdict.completed;
        self.failed += verdict.failed;
        for reason in verdict.reasons {
            self.add(Reason { region: Some(region.to_owned()), ..reason });
        }
    }
}

/// Failing from a tenth, or from half if there are fewer than three failures; degraded from a hundredth.
fn judge_failures(counts: &Counts) -> Condition {
    let reaches = |one_in: u64| counts.bad > 0 && counts.bad * one_in >= counts.good + counts.bad;
    if reaches(if counts.bad < 3 { 2 } else { 10 }) {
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
        Indicator::ProviderFallback
        | Indicator::CacheHit
        | Indicator::RecoveryPoint
        | Indicator::NodeAvailability => Condition::Degraded,
        // Open gaps and first failures are judged by themselves.
        Indicator::Uptime
        | Indicator::SessionStart
        | Indicator::SessionCancellation
        | Indicator::SessionRetry => Condition::Degraded,
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, *};
    use crate::{
        Sample, SeriesRef, built_in,
        testing::{NOW, ago, cell, measured},
    };

    /// The state after sessions that ended some minutes ago, and took some minutes or failed.
    fn state(sessions: &[(u64, u64, Option<u64>)]) -> Condition {
        let cells = sessions.iter().map(|&(age, count, took)| {
            let sample =
                took.map_or_else(|| Sample::outcome(false), |minutes| Sample::duration(minutes * 60_000_000));
            cell(SeriesRef::new(Indicator::SessionCompletion), ago(age * 60), count, sample)
        });
        Verdict::new(&built_in(3), &measured(&cells.collect::<Vec<_>>()), NOW).state
    }

    #[test]
    fn the_verdict_is_red_while_users_suffer() {
        assert_eq!(state(&[]), Healthy);
        assert_eq!(state(&[(30, 7, Some(1)), (30, 7, None)]), Failing);
        assert_eq!(state(&[(0, 1, Some(1)), (0, 1, None)]), Failing);
        assert_eq!(state(&[(0, 9, Some(1)), (0, 1, None)]), Degraded);
        assert_eq!(state(&[(0, 999, Some(1)), (0, 1, None)]), Healthy);
        assert_eq!(state(&[(30, 9_999, Some(1)), (1, 5, None)]), Failing, "an outage has just begun");
        assert_eq!(state(&[(90, 7, None), (1, 700, Some(1))]), Healthy, "the outage is over");
        assert_eq!(state(&[(90, 7, None), (1, 7, Some(1))]), Degraded, "too many have failed this month");
        assert_eq!(state(&[(30, 2, Some(11))]), Degraded, "few have been too slow");
        assert_eq!(state(&[(30, 20, Some(11))]), Failing, "they are too slow");
        assert_eq!(state(&[(90, 20, Some(11))]), Degraded, "they were too slow this month");
    }
}
