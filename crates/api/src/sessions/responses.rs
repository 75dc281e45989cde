//! Sessions and their steps, as clients see them. The gRPC API builds its messages from the same types.

use std::{borrow::Cow, collections::BTreeMap};

use ids::{Digest, SessionId, StepId, Timestamp};
use machine::{Pricing, SessionStatus, StepStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::{Map, Value};

use super::pauses::Pause;
use crate::{budgets::Spend, text::Text};

/// A session without its input, output and steps.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SessionSummary")]
pub struct Summary {
    /// The id of the session.
    pub id: Text<SessionId>,
    /// The status of the session.
    pub status: Text<SessionStatus>,
    /// The name of its workflow.
    pub workflow: String,
    /// The version of the named workflow that it runs. Absent for a built-in workflow, for one that was given in full,
    /// and if the session began before feature level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The digest of the workflow's source.
    pub definition: Text<Digest>,
    /// `degraded` is a `geo` session whose latest state no other region may have, by an operator's decision.
    #[schemars(extend("enum" = ["local", "geo", "degraded"]))]
    pub durability: Cow<'static, str>,
    /// When it was started.
    pub created_at: Text<Timestamp>,
    /// When it last changed.
    pub updated_at: Text<Timestamp>,
    /// When it ended.
    pub ended_at: Option<Text<Timestamp>>,
    /// The labels that it was started with.
    #[serde(serialize_with = "write_labels", deserialize_with = "read_labels")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub labels: Vec<(String, String)>,
    /// The number of its events.
    pub events: u64,
    /// What it has used of its budget, together with its descendants.
    pub usage: SessionUsage,
    /// Only in a list that asks for it: what its own calls have used, without those of its descendants and those that
    /// a fork or an import has copied. These add up over sessions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_usage: Option<Spend>,
    /// Once it has ended: how long it has run without waits for people, in milliseconds. Only with `own_usage`, for a
    /// trial, and for a session that has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_ms: Option<f64>,
    /// Why it failed.
    pub error: Option<Failure>,
    /// The latest report of a worker, while a task runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The session that started it, if it is a child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Text<SessionId>>,
    /// The number of children that it has started, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<u32>,
    /// Why it gets no new work, while it is paused. Its status is `waiting` then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// Its scores, by name. Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub scores: BTreeMap<String, super::Score>,
    /// Set if it is a trial, or the child of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<super::Trial>,
    /// The trials that were started of it, oldest first. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Text<SessionId>>,
}

/// The latest report of a worker about a running task. After a leader change it is missing until the next one.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Progress {
    /// What the worker is doing.
    pub message: String,
    /// How much of the task is done, if the worker says so.
    #[schemars(range(max = 100))]
    pub percent: Option<u8>,
}

/// What a session has used of its budget.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Usage")]
pub struct SessionUsage {
    /// The number of steps.
    pub steps: u32,
    /// Tokens sent to models.
    pub tokens_in: u64,
    /// Tokens that models have written.
    pub tokens_out: u64,
    /// The cost of model calls, in millionths of a US dollar.
    pub cost_microusd: u64,
}

/// Why a session or a step failed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Failure {
    /// Whether another attempt may succeed, cannot succeed, or would exceed a limit.
    #[schemars(extend("enum" = ["transient", "permanent", "limit"]))]
    pub class: Cow<'static, str>,
    /// The kind of failure, for programs.
    pub code: String,
    /// What happened, for people.
    pub message: String,
    /// What the model wrote, if that could not be used. In the description of a failed session it is whole; for a
    /// step, its first and last 512 bytes. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
}

/// A page of a list of sessions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SessionPage {
    /// The sessions, newest first.
    pub sessions: Vec<Summary>,
    /// The `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// Ids of `geo` sessions that are left out because no other region has confirmed their state within a second.
    /// Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub geo_pending: Vec<String>,
    /// The regions that a router has left out because they did not answer. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A session with its steps.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// What lists show of the session.
    #[serde(flatten)]
    pub summary: Summary,
    /// The input, completed with the defaults of the workflow.
    pub input: Value,
    /// Only over gRPC, or with `links`: where to get an input that is left out for its size; `input` is null in that
    /// case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input_url: Option<String>,
    /// The output of the last step, once the session has completed.
    pub output: Value,
    /// Where to get an output of more than 127 levels, or one that gRPC or `links` leaves out for its size;
    /// `output` is null in that case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_url: Option<String>,
    /// The steps of the session.
    pub steps: Vec<Step>,
    /// Whether the session has more than 1,000 steps, of which only the first 1,000 are listed.
    pub steps_truncated: bool,
    /// The budget keys that its calls count for, the outermost first. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub budget_keys: Vec<String>,
    /// Only with `consistency=stale`: the time of the latest change to the session's shard that the node has. Later
    /// changes are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<Text<Timestamp>>,
}

