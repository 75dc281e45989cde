//! Requests that read and steer sessions.

use std::ops::Not;

use ids::{SessionId, StepId};
use machine::{SessionStatus, limits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    error::{ApiError, Result},
    text::Text,
};

/// Selects a page of the steps that run or wait.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeQuery {
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Text<StepId>>")]
    pub cursor: Option<String>,
}

impl DescribeQuery {
    /// The step with which the page begins.
    pub fn first_step(&self) -> Result<StepId> {
        let Some(cursor) = &self.cursor else { return Ok(StepId::default()) };
        cursor.parse().map_err(|_| ApiError::invalid("cursor: expected the `next_cursor` of a previous page"))
    }
}

/// Maximum length of the text that a list searches for.
pub const TEXT_CHARS_MAX: usize = 256;
pub(crate) const CONSISTENCIES: [&str; 2] = ["linearizable", "stale"];

/// Parses the id of a session in a request.
pub fn parse_id(id: &str) -> Result<SessionId> {
    id.parse().map_err(|error: ids::ParseError| ApiError::invalid(error.to_string()))
}

/// The page size of a request that gives none.
#[must_use]
pub fn default_limit() -> usize {
    50
}

/// Whether a client wants what this node has, even if that is out of date.
pub fn is_stale(consistency: Option<&str>) -> Result<bool> {
    match consistency {
        None | Some("linearizable") => Ok(false),
        Some("stale") => Ok(true),
        Some(other) => {
            Err(ApiError::invalid(format!("consistency: expected linearizable or stale, found {other:?}")))
        }
    }
}

/// How recent a read must be.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadQuery {
    /// `linearizable` (the default), or `stale` to read what this node has, which may be out of date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = CONSISTENCIES))]
    pub consistency: Option<String>,
}

impl ReadQuery {
    /// Whether the client wants what this node has, even if that is out of date.
    pub fn is_stale(&self) -> Result<bool> {
        is_stale(self.consistency.as_deref())
    }
}

/// How a session is read.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionQuery {
    /// `linearizable` (the default), or `stale` to read what this node has, which may be out of date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = CONSISTENCIES))]
    pub consistency: Option<String>,
    /// Give `input_url` instead of an input above 256 KiB, and `output_url` instead of an output above 1 MiB.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub links: bool,
}

/// Selects a page of sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// The page size; values outside 1 to 500 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// The `next_cursor` of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]{1,19}\.ses_[0-9a-z]{5}_[0-9a-z]{20}$"))]
    pub cursor: Option<String>,
    /// Only sessions with this status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Text<SessionStatus>>")]
    pub status: Option<String>,
    /// Only sessions of this workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Only sessions with this label, as `key=value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[^=]+=.*$"))]
    pub label: Option<String>,
    /// Only the children of this session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Text<SessionId>>")]
    pub parent: Option<String>,
    /// Only sessions that were started at or after this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub since: Option<String>,
    /// Only sessions that were started before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub until: Option<String>,
    /// Only sessions that had not ended before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub active_since: Option<String>,
    /// Only sessions that took at least this long, from their beginning to their end or to now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = u64::MAX))]
    pub min_duration_ms: Option<u64>,
    /// Only sessions that took at most this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = u64::MAX))]
    pub max_duration_ms: Option<u64>,
    /// Only sessions with this text, in any case, in their id, workflow, labels, error or the first 64 KiB of their
    /// input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = TEXT_CHARS_MAX))]
    pub text: Option<String>,
    /// Only sessions that have failed in a task of this queue: its dead letters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_queue: Option<String>,
    /// `linearizable` (the default), or `stale` to read what this node has, which may be out of date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = CONSISTENCIES))]
    pub consistency: Option<String>,
    /// Only sessions that were started or changed here after another cluster had taken over without these changes,
    /// as this node has them.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub orphaned: bool,
    /// Include what workers report about running sessions.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub progress: bool,
    /// Include the `own_usage` of each session, for which its events are read.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub own_usage: bool,
    /// Include trials, which are otherwise listed only by `parent`, or by the label `orchestra.trial`.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[schemars(extend("default" = false))]
    pub trials: bool,
}

impl Default for ListQuery {
    fn default() -> Self {
        Self {
            limit: default_limit(),
            cursor: None,
            status: None,
            workflow: None,
            label: None,
            parent: None,
            since: None,
            until: None,
            active_since: None,
            min_duration_ms: None,
            max_duration_ms: None,
            text: None,
            failed_queue: None,
            consistency: None,
            orphaned: false,
            progress: false,
            own_usage: false,
            trials: false,
        }
    }
}

/// A signal for a session.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignalRequest {
    /// The name that a step waits for.
    #[schemars(length(min = 1, max = limits::NAME_BYTES_MAX))]
    pub name: String,
    /// The value that the step receives.
    #[serde(default)]
    pub payload: Value,
}

/// The workflow with which a failed session goes on; by default the one that it has.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RetryRequest {
    /// The source of a corrected workflow, in YAML or JSON.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub workflow_source: String,
    /// Instead of a source: the latest version that was applied under the name of the session's workflow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub latest: bool,
}

/// The cancellation of a session.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelRequest {
    /// Why the session is canceled. It is recorded in the event.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}
