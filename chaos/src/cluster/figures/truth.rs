//! What has happened, by the clients' histories and the sessions' events. It shares no code with the ledger.

use std::collections::BTreeMap;

use anyhow::Context as _;
use ids::Timestamp;
use serde_json::Value;

use super::{
    downtime::Period,
    vendor::{ROLES, Usage},
};

/// The grouping by the label that the nodes declare.
pub(super) const TEAM: &str = "label:team";

/// Values by the names of the groupings in the API, such as `workflow`.
pub(super) type Labels = BTreeMap<&'static str, String>;
/// Everything that counts, each with the labels that it counts under.
pub(super) type Facts = Vec<(Labels, Fact)>;

/// A session that a client has started, or a child of one.
#[derive(Debug, Clone)]
pub(super) struct Session {
    pub(super) id: String,
    /// Its name on the vendors' bill.
    pub(super) key: String,
    /// What the client has asked for: region, tenant, workflow, version, root workflow and team.
    pub(super) labels: Labels,
    pub(super) events: Vec<Value>,
    pub(super) loss: Option<Loss>,
}

/// What a forced takeover has lost of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// Changes that count for nothing.
    Signals,
    /// All of it. Only its calls count, once the former owner has handed them over.
    Whole,
}

/// Something that counts. Durations are in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fact {
    Started,
    Completed(u64),
    Failed,
    Canceled,
    /// A session has ended again.
    Retried,
    /// An attempt of an agent has succeeded.
    Answered(u64),
    /// An attempt of an agent has failed.
    Unanswered,
    /// An attempt of an agent was sent again.
    Repeated,
    Call(Usage),
    /// One of the calls was cut off.
    Interrupted,
}

/// A number that a report states about some facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Figure {
    Started,
    Completed,
    Failed,
    /// Sessions that have completed or failed.
    Decided,
    Canceled,
    Retried,
    /// This percentile of the durations of completed sessions, in milliseconds.
    Completion(usize),
    Answered,
    Unanswered,
    /// This percentile of the durations of agents' successful attempts, in milliseconds.
    Response(usize),
    Repeated,
    Calls,
    Interrupted,
    TokensIn,
    TokensOut,
    Tokens,
    Cost,
}

impl Figure {
    /// What a fact contributes to this figure.
    fn amount(self, fact: Fact) -> Option<u64> {
        match (self, fact) {
            (Self::Started, Fact::Started)
            | (Self::Completed | Self::Decided, Fact::Completed(_))
            | (Self::Failed | Self::Decided, Fact::Failed)
            | (Self::Canceled, Fact::Canceled)
            | (Self::Retried, Fact::Retried)
            | (Self::Answered, Fact::Answered(_))
            | (Self::Unanswered, Fact::Unanswered)
            | (Self::Repeated, Fact::Repeated)
            | (Self::Interrupted, Fact::Interrupted)
            | (Self::Calls, Fact::Call(_)) => Some(1),
            (Self::Completion(_), Fact::Completed(micros)) | (Self::Response(_), Fact::Answered(micros)) => {
                Some(micros)
            }
            (Self::TokensIn, Fact::Call(usage)) => Some(usage.tokens_in),
            (Self::TokensOut, Fact::Call(usage)) => Some(usage.tokens_out),
            (Self::Tokens, Fact::Call(usage)) => Some(usage.tokens_in + usage.tokens_out),
            (Self::Cost, Fact::Call(usage)) => Some(usage.cost_microusd),
            _ => None,
        }
    }

    pub(super) fn percentile(self) -> Option<usize> {
        match self {
            Self::Completion(percent) | Self::Response(percent) => Some(percent),
            _ => None,
        }
    }