/// A step of a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// The path of the step, such as `files[2]/write`.
    pub id: String,
    /// The id of the step within the session.
    #[serde(rename = "ref")]
    pub number: Text<StepId>,
    /// The paths of the steps that must end first.
    pub after: Vec<String>,
    /// The path of the step that contains this one.
    pub inside: Option<String>,
    /// The kind of step.
    #[schemars(extend("enum" = [
        "agent", "task", "value", "memory", "branch", "fork", "map", "loop", "wait", "child", "http", "mcp",
        "unknown",
    ]))]
    pub kind: Cow<'static, str>,
    /// The status of the step.
    pub status: Text<StepStatus>,
    /// The number of its latest attempt.
    pub attempt: u32,
    /// The number of the latest dispatch of its work. Results of earlier ones are ignored.
    pub dispatch: u32,
    /// When it became ready to run.
    pub ready_at: Text<Timestamp>,
    /// When it began.
    pub started_at: Option<Text<Timestamp>>,
    /// When it ended.
    pub ended_at: Option<Text<Timestamp>>,
    /// What its model calls have used, if it has made any.
    #[serde(flatten)]
    pub models: Option<ModelUse>,
    /// The child that its latest attempt has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub child: Option<Text<SessionId>>,
    /// Its latest failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Failure>,
}

/// What the model calls of a step have used.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ModelUse {
    /// The number of times that the agent's model has called tools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turns: Option<u16>,
    /// The tokens of all model calls of the step.
    pub usage: Tokens,
    /// The provider of the last answer.
    pub provider: String,
    /// The model that gave the last answer.
    pub model: String,
    /// The cost of the calls, in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Whether the answer comes from the simulated vendor instead of a model.
    pub simulated: bool,
    /// Whether the last answer came from the cache, so that no model was called.
    pub from_cache: bool,
    /// The calls that `cost_microusd` adds up, oldest first. Absent before feature level 5.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<StepCall>,
}

/// A step's call of a model.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StepCall {
    /// The provider.
    pub provider: String,
    /// The model.
    pub model: String,
    /// What the call used and cost.
    pub charge: Charge,
}

/// What one call of a model used, at the price of its moment.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Charge {
    /// Tokens sent to the model.
    pub tokens_in: u64,
    /// Tokens that the model has written.
    pub tokens_out: u64,
    /// The part of `tokens_in` that was read from the provider's cache.
    pub tokens_cached: u64,
    /// The part of `tokens_in` that was written to the provider's cache.
    pub tokens_cache_written: u64,
    /// The part of `tokens_out` that was reasoning.
    pub tokens_reasoning: u64,
    /// The cost, in millionths of a US dollar.
    pub cost_microusd: u64,
    /// The source of the price: none, the configuration, the built-in table, or a worker. With `endpoint`, a worker has
    /// called the OpenAI-compatible endpoint, under whose session the tenant's cost has the call.
    #[schemars(extend("enum" = Pricing::ALL.map(Pricing::name)))]
    pub pricing: Cow<'static, str>,
    /// Whether some counts are estimates because the provider did not report them.
    pub estimated: bool,
    /// Whether the call was cut off, so that the vendor may have billed more.
    pub interrupted: bool,
}

impl From<machine::Charge> for Charge {
    fn from(machine::Charge { usage, token_details, pricing, is_interrupted }: machine::Charge) -> Self {
        Self {
            tokens_in: usage.tokens_in,
            tokens_out: usage.tokens_out,
            tokens_cached: token_details.cached,
            tokens_cache_written: token_details.cache_written,
            tokens_reasoning: token_details.reasoning,
            cost_microusd: usage.cost_microusd,
            pricing: pricing.name().into(),
            estimated: token_details.estimated,
            interrupted: is_interrupted,
        }
    }
}

