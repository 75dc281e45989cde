//! Trials of past sessions, and the scores of sessions.

use std::borrow::Cow;

use ids::{SessionId, Timestamp};
use machine::limits::{COMMENT_BYTES_MAX, NAME_BYTES_MAX, UPDATE_NAME_BYTES_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Budget, Continued, Started};
use crate::{
    endpoint::{Done, Endpoint},
    operations::Operation,
    text::Text,
};

/// Starts a trial.
pub const START_TRIAL: Endpoint<(), TrialRequest, Continued> = Endpoint::new(Operation::StartTrial, |doc| {
    doc.summary("Try a changed workflow or handler on a session that has ended, with its recorded results")
        .description(
            "The trial is a new session with the same input, which calls only models. Its other steps, its signals \
             and its decisions are those of the original, and a call without a recorded result fails with \
             `not_recorded`. It adds to no conversation, and counts in no service level. The caller also needs the \
             rights of a start of that workflow or queue.",
        )
        .optional_body()
        .idempotency_key()
        .response::<Started>(200, "The trial that an earlier identical request started")
        .response::<Started>(201, "A new trial");
});

/// Scores a session.
pub const SCORE: Endpoint<(), ScoreRequest, Done> = Endpoint::new(Operation::ScoreSession, |doc| {
    doc.summary("Give a session a score, which replaces the one of that name")
        .description("It may have ended.");
});

/// What a trial runs. Without a workflow, it has the original's.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TrialRequest {
    /// The name of an applied workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Instead of a name: the source of a workflow, in YAML or JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflow_source: Option<String>,
    /// The queues whose handlers run, with recorded results for all parts but calls of models. For an original that
    /// was started on a queue, this may be another one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    /// The version of the workers of those queues; by default the newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Which recorded result the call of a tool gets.
    pub tools: RecordedTools,
    /// The names of tools, steps and parts that run for real. An approval then passes only if it is recorded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub live: Vec<String>,
    /// The value of the trial's label `orchestra.trial`, by which the trials of one evaluation are listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = NAME_BYTES_MAX))]
    pub evaluation: Option<String>,
    /// Its limits, at which it fails. By default, it may take an hour.
    #[serde(deserialize_with = "Budget::from_object", skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
}

/// Which recorded result the call of a tool gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecordedTools {
    /// That of a call with the same arguments.
    #[default]
    Recorded,
    /// If there is none, that of the same tool with other arguments.
    ByName,
}

/// What makes a session a trial.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Trial {
    /// The session whose results it gets.
    pub original: Text<SessionId>,
    /// Where it has left what the original has recorded: the first 32 places. Those of a child are with its root.
    pub findings: Vec<Finding>,
}

/// A place where a trial has left what its original has recorded.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrialFinding")]
pub struct Finding {
    /// `missing`: it has no recorded result, and was not made. `differs`: it has got the result of a request that may
    /// be another. `unchecked`: a part has got the result of its name, and its input is unknown. `assumed`: nobody has
    /// decided about this value, which was taken as approved. `read`: memory was read as it is now.
    #[schemars(extend("enum" = ["missing", "differs", "unchecked", "assumed", "read"]))]
    pub kind: Cow<'static, str>,
    /// The tool, step, part or wait.
    pub name: String,
    /// The beginning of its arguments, or of the value of a question.
    pub input: String,
}

/// A score for a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScoreRequest {
    /// What it measures, such as `helpful`.
    #[schemars(length(min = 1, max = UPDATE_NAME_BYTES_MAX))]
    pub name: String,
    /// The score. Null removes it.
    #[serde(deserialize_with = "Option::deserialize")]
    pub value: Option<f64>,
    /// Why.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = COMMENT_BYTES_MAX))]
    pub comment: String,
}

/// A judgement of a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Score {
    /// The score.
    pub value: f64,
    /// Why. Absent if nothing was said.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// The subject of whoever has given it, `anonymous`, or `its handler`.
    pub by: String,
    /// When.
    pub at: Text<Timestamp>,
}