    /// Its value for these facts; `None` for a percentile of no durations.
    pub(super) fn value(self, facts: impl IntoIterator<Item = Fact>) -> Option<f64> {
        let mut amounts: Vec<u64> = facts.into_iter().filter_map(|fact| self.amount(fact)).collect();
        let Some(percent) = self.percentile() else { return Some(amounts.iter().sum::<u64>() as f64) };
        amounts.sort_unstable();
        let rank = (amounts.len() * percent).div_ceil(100).checked_sub(1)?;
        Some(amounts[rank] as f64 / 1_000.0)
    }
}

/// Reads a time of the API, in microseconds.
pub(super) fn micros(time: &Value) -> anyhow::Result<u64> {
    Ok(time.as_str().and_then(Timestamp::parse).with_context(|| format!("{time} is not a time"))?.0)
}

/// The types of the events that end a session, in order.
pub(super) fn ends(events: &[Value]) -> Vec<&str> {
    let kinds = events.iter().filter_map(|event| event["type"].as_str());
    kinds.filter(|kind| ["session_completed", "session_failed", "session_canceled"].contains(kind)).collect()
}

fn calls(event: &Value) -> &[Value] {
    event["data"]["report"]["calls"].as_array().map_or(&[], Vec::as_slice)
}

/// Whether an event says that the attempt of an agent is sent again.
fn is_repetition(event: &Value) -> bool {
    event["type"] == "step_redispatched" && ROLES.iter().any(|role| event["step"] == *role)
}

impl Session {
    /// The labels of one of its calls.
    pub(super) fn call_labels(&self, role: &str, provider: &str, model: &str) -> Labels {
        let mut labels = self.labels.clone();
        labels.extend([("role", role.into()), ("provider", provider.into()), ("model", model.into())]);
        labels
    }

    /// The number of calls that its events list.
    pub(super) fn committed_calls(&self) -> usize {
        self.events.iter().map(|event| calls(event).len()).sum()
    }

    /// How often an attempt of its agents may have been cut off.
    pub(super) fn cuts(&self) -> usize {
        self.events.iter().filter(|event| is_repetition(event) || event["type"] == "session_canceled").count()
    }

    /// The number of attempts of its agents that were sent again within these periods.
    pub(super) fn repetitions_within(&self, periods: &[Period]) -> usize {
        let times =
            self.events.iter().filter(|event| is_repetition(event)).flat_map(|event| micros(&event["at"]));
        times.filter(|at| periods.iter().any(|period| period.contains(at))).count()
    }

    /// Adds what it counts for, but for its calls. Its agents' steps are named after their roles, and it waits only for
    /// approvals, with nothing else under way.
    pub(super) fn add_facts(&self, facts: &mut Facts) -> anyhow::Result<()> {
        facts.push((self.labels.clone(), Fact::Started));
        let (mut working_since, mut worked, mut has_ended) = (0, 0, false);
        for event in &self.events {
            let at = micros(&event["at"])?;
            if let Some(last) = calls(event).last() {
                let [role, provider, model] = [&event["step"], &last["provider"], &last["model"]]
                    .map(|name| name.as_str().unwrap_or_default());
                let took = at.saturating_sub(micros(&event["data"]["started_at"])?);
                let fact =
                    if event["type"] == "step_failed" { Fact::Unanswered } else { Fact::Answered(took) };
                facts.push((self.call_labels(role, provider, model), fact));
            }
            if is_repetition(event) {
                facts.push((
                    self.call_labels(event["step"].as_str().unwrap_or_default(), "", ""),
                    Fact::Repeated,
                ));
            }
            let end = match event["type"].as_str().unwrap_or_default() {
                "session_started" | "approval_decided" => {
                    working_since = at;
                    continue;
                }
                "wait_started" => {
                    worked += at - working_since;
                    continue;
                }
                "session_completed" => Fact::Completed(worked + at - working_since),
                "session_failed" => Fact::Failed,
                "session_canceled" => Fact::Canceled,
                _ => continue,
            };
            facts.push((self.labels.clone(), if has_ended { Fact::Retried } else { end }));
            has_ended = true;
        }
        Ok(())
    }
}
