//! Sessions that have paused at a limit of their budget, and the decision that they go on.

use ids::Timestamp;
use machine::SessionLimits;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    error::{ApiError, Result},
    number::WholeNumber,
    text::Text,
};

/// Why a session gets no new work.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Pause {
    /// The sequence number of the event that began the pause, by which a decision can name it.
    pub pause: u64,
    /// The limit that is reached: `steps`, `iterations`, `tokens`, `cost` or `duration`. With `parent`, the session
    /// goes on when its parent does. With `tenant_cost` and `tenant_tokens`, it goes on next month, or when an
    /// administrator raises the budget of its tenant. With `key_cost` and `key_tokens`, it goes on once its budget
    /// key has room again, and a raise adds to that key for a period. Later releases may add reasons.
    pub reason: String,
    /// The limit. A cost is in millionths of a US dollar, and a duration in milliseconds.
    pub limit: u64,
    /// What the session and its descendants, its key or its tenant had spent of it when the pause began.
    pub spent: u64,
    /// When the pause began.
    pub since: Text<Timestamp>,
    /// When the session fails unless it is resumed; null with the reason `parent`.
    pub until: Option<Text<Timestamp>>,
}

impl From<&machine::Paused> for Pause {
    fn from(paused: &machine::Paused) -> Self {
        Self {
            pause: paused.event.0,
            reason: paused.reason.code.clone(),
            limit: paused.reason.limit,
            spent: paused.reason.spent,
            since: Text(paused.since),
            until: paused.until.map(Text),
        }
    }
}

/// The decision that a paused session goes on.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResumeRequest {
    /// What is added to the session's limits. It must be enough for the session to go on.
    #[serde(default)]
    pub raise: Raise,
    /// The `pause` that was shown. If the session has paused again since, nothing is decided. Required if the limits
    /// have been raised before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause: Option<WholeNumber>,
}

/// Amounts that are added to the limits of a session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Raise {
    /// Steps.
    #[schemars(range(max = u32::MAX))]
    pub steps: WholeNumber,
    /// Iterations of loops.
    #[schemars(range(max = u32::MAX))]
    pub iterations: WholeNumber,
    /// Tokens.
    pub tokens: WholeNumber,
    /// Cost in millionths of a US dollar.
    pub cost_microusd: WholeNumber,
    /// Milliseconds.
    pub duration_ms: WholeNumber,
}

impl Raise {
    /// The amounts, with zero for those that the client has not set.
    ///
    /// # Errors
    ///
    /// A field is not a whole number in its range.
    pub fn amounts(&self) -> Result<SessionLimits> {
        let count = |number: &WholeNumber, field: &str| {
            let too_large = |_| ApiError::invalid(format!("{field}: expected at most {}", u32::MAX));
            u32::try_from(number.read(field)?).map_err(too_large)
        };
        Ok(SessionLimits {
            steps: count(&self.steps, "raise.steps")?,
            iterations: count(&self.iterations, "raise.iterations")?,
            tokens: self.tokens.read("raise.tokens")?,
            cost_microusd: self.cost_microusd.read("raise.cost_microusd")?,
            duration_ms: self.duration_ms.read("raise.duration_ms")?,
            ..SessionLimits::default()
        })
    }
}