/// The tokens of model calls, and how they were counted.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Tokens {
    /// Tokens sent to models.
    pub tokens_in: u64,
    /// Tokens that models have written.
    pub tokens_out: u64,
    /// The part of `tokens_in` that was read from the provider's cache.
    pub cached: u64,
    /// The part of `tokens_in` that was written to the provider's cache.
    pub cache_written: u64,
    /// The part of `tokens_out` that was reasoning.
    pub reasoning: u64,
    /// Whether some counts are estimates because a provider did not report them.
    pub estimated: bool,
}

/// Why a session is not progressing.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Description {
    /// What lists show of the session.
    #[serde(flatten)]
    pub summary: Summary,
    /// What the session waits for before it begins.
    pub queued: Option<String>,
    /// The steps that run or wait, at most 1,000.
    #[serde(rename = "coming")]
    pub pending: Vec<PendingStep>,
    /// `cursor` for further steps. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    /// The model providers, as this node sees them. Empty without the right `cluster.read`.
    pub providers: Vec<Circuit>,
    /// Why this node accepts no writes, if so.
    pub writes_stopped: Option<String>,
}

/// A step that runs or waits.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PendingStep {
    /// The signal that the step waits for.
    pub signal: Option<String>,
    /// Whether the step waits for approval.
    pub approval: bool,
    /// Who may decide the approval. Absent if anybody with the right `sessions.approve` may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<Approvers>,
    /// What is to be approved, if the step waits for an approval.
    #[serde(flatten)]
    pub shown: Option<Shown>,
    /// The path of the step.
    #[serde(rename = "step")]
    pub path: String,
    /// The id of the step within the session.
    #[serde(rename = "ref")]
    pub number: Text<StepId>,
    /// The status of the step.
    pub status: Text<StepStatus>,
    /// The number of its latest attempt.
    pub attempt: u32,
    /// What it waits for, in words.
    pub waits_for: String,
    /// Its latest failure.
    pub last_error: Option<Failure>,
}

/// Who may decide an approval, and who has approved it so far.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Approvers {
    /// The role that they must have.
    pub role: Option<String>,
    /// Whether whoever started the session is excluded.
    pub not_starter: bool,
    /// How many different people must approve.
    pub count: u16,
    /// The subjects of those who have approved.
    pub approved: Vec<String>,
}

impl std::fmt::Display for Approvers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.count, if self.count == 1 { "person" } else { "people" })?;
        if let Some(role) = &self.role {
            write!(f, " with the role {role}")?;
        }
        if self.not_starter {
            f.write_str(", not the starter")?;
        }
        if !self.approved.is_empty() {
            write!(f, "; so far {}", self.approved.join(", "))?;
        }
        Ok(())
    }
}

/// What a person is to approve.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Shown {
    /// What a task asks. Absent for a step of a workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// Exactly what is to be approved. Absent if `value_url` is given.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// Where to read a value that is too large or too deep for this response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_url: Option<String>,
    /// For the decision: it stands for this value at this approval. Send it back as it is.
    pub digest: Text<Digest>,
}

/// The circuit breaker of a model provider.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Circuit {
    /// The name of the provider.
    pub provider: String,
    /// The state of its circuit breaker.
    pub circuit: Cow<'static, str>,
    /// The number of calls that it has not answered yet.
    pub in_flight: usize,
}

/// The result of verifying the hash chain over a session's events.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Audit {
    /// The id of the session.
    pub id: Text<SessionId>,
    /// Whether every event has the hash that was recorded.
    pub intact: bool,
    /// The number of valid events.
    pub events: u64,
    /// The hash of the last event, if all could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Text<Digest>>,
    /// The sequence number at which the chain is broken.
    pub first_broken_seq: Option<u64>,
    /// What could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Reads a field whose value may be null, which serde would take for an absent field.
pub(super) fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

fn write_labels<S: Serializer>(labels: &[(String, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(labels.iter().map(|(key, value)| (key, value)))
}

fn read_labels<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<(String, String)>, D::Error> {
    let label =
        |(key, value): (String, Value)| Ok((key, String::deserialize(value).map_err(de::Error::custom)?));
    Map::deserialize(deserializer)?.into_iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn approvals_are_read_with_and_without_their_value() {
        let mut step = json!({"signal": null, "approval": true, "step": "review", "ref": "0.1",
            "status": "waiting", "attempt": 1, "waits_for": "an approval", "last_error": null});
        assert!(PendingStep::deserialize(&step).unwrap().shown.is_none());
        step["value"] = Value::Null;
        step["digest"] = Digest::default().to_string().into();
        assert_eq!(PendingStep::deserialize(&step).unwrap().shown.unwrap().value, Some(Value::Null));
    }
}
